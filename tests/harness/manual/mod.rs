//! Runs the commands of the manual's pages verbatim, and compares their output with the pages.

mod output;
pub mod page;
mod scenario;

pub use output::{OMISSION, is_shown};
pub use scenario::Scenario;
