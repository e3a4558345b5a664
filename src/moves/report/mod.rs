//! What a move tells the operator: its forecast, its progress and its result.

pub(super) mod advice;
pub(super) mod caveat;
pub(super) mod client_impact;
pub(super) mod promotion;
pub mod step_timings;
