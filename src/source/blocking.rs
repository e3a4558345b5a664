//! Runs file operations that borrow from their task. IO.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Unlike tokio's function, also works on the single thread that a paused clock requires.
pub(super) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
