//! Returns freed memory to the operating system after a backlog or a snapshot. IO.
//!
//! glibc keeps freed memory that lies below a live allocation, so an instance would keep the size
//! of its largest backlog. Other C libraries return such memory by themselves.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_status::Board;

const CHECK_EVERY: Duration = Duration::from_secs(10);

/// Trims the heap whenever the instance has nothing to write, because trimming locks the allocator.
pub(super) async fn while_idle(board: &Board) -> Infallible {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if board.unwritten().is_none() {
            tokio::task::spawn_blocking(trim);
        }
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "Rust's standard library has no such function")]
fn trim() {
    unsafe extern "C" {
        /// Thread-safe, and valid for every argument: see `malloc_trim(3)`.
        safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
    }
    malloc_trim(0);
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}
