//! Reads an archive, without any cluster: evaluates the log on top of a base, and writes, compares
//! or lists the result. Memory depends on the number of keys; values stay in a temporary file.

mod history;
mod log;
mod past_state;
mod roll_forward;
mod selection;
mod verify;

pub use history::{KeyChanges, history};
pub use past_state::PastState;
pub use roll_forward::{Reached, Reader};
pub use selection::Selection;
pub use verify::verify;
