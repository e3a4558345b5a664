//! Runs the operator's `--on-open` command, which moves the clients once `promote` or `switch` has
//! opened the standby.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_command::arguments::hook_syntax::SHELL;
use etcd_syncer_config::Hook;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_net::service_files;
use rustix::process::{Pid, Signal, kill_process_group, setsid};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use crate::context::clusters::Clusters;
use crate::report::promotion::HookReport;

/// The report keeps only this much from the end of the output.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
/// How long to wait for the end of the output after the command exits. A background process that
/// the command started may keep the pipe open.
const OUTPUT_ENDS_WITHIN: Duration = Duration::from_millis(100);

/// Kills the command and its children when dropped: at the time limit, or on an interrupt.
struct RunningGroup(Option<Pid>);

impl Drop for RunningGroup {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.map(|group| kill_process_group(group, Signal::KILL)) {
            tracing::warn!(%error, "cannot kill the --on-open command");
        }
    }
}

/// Runs the command with these variables, and kills its process group at the time limit.
async fn run(hook: &Hook, variables: &[(&str, String)]) -> HookReport {
    let started = Instant::now();
    let mut output = Vec::new();
    let exit = execute(hook, variables, &mut output).await;
    let error = match &exit {
        Ok(Some(status)) if status.success() => None,
        Ok(Some(status)) => Some(format!("failed with {status}")),
        Ok(None) => Some(format!(
            "was killed after {} (--on-open-timeout)",
            humantime::format_duration(hook.timeout)
        )),
        Err(error) => Some(format!("could not be run: {error}")),
    };
    HookReport {
        exit_code: exit.ok().flatten().and_then(|status| status.code()),
        error,
        output: String::from_utf8_lossy(&output).into_owned(),
        seconds: started.elapsed().as_secs_f64(),
    }
}

/// Returns the exit status, or `None` if the time limit was reached.
async fn execute(
    hook: &Hook,
    variables: &[(&str, String)],
    output: &mut Vec<u8>,
) -> io::Result<Option<ExitStatus>> {
    let (writer, mut reader) = pipe::pipe()?;
    let writer = writer.into_blocking_fd()?;
    let mut child = shell(&hook.command)
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;
    let mut group = RunningGroup(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let mut reading = Box::pin(read_end(&mut reader, output));
    let mut waiting = std::pin::pin!(timeout(hook.timeout, child.wait()));
    let (exit, is_read) = tokio::select! {
        exit = &mut waiting => (exit, false),
        read = &mut reading => {
            let exit = waiting.await;
            read?;
            (exit, true)
        }
    };
    // A command that exited in time may have left background processes on purpose, so keep them.
    group.0 = group.0.filter(|_| exit.is_err());
    drop(group);
    let rest = if is_read { Ok(Ok(())) } else { timeout(OUTPUT_ENDS_WITHIN, &mut reading).await };
    drop(reading);
    match rest {
        Ok(read) => read?,
        Err(_) => discard(reader)?,
    }
    exit.ok().transpose()
}

/// A shell in a new session, with the operator's umask. It has no terminal, so a prompt fails at
/// once instead of waiting.
#[expect(unsafe_code, reason = "Rust's standard library has no stable setsid")]
fn shell(command: &str) -> Command {
    let mut shell = Command::new(SHELL);
    shell.args(["-c", "--", command]);
    let prepare = || {
        service_files::restore_umask();
        Ok(setsid().map(drop)?)
    };
    // SAFETY: umask and setsid are async-signal-safe, and the closure allocates nothing.
    unsafe { shell.pre_exec(prepare) };
    shell
}

/// Leaves a reader for the output of background processes, which a closed pipe would kill.
fn discard(reader: pipe::Receiver) -> io::Result<()> {
    let mut draining = shell("cat || while read -r _; do :; done");
    draining.stdin(reader.into_blocking_fd()?);
    draining.stdout(Stdio::null()).stderr(Stdio::null());
    draining.spawn().map(drop)
}

async fn read_end(reader: &mut pipe::Receiver, output: &mut Vec<u8>) -> io::Result<()> {
    while reader.read_buf(output).await? > 0 {
        output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
    Ok(())
}

/// Runs `--on-open`, if it is set.
pub(super) async fn run_on_open(
    clusters: &Clusters,
    opened: ClusterId,
    checkpoint: &Checkpoint,
) -> Option<HookReport> {
    let on_open =
        clusters.handover.on_open.as_ref().filter(|_| clusters.group.is_first(&clusters.stream))?;
    let streams = clusters.members().into_iter().map(|member| member.stream);
    let kind = match checkpoint.frozen {
        Some(_) => "switchover",
        None => "failover",
    };
    let primary = clusters.primary.iter().flat_map(|primary| &primary.endpoints);
    let old_site = clusters.primary.as_ref().and_then(|primary| primary.site());
    let variables = [
        ("ON_OPEN_KIND", kind.to_owned()),
        ("ON_OPEN_SITE", clusters.standby.site().unwrap_or_default().to_owned()),
        ("ON_OPEN_OLD_SITE", old_site.unwrap_or_default().to_owned()),
        ("ON_OPEN_STREAM", itertools::join(streams, ",")),
        ("ON_OPEN_STANDBY_ENDPOINTS", clusters.standby.endpoints.join(",")),
        ("ON_OPEN_PRIMARY_ENDPOINTS", itertools::join(primary, ",")),
        ("ON_OPEN_STANDBY_CLUSTER_ID", opened.to_string()),
        ("ON_OPEN_PRIMARY_CLUSTER_ID", checkpoint.primary.to_string()),
        ("ON_OPEN_REVISION", checkpoint.revision.to_string()),
    ];
    Some(log_if_slow("running --on-open", run(on_open, &variables)).await)
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::exit::Cause;
    use etcd_syncer_command::arguments::hook_syntax::check_hook;

    use super::*;

    fn hook(command: &str) -> Hook {
        Hook { command: command.to_owned(), timeout: Duration::from_secs(20) }
    }

    #[tokio::test]
    async fn the_report_has_both_outputs_and_the_exit_code() {
        let variables = [("NAME", "a; b".to_owned())];
        let report = run(&hook("echo \"$NAME\"; echo bad >&2; exit 3"), &variables).await;
        assert_eq!(report.output, "a; b\nbad\n");
        assert_eq!(report.exit_code, Some(3));
        assert!(report.error.is_some_and(|error| error.contains('3')));
    }

    #[tokio::test]
    async fn only_the_end_of_a_long_output_is_kept() {
        let report = run(&hook("seq 100000"), &[]).await;
        assert_eq!((report.exit_code, report.error), (Some(0), None));
        assert_eq!(report.output.len(), OUTPUT_BYTES_MAX);
        assert!(report.output.ends_with("\n100000\n"));
    }

    #[tokio::test]
    async fn a_command_that_hangs_is_killed_with_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("survived");
        let hook = Hook {
            timeout: Duration::from_millis(300),
            ..hook("(sleep 2; touch \"$FILE\") & sleep 60")
        };
        let report = run(&hook, &[("FILE", file.display().to_string())]).await;
        assert_eq!(report.exit_code, None);
        assert!(report.error.is_some_and(|error| error.contains("killed")));
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        assert!(!file.exists());
    }

    #[tokio::test]
    async fn an_interrupted_command_is_killed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("survived");
        let variables = [("FILE", file.display().to_string())];
        let hook = hook("sleep 2; touch \"$FILE\"");
        let interrupted = timeout(Duration::from_millis(100), run(&hook, &variables));
        assert!(interrupted.await.is_err());
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        assert!(!file.exists());
    }

    #[tokio::test]
    async fn a_background_process_does_not_hold_up_the_report() {
        let report = run(&hook("sleep 15 & echo done"), &[]).await;
        assert_eq!((report.exit_code, &*report.output), (Some(0), "done\n"));
        assert!(report.seconds < 10.0, "{report:?}");
    }

    #[tokio::test]
    async fn a_background_process_can_write_after_the_report() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("survived");
        let variables = [("FILE", file.display().to_string())];
        let hook = hook("(sleep 0.5; seq 100000 && touch \"$FILE\") &");
        assert_eq!(run(&hook, &variables).await.exit_code, Some(0));
        let waiting = async {
            while !file.exists() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(hook.timeout, waiting).await.unwrap();
    }

    /// A session leader has no terminal to prompt on.
    #[tokio::test]
    async fn the_command_leads_its_own_session() {
        let report = run(&hook("test $(cut -d ' ' -f 6 /proc/$$/stat) = $$"), &[]).await;
        assert_eq!(report.exit_code, Some(0), "{report:?}");
    }

    #[tokio::test]
    async fn a_syntax_error_is_found_without_running_the_command() {
        check_hook(&hook("exit 1")).await.unwrap();
        let error = check_hook(&hook("echo \"open")).await.unwrap_err();
        assert_eq!(error.cause, Cause::Usage);
    }
}
