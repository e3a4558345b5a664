//! Simulates failovers, switchovers and failbacks: the real commands and instances, on fake
//! clusters and a paused clock, with clients, operators and faults. `cases` has the tests, `play`
//! the course of a run, and `checks` the properties. `sites` simulates changing roles.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

#[macro_use]
mod checks;

mod afterwards;
mod cases;
mod clients;
mod clock;
mod commands;
mod faults;
mod history;
mod hook;
mod instances;
mod learner;
mod network;
mod operator;
mod play;
mod process;
mod random;
mod run;
mod scenario;
mod schedule;
mod sites;
mod stray_files;
mod sweep;
mod trace;
mod world;
