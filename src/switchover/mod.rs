//! The verbs of a switch-over: what each finds, does and says. IO.
//!
//! The standby is written through [`crate::replica`] only; here is what surrounds that: what a lost
//! primary still tells, whether to go on at all, and what clients must do afterwards.

mod abort;
mod advice;
pub mod back;
pub mod check;
mod drain;
pub mod drill;
mod fetch;
mod forget;
mod frozen;
mod hold;
mod known;
pub mod members;
pub mod opening;
pub mod promote;
mod ready;
mod report;
pub mod seed;
pub mod steps;
mod still;
mod stream;
mod survey;
mod switch;
mod thaw;

pub use advice::Advice;
pub use known::Known;
pub use ready::Course;
pub use report::Report;
pub use survey::{Answer, Status, Survey};
