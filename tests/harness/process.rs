//! A child process with a log file, signals and resource measurements. The harness runs etcd,
//! etcd-syncer and every other server through it.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::poll::eventually;

/// A child process whose stdout and stderr are appended to a log file. Dropping it kills and reaps
/// the process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    log_start: u64,
    exited: Option<ExitStatus>,
}

impl Process {
    /// Starts `command`. `name` identifies the process in errors.
    pub fn spawn(name: &str, mut command: Command, log: &Path) -> Result<Self> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("cannot open the log of {name}, {}", log.display()))?;
        let log_start = file.metadata().map(|data| data.len()).unwrap_or(0);
        let errors =
            file.try_clone().with_context(|| format!("cannot open the log of {name} twice"))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(errors)
            .spawn()
            .with_context(|| format!("cannot run {name}, {:?}", command.get_program()))?;
        Ok(Self { name: name.to_owned(), child, log: log.to_owned(), log_start, exited: None })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns `None` while the process is running.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        if self.exited.is_none() {
            self.exited = self
                .child
                .try_wait()
                .with_context(|| format!("cannot query the state of {}", self.name))?;
        }
        Ok(self.exited)
    }

    /// Fails if the process has exited. After `STOP`, returns only once every thread has stopped.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if let Some(status) = self.exit_status()? {
            bail!("{} has exited with {status}: no {signal:?} sent", self.name);
        }
        // The process is not reaped yet, so its pid cannot have been reused.
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal)
            .with_context(|| format!("cannot send {signal:?} to {}", self.name))?;
        if signal == Signal::STOP {
            // The other threads keep running until one has been scheduled to handle the signal.
            let ends = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            rustix::io::retry_on_intr(|| waitid(WaitId::Pid(pid), ends))?;
        }
        Ok(())
    }

    /// Waits for the process to exit by itself.
    pub async fn wait_exit(&mut self, within: Duration) -> Result<ExitStatus> {
        let what = format!("{} exits", self.name);
        eventually(&what, within, async || {
            self.exit_status()?.context("the process is still running")
        })
        .await
    }

    /// Sends SIGTERM, resumes the process if it is paused, and waits for it to exit. Fails if it
    /// had already exited.
    pub async fn terminate(&mut self, within: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        // A process that was not paused may have exited already.
        let _exited = self.signal(Signal::CONT);
        self.wait_exit(within).await
    }

    /// Kills the process with SIGKILL, if it is running, and waits for it to exit.
    pub fn kill(&mut self) -> Result<ExitStatus> {
        if let Some(status) = self.exit_status()? {
            return Ok(status);
        }
        self.child.kill().with_context(|| format!("cannot kill {}", self.name))?;
        let status = self.child.wait().with_context(|| format!("cannot wait for {}", self.name))?;
        self.exited = Some(status);
        Ok(status)
    }

    /// The whole log file, including the output of earlier processes that used it.
    pub fn log(&self) -> Result<String> {
        read_log(&self.log)
    }

    /// The first 5 and last 25 lines of this process's output. The first lines matter because some
    /// programs print an error followed by a long usage text.
    pub fn log_excerpt(&self) -> String {
        let own = match fs::read(&self.log) {
            Ok(bytes) => {
                let start = usize::try_from(self.log_start).unwrap_or(usize::MAX);
                String::from_utf8_lossy(bytes.get(start..).unwrap_or_default()).into_owned()
            }
            Err(error) => return format!("(no log at {}: {error})", self.log.display()),
        };
        let lines: Vec<&str> = own.lines().collect();
        if lines.len() <= 30 {
            return lines.join("\n");
        }
        let first = &lines[..5];
        let last = &lines[lines.len() - 25..];
        format!("{}\n...\n{}", first.join("\n"), last.join("\n"))
    }

    /// The peak resident set size so far. Fails if the process has exited.
    pub fn peak_rss_bytes(&self) -> Result<u64> {
        self.memory_bytes("VmHWM:")
    }

    /// The resident memory that is not mapped from a file.
    pub fn heap_bytes(&self) -> Result<u64> {
        self.memory_bytes("RssAnon:")
    }

    fn memory_bytes(&self, field: &str) -> Result<u64> {
        let status = self.proc_file("status")?;
        let kib: u64 = status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .and_then(|rest| rest.trim().strip_suffix(" kB"))
            .and_then(|number| number.parse().ok())
            .with_context(|| format!("no {field} of {}; has the process exited?", self.name))?;
        Ok(kib * 1024)
    }

    /// The user and system CPU time so far. Fails if the process has been reaped.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let stat = self.proc_file("stat")?;
        // The command name, in parentheses, can contain spaces; the fields after it cannot.
        let ticks: Option<u64> = stat.rsplit_once(") ").and_then(|(_, rest)| {
            let mut fields = rest.split(' ').skip(11);
            let user: u64 = fields.next()?.parse().ok()?;
            let system: u64 = fields.next()?.parse().ok()?;
            Some(user + system)
        });
        let ticks = ticks.with_context(|| format!("no processor time in {stat:?}"))?;
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    fn proc_file(&self, file: &str) -> Result<String> {
        let path = format!("/proc/{}/{file}", self.child.id());
        fs::read_to_string(&path).with_context(|| format!("cannot read {path} of {}", self.name))
    }
}

impl Drop for Process {
    #[allow(clippy::print_stderr, reason = "drop cannot return an error")]
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("{error:#}");
        }
    }
}

/// Reads a whole log file. A missing file counts as empty.
pub(crate) fn read_log(path: &Path) -> Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}
