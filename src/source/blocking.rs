//! Runs file operations that borrow from their task. IO.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Unlike tokio's function, also works on the single thread that a paused clock requires.
pub(super) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}
