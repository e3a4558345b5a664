//! Tests of the peer transport and the learner's task on loopback sockets, against scripted
//! members.

mod dials;
mod hard_rules;
mod learner_snapshots;
mod malformed_input;
mod routes;
mod snapshot_failures;
mod snapshots;
mod voter;
