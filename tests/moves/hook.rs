//! The `--on-open` command: a real shell that records each of its runs in a file.

use std::path::PathBuf;
use std::time::Duration;

use crate::process::Process;
use crate::scenario::Hook;

/// Longer than the TTL of a dead client's lock.
const TIMEOUT: Duration = Duration::from_secs(10);
const VARIABLES: &str =
    "$ON_OPEN_STREAM $ON_OPEN_PRIMARY_ENDPOINTS $ON_OPEN_STANDBY_ENDPOINTS $ON_OPEN_KIND";

fn file(process: &Process) -> PathBuf {
    process.world.directory.join(format!("hook{}", process.id))
}

pub(crate) fn option(process: &Process) -> Option<etcd_syncer_config::Hook> {
    let end = match process.world.scenario.hook? {
        Hook::Succeeds => "exit 0",
        Hook::Fails => "exit 3",
        // The simulated clock does not wait for a stopped process.
        Hook::Hangs => "kill -STOP $$",
    };
    Some(etcd_syncer_config::Hook {
        command: format!("echo {VARIABLES} >> '{}'; {end}", file(process).display()),
        timeout: TIMEOUT,
    })
}

/// The values of `VARIABLES` in each run by this command.
pub(crate) fn runs(process: &Process) -> Vec<String> {
    let text = std::fs::read_to_string(file(process)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}
