//! Two clusters that a configuration file names under `sites`, and the instances that follow their
//! roles. No command or instance gets a connection option, and no file is edited after the start.

use std::fmt::{self, Write as _};
use std::ops::{Index, IndexMut};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::binaries::Version;
use super::binary_under_test::binary;
use super::certificates::Authority;
use super::cluster::Cluster;
use super::command_output::CommandOutput;
use super::compare::wait_same_keys_and_values;
use super::haproxy::Haproxy;
use super::http;
use super::invocation::Invocation;
use super::pair::clusters;
use super::poll::{PATIENCE, eventually};
use super::ports::free_port;
use super::process::{Process, read_log};
use super::program::assert_contains_all;
use super::secured_cluster::Login;
use super::source::Source;
use super::subcommand::{BlockedCommand, SMALL_MARGIN, STREAM};
use super::terminal::Terminal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Site {
    Paris,
    Berlin,
}

impl Site {
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::Paris => Self::Berlin,
            Self::Berlin => Self::Paris,
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Paris => "paris",
            Self::Berlin => "berlin",
        })
    }
}

struct Instance {
    process: Option<Process>,
    config: PathBuf,
    status_address: String,
}

pub struct NamedSites {
    // Field order is drop order: the processes must exit before their directory is deleted.
    instances: Vec<Instance>,
    clusters: [Cluster; 2],
    /// Its variables name no configuration file, so a pasted command must be complete.
    terminal: Terminal,
}

impl Index<Site> for NamedSites {
    type Output = Cluster;

    fn index(&self, site: Site) -> &Cluster {
        &self.clusters[site as usize]
    }
}

impl IndexMut<Site> for NamedSites {
    fn index_mut(&mut self, site: Site) -> &mut Cluster {
        &mut self.clusters[site as usize]
    }
}

/// The lines that select an instance's source.
pub(super) fn instance_options(paris: &Cluster, source: Source) -> Result<String> {
    let scheme = paris.security().map_or("http", |_| "https");
    Ok(match source {
        Source::Raft => format!("advertise-peer-url: {scheme}://127.0.0.1:{}", free_port()?),
        Source::Watch => "source: watch\nwatch-poll-every: 1s".to_owned(),
    })
}

/// A site's name and its connection options.
pub(super) fn site_section(site: Site, cluster: &Cluster, source: Source) -> Result<String> {
    let mut text = format!("  {site}:\n    endpoints: {}\n", cluster.public_endpoints());
    let Some(security) = cluster.security() else {
        return Ok(text);
    };
    let mut flags = security.primary_args()?;
    // Otherwise the client certificate serves the peer port too.
    if security.login == Login::Passwords && source == Source::Raft {
        flags.extend(security.peer_args()?);
    }
    for flag in flags {
        let option = flag.trim_start_matches('-').trim_start_matches("primary-");
        writeln!(text, "    {}", option.replacen('=', ": ", 1))?;
    }
    if let Some(file) = security.password_file()? {
        if security.login == Login::ProductionStandby {
            std::fs::write(&file, format!("only-for-{site}\n"))?;
        }
        writeln!(text, "    password-file: {}", file.display())?;
    }
    Ok(text)
}

impl NamedSites {
    /// Follows the production guide: three members in each site, one CA, a login by certificate,
    /// and an HAProxy that routes to Paris.
    pub async fn production(version: Version) -> Result<(Self, Haproxy)> {
        let ca = Arc::new(Authority::new("CA of both sites")?);
        let site = || Cluster::builder(version).members(3).secured(Login::ProductionPrimary);
        let both = Box::pin(clusters(site().signed_by(&ca), site().signed_by(&ca))).await?;
        let mut sites = Self::configure(both, Source::Raft, "")?;
        let haproxy = Box::pin(sites.protect_paris_behind_haproxy()).await?;
        Ok((sites, haproxy))
    }

    /// Writes the first instance's file, which the commands read too. `options` are further lines.
    pub fn configure(clusters: (Cluster, Cluster), source: Source, options: &str) -> Result<Self> {
        let mut terminal = Terminal::new(clusters.0.binaries()?)?;
        for (name, value) in SMALL_MARGIN {
            terminal.export(name, value);
        }
        let mut sites = Self { instances: Vec::new(), clusters: clusters.into(), terminal };
        sites.configure_instance(source, options)?;
        Ok(sites)
    }

    /// Writes the file of a further instance, with its own ports and data directory.
    pub fn configure_instance(&mut self, source: Source, options: &str) -> Result<()> {
        let data = self.path(&format!("instance-{}", self.instances.len()));
        let status_address = format!("127.0.0.1:{}", free_port()?);
        let instance = instance_options(&self[Site::Paris], source)?;
        // The first primary comes second, because the order must mean nothing.
        let text = format!(
            "sites:\n{}{}{instance}\nstream: {STREAM}\nlisten-status: {status_address}\n\
             data-dir: {}\nexact-replay-max: 30s\n{options}\n",
            self.section(Site::Berlin, source)?,
            self.section(Site::Paris, source)?,
            data.display(),
        );
        let config = data.with_extension("yaml");
        std::fs::write(&config, text)?;
        self.instances.push(Instance { process: None, config, status_address });
        Ok(())
    }

    fn section(&self, site: Site, source: Source) -> Result<String> {
        let hook = format!("echo {site} $ON_OPEN_OLD_SITE-to-$ON_OPEN_SITE >>hooks");
        Ok(format!("{}    on-open: {hook}\n", site_section(site, &self[site], source)?))
    }

    /// A path in the commands' working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.terminal.directory().join(name)
    }

    /// Seeds Berlin, attaches and starts every instance, and waits until Paris is replicated.
    pub async fn protect_paris(&mut self) -> Result<()> {
        self.put(Site::Paris, "first").await?;
        self.seed(Site::Berlin).await?;
        for i in 0..self.instances.len() {
            let config = self.instances[i].config.display();
            self.run(&format!("attach --yes --config={config}")).await?;
            self.restart_instance(i)?;
            self.wait_protected(Site::Paris).await?;
        }
        Ok(())
    }

    /// Like [`NamedSites::protect_paris`], and returns an HAProxy that routes to Paris.
    pub async fn protect_paris_behind_haproxy(&mut self) -> Result<Haproxy> {
        let mut haproxy = Haproxy::configure(&self[Site::Paris], &self[Site::Berlin]).await?;
        self.protect_paris().await?;
        haproxy.restart()?;
        haproxy.wait_for(&self[Site::Paris]).await?;
        Ok(haproxy)
    }

    /// Replaces the data of `site` with a seed of the other one.
    pub async fn seed(&mut self, site: Site) -> Result<()> {
        self.run(&format!("seed --to {site} seed.db")).await?;
        let file = self.path("seed.db");
        self[site].kill_all()?;
        self[site].restore(&file).await?;
        Ok(std::fs::remove_file(file)?)
    }

    /// Starts `site` again without its data, and with its old cluster ID.
    pub async fn empty(&mut self, site: Site) -> Result<()> {
        self[site].kill_all()?;
        self[site].rebuild().await?;
        self[site].wait_ready().await
    }

    pub async fn put(&self, site: Site, key: &str) -> Result<()> {
        let value = fastrand::u64(..).to_string();
        self[site].client().await?.put(key, value, None).await?;
        Ok(())
    }

    pub async fn has(&self, site: Site, key: &str) -> Result<bool> {
        Ok(self[site].client().await?.get(key, None).await?.count() == 1)
    }

    fn invocation_of(&self, instance: usize) -> Invocation<'_> {
        Invocation {
            program: binary(),
            directory: self.terminal.directory(),
            config: &self.instances[instance].config,
            has_real_margins: false,
        }
    }

    pub fn invocation(&self) -> Invocation<'_> {
        self.invocation_of(0)
    }

    pub fn subcommand(&self, words: &str) -> tokio::process::Command {
        self.invocation().subcommand(words)
    }

    /// [`Invocation::try_run`].
    pub async fn try_run(&self, words: &str) -> Result<CommandOutput> {
        self.invocation().try_run(words).await
    }

    /// [`Invocation::run`]. An error includes the instances' logs.
    pub async fn run(&self, words: &str) -> Result<String> {
        self.invocation().run(words).await.with_context(|| self.logs())
    }

    /// Runs a subcommand that must succeed without a prompt, and returns its report.
    pub async fn report(&self, words: &str) -> Result<Value> {
        let printed = self.run(&format!("{words} --yes --json")).await?;
        serde_json::from_str(&printed).context(printed)
    }

    /// Runs a move without a prompt, while clients stay on the primary. Returns its stdout.
    pub async fn move_ahead_of_clients(&self, words: &str) -> Result<String> {
        let output = self.try_run(&format!("{words} --yes --on-open-timeout=5s")).await?;
        output.assert_opened().with_context(|| self.logs())?;
        Ok(output.stdout)
    }

    /// Runs a subcommand that must fail with the error `id`, and returns its stderr.
    pub async fn refusal(&self, words: &str, id: &str) -> Result<String> {
        let output = self.try_run(words).await?;
        output.assert_error(1, id)?;
        Ok(output.stderr)
    }

    /// Starts a subcommand, and kills it at the step with this identifier.
    pub async fn interrupt(&self, words: &str, step: &str) -> Result<()> {
        self.run_until_step(words, step).await?.kill().await
    }

    /// Sends SIGHUP to the instances and to a subcommand after `step`. The subcommand must succeed.
    pub async fn hang_up(&mut self, words: &str, step: &str) -> Result<()> {
        let command = self.run_until_step(words, step).await?;
        command.signal(Signal::HUP)?;
        for process in self.instances.iter_mut().flat_map(|instance| &mut instance.process) {
            process.signal(Signal::HUP)?;
        }
        let output = command.finish().await?;
        ensure!(!output.stderr.contains("needs a restart"), "{output:?}");
        output.assert_success()
    }

    /// Starts a subcommand, and holds it at the step with this identifier.
    pub async fn run_until_step(&self, words: &str, step: &str) -> Result<BlockedCommand> {
        self.invocation().run_stepwise(words)?.until_step(step).await
    }

    /// Runs `meanwhile` while a subcommand waits at its prompt, confirms, and waits for `expected`.
    pub async fn confirm_after(&self, words: &str, meanwhile: &str, expected: &str) -> Result<()> {
        let config = self.instances[0].config.display();
        let script =
            format!("script -qfec 'etcd-syncer {words} --config={config}' /dev/null <> typed");
        self.terminal.run("mkfifo typed", "").await?;
        let _command = self.terminal.start(&script)?;
        let shows = async |text: &str| {
            let has_text = async || assert_contains_all(&read_log(&self.path("log"))?, &[text]);
            eventually("the command prints the text", PATIENCE, has_text).await
        };
        shows("Type yes").await?;
        self.report(meanwhile).await?;
        std::fs::write(self.path("typed"), "yes\n")?;
        shows(expected).await
    }

    /// [`Terminal::paste`], in the commands' working directory.
    pub async fn paste(&self, printed: &str, words: &[&str]) -> Result<String> {
        let shown = self.terminal.paste(printed, words).await;
        shown.with_context(|| self.logs())
    }

    /// Fails unless exactly these sites' hooks have run, in this order and with the right variables.
    pub fn assert_hooks(&self, opened: &[Site]) -> Result<()> {
        let line = |site: &Site| format!("{site} {}-to-{site}", site.other());
        let found = read_log(&self.path("hooks"))?;
        let is_same = found.lines().eq(opened.iter().map(line));
        ensure!(is_same, "expected the hooks of {opened:?}:\n{found}");
        Ok(())
    }

    pub fn status_address(&self, i: usize) -> &str {
        &self.instances[i].status_address
    }

    pub fn kill_instance(&mut self, i: usize) {
        self.instances[i].process = None;
    }

    /// Starts an instance, killing it first if it is running.
    pub fn restart_instance(&mut self, i: usize) -> Result<()> {
        self.kill_instance(i);
        let log = self.instances[i].config.with_extension("log");
        let process = self.invocation_of(i).start_instance(&log)?;
        self.instances[i].process = Some(process);
        Ok(())
    }

    /// Fetches `path` from each instance that the test has started and not killed.
    pub async fn get(&self, path: &str) -> Result<Vec<String>> {
        let mut bodies = Vec::new();
        for instance in self.instances.iter().filter(|instance| instance.process.is_some()) {
            bodies.push(http::get(&instance.status_address, path).await?.body);
        }
        Ok(bodies)
    }

    /// Waits until the status of at least one instance is accepted, and returns it.
    pub async fn wait_status(&self, what: &str, accepts: impl Fn(&Value) -> bool) -> Result<Value> {
        let waiting = eventually(what, PATIENCE, async || {
            let bodies = self.get("/status").await?;
            let mut pages = bodies.iter().flat_map(|body| serde_json::from_str(body));
            pages.find(&accepts).with_context(|| bodies.join("\n"))
        });
        waiting.await.with_context(|| self.logs())
    }

    /// Waits until every running instance exports this role and state of `site`.
    pub async fn wait_role(&self, site: Site, role: &str, state: &str) -> Result<()> {
        let labels = [("site", &*site.to_string()), ("role", role), ("state", state)]
            .map(|(name, value)| format!("{name}=\"{value}\""));
        let what = labels.join(",");
        let waiting = eventually(&what, PATIENCE, async || {
            for metrics in self.get("/metrics").await? {
                let is_of_site = |line: &&str| {
                    line.starts_with("etcd_syncer_site_info") && line.contains(&labels[0])
                };
                let found = Vec::from_iter(metrics.lines().filter(is_of_site));
                let has_labels = |line: &str| labels.iter().all(|label| line.contains(label));
                ensure!(matches!(found[..], [it] if has_labels(it)), "{found:?}");
            }
            Ok(())
        });
        waiting.await.with_context(|| self.logs())
    }

    /// Waits until an instance is in sync, and the other site has a new write of `primary`.
    pub async fn wait_replicating(&self, primary: Site) -> Result<()> {
        let key = format!("replicated/{}", fastrand::u64(..));
        self.put(primary, &key).await?;
        let arriving = eventually("a write is replicated", PATIENCE, async || {
            ensure!(self.has(primary.other(), &key).await?, "no {key}");
            Ok(())
        });
        arriving.await.with_context(|| self.logs())?;
        self.wait_role(primary, "primary", "accepts_writes").await?;
        self.wait_role(primary.other(), "standby", "has_checkpoint").await?;
        let is_in_sync = |status: &Value| status["not_in_sync"].is_null();
        self.wait_status("in sync", is_in_sync).await.map(drop)
    }

    /// Like [`NamedSites::wait_replicating`], and compares all keys, which needs an idle primary.
    pub async fn wait_protected(&self, primary: Site) -> Result<()> {
        self.wait_replicating(primary).await?;
        let same = wait_same_keys_and_values(&self[primary], &self[primary.other()], PATIENCE);
        Box::pin(same).await.with_context(|| self.logs())
    }

    /// The number of peer URLs of each learner of `site`.
    pub async fn learners(&self, site: Site) -> Result<Vec<usize>> {
        let members = self[site].member_list().await?;
        let learners = members.iter().filter(|member| member.is_learner());
        Ok(learners.map(|learner| learner.peer_urls().len()).collect())
    }

    pub fn logs(&self) -> String {
        let running = self.instances.iter().flat_map(|instance| &instance.process);
        Vec::from_iter(running.map(Process::log_excerpt)).join("\n\n")
    }
}
