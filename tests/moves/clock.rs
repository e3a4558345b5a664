//! The runtime of a run, with a paused clock that real threads and processes neither stop nor miss.
//!
//! tokio advances a paused clock whenever it is idle, except while a blocking task runs. That is
//! wrong in two cases. The reader of a snapshot is a blocking task that waits for the simulated
//! network, so the clock must advance while that thread sleeps. And a hook's time limit would pass
//! before its shell has started, so the clock must wait for child processes.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_syncer_base::time::{Clock, Timestamp};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

/// In simulated time.
const STEP: Duration = Duration::from_millis(2);
/// In real time.
const POLL_EVERY: Duration = Duration::from_micros(50);

#[derive(Default)]
struct BlockingThreads {
    /// Their directories in /proc.
    running: Mutex<BTreeSet<PathBuf>>,
    /// Notified when only they can have work to do.
    idle: Notify,
}

/// `has_children` allows child processes, at the cost of system calls in each step of the clock.
pub(crate) fn runtime(has_children: bool) -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    if has_children {
        builder.enable_io();
    }
    let children = has_children.then(|| File::open("/proc/thread-self/children").unwrap());
    let threads = Arc::<BlockingThreads>::default();
    let [started, stopped, parked] = [(); 3].map(|()| Arc::clone(&threads));
    // A thread then exists only while it has a task.
    builder.thread_keep_alive(Duration::ZERO);
    builder.on_thread_start(move || {
        started.running.lock().unwrap().insert(this_thread());
        started.idle.notify_one();
    });
    builder.on_thread_stop(move || {
        stopped.running.lock().unwrap().remove(&this_thread());
    });
    builder.on_thread_park(move || {
        children.iter().for_each(wait_for_children);
        if !parked.running.lock().unwrap().is_empty() {
            parked.idle.notify_one();
        }
    });
    let runtime = builder.build().unwrap();
    runtime.spawn(advance_while_asleep(threads));
    runtime
}

fn this_thread() -> PathBuf {
    std::fs::read_link("/proc/thread-self").unwrap()
}

/// The letter for the state of a thread or process, as in proc_pid_stat(5). `None` if it is gone.
fn state(task: impl AsRef<Path>) -> Option<char> {
    let stat = std::fs::read_to_string(Path::new("/proc").join(task).join("stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

async fn advance_while_asleep(threads: Arc<BlockingThreads>) {
    loop {
        threads.idle.notified().await;
        let running = threads.running.lock().unwrap().clone();
        if running.iter().any(|thread| state(thread) != Some('S')) {
            std::thread::sleep(POLL_EVERY);
        } else if !running.is_empty() {
            tokio::time::advance(STEP).await;
        }
    }
}

/// Waits until each child has exited or stopped itself.
fn wait_for_children(list: &File) {
    let mut text = [0; 256];
    let length = list.read_at(&mut text, 0).unwrap();
    for child in str::from_utf8(&text[..length]).unwrap().split_whitespace() {
        while !matches!(state(child), None | Some('Z' | 'T')) {
            std::thread::sleep(POLL_EVERY);
        }
    }
}

/// The time of day in a run that began at `started`. It is always ahead of the real one.
pub(crate) fn time_of_day(started: tokio::time::Instant, skipped: Duration) -> Clock {
    const YEAR_2100: u64 = 4_102_444_800_000;
    Clock(Arc::new(move || Timestamp(YEAR_2100 + (skipped + started.elapsed()).as_millis() as u64)))
}
