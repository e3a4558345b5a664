//! Crosses every path and source with every safety check. Where the list says that a path refuses,
//! the real command meets that hazard on real etcd, and must refuse before it changes the standby.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_command::safety::{CopyPath, Origin, SafetyCheck, Situation, Treatment};
use etcd_syncer_harness::program::run;
use etcd_syncer_harness::{
    Authority, CertificateSpec, Cluster, CommandOutput, PATIENCE, Process, SMALL_MARGIN, Version,
    binary, clusters, eventually, free_port, read_keys,
};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved::checkpoint_key;
use etcd_syncer_model::pipeline::scope::Prefixes;
use itertools::Itertools as _;
use strum::IntoEnumIterator as _;
use tempfile::TempDir;

use crate::e2e::sites::v2_keys::v2_request;

/// What the clusters must have been through before a path applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    New,
    Replicated,
    Switched,
}

fn row(path: CopyPath) -> (Stage, &'static str) {
    match path {
        CopyPath::Attach => (Stage::New, "attach --yes"),
        CopyPath::Seed => (Stage::New, "seed seed.db"),
        CopyPath::Replay => (Stage::New, "replay --snapshot=saved.db"),
        CopyPath::FirstRun => (Stage::New, "run"),
        CopyPath::LaterRun => (Stage::Replicated, "run"),
        CopyPath::Resync => (Stage::Replicated, "resync --yes"),
        CopyPath::Rejoin => (Stage::Switched, "rejoin standby --yes"),
    }
}

fn refusal(check: SafetyCheck) -> &'static str {
    match check {
        SafetyCheck::OneStandby => "belong to different clusters",
        SafetyCheck::NoCycle => "in the opposite direction",
        SafetyCheck::Admission => "anyone",
        SafetyCheck::Auth => "the primary has auth enabled",
        SafetyCheck::OwnLogin => "a user of the primary that would not be replicated",
        SafetyCheck::StandbyUsers => "would replace the standby's own",
        SafetyCheck::Freeze => "could not freeze the old primary",
        SafetyCheck::NoV2Keys => "V2 KEYS ARE NOT REPLICATED",
    }
}

/// A cluster whose second client URL needs a certificate.
struct Site {
    cluster: Cluster,
    tls_url: String,
}

struct Setup {
    primary: Site,
    standby: Site,
    third: Cluster,
    origin: Origin,
    stage: Stage,
    peer_url: String,
    status_port: u16,
    directory: TempDir,
}

type Options = Vec<(&'static str, String)>;

impl Site {
    async fn of(mut cluster: Cluster, directory: &TempDir) -> Result<Self> {
        let tls_url = format!("https://127.0.0.1:{}", free_port()?);
        cluster.add_arg(&format!("--listen-client-urls={},{tls_url}", cluster.endpoints()));
        for (option, file) in [("cert", "a.crt"), ("key", "a.key"), ("trusted-ca", "ca.crt")] {
            cluster.add_arg(&format!("--{option}-file={}/{file}", directory.path().display()));
        }
        cluster.kill_all()?;
        cluster.restart_all().await?;
        Ok(Self { cluster, tls_url })
    }
}

impl Setup {
    async fn start(origin: Origin) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let authority = Authority::new("CA")?;
        authority.write(&directory.path().join("ca.crt"))?;
        authority.issue(&CertificateSpec::new("a", &["127.0.0.1"]), directory.path(), "a")?;
        std::fs::write(directory.path().join("password"), "secret")?;
        let with_v2 = || Cluster::builder(Version::V3_5).extra_args(["--enable-v2=true"]);
        let (primary, standby) = clusters(with_v2(), with_v2()).await?;
        let (primary, standby, third) = tokio::try_join!(
            Box::pin(Site::of(primary, &directory)),
            Box::pin(Site::of(standby, &directory)),
            Box::pin(with_v2().start())
        )?;
        let mut client = primary.cluster.client().await?;
        client.role_add("reader").await?;
        client
            .role_grant_permission(
                "reader",
                etcd_client::Permission::read("\0").with_range_end("\0"),
            )
            .await?;
        for (user, role) in [("root", "root"), ("reader", "reader")] {
            client.user_add(user, "secret", None).await?;
            client.user_grant_role(user, role).await?;
        }
        client.put("/first", "value", None).await?;
        primary.cluster.save(0, &directory.path().join("saved.db")).await?;
        let peer_url = format!("http://127.0.0.1:{}", free_port()?);
        if origin == Origin::Learner {
            primary.cluster.add_learner(&peer_url).await?;
        }
        let status_port = free_port()?;
        let stage = Stage::New;
        Ok(Self { primary, standby, third, origin, stage, peer_url, status_port, directory })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The options of both clusters, with the part of the hazard that a configuration has.
    fn cluster_options(&self, cell: Option<(CopyPath, SafetyCheck)>) -> [Options; 2] {
        let file = |name| self.path(name).display().to_string();
        let login = |user: &str| [("user", user.to_owned()), ("password-file", file("password"))];
        let mut primary = vec![("endpoints", self.primary.cluster.endpoints())];
        let mut standby = vec![("endpoints", self.standby.cluster.endpoints())];
        let mut standby_login = login("etcd-syncer").to_vec();
        match cell {
            Some((_, SafetyCheck::OneStandby)) => {
                standby[0].1 += &format!(",{}", self.third.endpoints());
            }
            Some((_, SafetyCheck::Admission)) => {
                primary[0].1.clone_from(&self.primary.tls_url);
                let files = [("cacert", "ca.crt"), ("cert", "a.crt"), ("key", "a.key")];
                primary.extend(files.map(|(option, name)| (option, file(name))));
            }
            Some((_, SafetyCheck::Auth)) => {
                primary.extend(login("root"));
                standby_login.clear();
            }
            Some((_, SafetyCheck::OwnLogin)) => standby_login = login("reader").to_vec(),
            // Without role root, `attach` could not even add the learner.
            Some((CopyPath::Attach, SafetyCheck::Freeze)) if self.origin == Origin::Learner => {
                primary = vec![("peer-urls", self.primary.cluster.peer_urls().join(","))];
            }
            Some((_, SafetyCheck::Freeze)) => primary.extend(login("reader")),
            Some((_, SafetyCheck::NoCycle | SafetyCheck::StandbyUsers | SafetyCheck::NoV2Keys))
            | None => {}
        }
        standby.extend(standby_login);
        [primary, standby]
    }

    fn configure(&self, origin: Origin, cell: Option<(CopyPath, SafetyCheck)>) -> Result<()> {
        let [mut primary, standby] = self.cluster_options(cell);
        let mut lines = vec![format!("listen-status: 127.0.0.1:{}", self.status_port)];
        match origin {
            Origin::Learner => lines.push(format!("advertise-peer-url: {}", self.peer_url)),
            Origin::Watch => lines.push("source: watch".to_owned()),
            Origin::Offline => primary.clear(),
            Origin::ZooKeeper => {
                primary.clear();
                lines.push(format!("zookeeper-servers: 127.0.0.1:{}", free_port()?));
                if matches!(cell, Some((_, SafetyCheck::Admission))) {
                    let file = self.path("password");
                    lines.push("zookeeper-user: app".to_owned());
                    lines.push(format!("zookeeper-password-file: {}", file.display()));
                }
            }
        }
        let has_sites = self.stage == Stage::Switched;
        lines.extend(has_sites.then(|| "sites:".to_owned()));
        for (side, options) in [("primary", primary), ("standby", standby)] {
            lines.extend(has_sites.then(|| format!("  {side}:")));
            let start = if has_sites { "    ".to_owned() } else { format!("{side}-") };
            lines.extend(options.iter().map(|(name, value)| format!("{start}{name}: {value}")));
        }
        Ok(std::fs::write(self.path("file.yaml"), lines.join("\n"))?)
    }

    /// Adds or removes the part of the hazard that the clusters have.
    async fn set_hazard(&self, path: CopyPath, check: SafetyCheck, is_set: bool) -> Result<()> {
        let (primary, standby) = (&self.primary.cluster, &self.standby.cluster);
        let lacks_endpoints = path == CopyPath::Attach && self.origin == Origin::Learner;
        match check {
            SafetyCheck::OneStandby | SafetyCheck::Admission | SafetyCheck::OwnLogin => {}
            SafetyCheck::Freeze if lacks_endpoints => {}
            SafetyCheck::Auth | SafetyCheck::Freeze => {
                let action = if is_set { "enable" } else { "disable" };
                primary.etcdctl(&["--user=root:secret", "auth", action]).await?;
            }
            SafetyCheck::NoCycle if is_set => {
                let from = ClusterId(standby.cluster_id().await?);
                let record = Checkpoint::initial(from, [0; 32], Prefixes::default()).encode();
                primary.client().await?.put(checkpoint_key("back").to_vec(), record, None).await?;
            }
            SafetyCheck::NoCycle => {
                primary.client().await?.delete(checkpoint_key("back").to_vec(), None).await?;
            }
            SafetyCheck::StandbyUsers => {
                let words =
                    if is_set { ["add", "resident:secret"] } else { ["delete", "resident"] };
                standby.etcdctl(&["user", words[0], words[1]]).await?;
            }
            SafetyCheck::NoV2Keys => {
                let method = if is_set { "PUT" } else { "DELETE" };
                v2_request(primary, method, "leader?value=a").await?;
            }
        }
        Ok(())
    }

    async fn run(&self, words: &str) -> Result<CommandOutput> {
        let args = words.split(' ').chain(["--config=file.yaml"]).collect_vec();
        run(self.directory.path(), &args, &SMALL_MARGIN).await
    }

    async fn advance_to(&mut self, stage: Stage) -> Result<()> {
        if stage == self.stage {
            return Ok(());
        }
        let origin = if self.origin == Origin::Offline { Origin::Watch } else { self.origin };
        self.configure(origin, None)?;
        let mut command = std::process::Command::new(binary());
        command.args(["run", "--config=file.yaml"]).current_dir(&self.directory);
        let mut instance = Process::spawn("etcd-syncer", command, &self.path("log"))?;
        let client = self.standby.cluster.client().await?;
        eventually("the stream has started", PATIENCE, async || {
            let found = client.kv_client().get(checkpoint_key("default").to_vec(), None).await?;
            ensure!(found.count() == 1, "{}", instance.log_excerpt());
            Ok(())
        })
        .await?;
        if origin != Origin::ZooKeeper {
            self.run("status --wait").await?.assert_success()?;
        }
        if stage == Stage::Switched {
            self.run("switch --yes").await?.assert_success()?;
            std::mem::swap(&mut self.primary, &mut self.standby);
        }
        instance.signal(rustix::process::Signal::TERM)?;
        instance.wait_exit(PATIENCE).await?;
        self.stage = stage;
        self.primary.cluster.client().await?.put("/later", "value", None).await?;
        Ok(())
    }

    async fn assert_refuses(&mut self, path: CopyPath, check: SafetyCheck) -> Result<()> {
        let (stage, words) = row(path);
        Box::pin(self.advance_to(stage)).await?;
        self.configure(self.origin, Some((path, check)))?;
        let (before, _) = read_keys(&self.standby.cluster.client().await?).await?;
        self.set_hazard(path, check, true).await?;
        let output = self.run(words).await?;
        self.set_hazard(path, check, false).await?;
        output.assert_failure()?;
        let printed = output.printed().split_whitespace().join(" ");
        ensure!(printed.contains(refusal(check)), "{printed}");
        for (cluster, revision) in [(&self.standby.cluster, before), (&self.third, 1)] {
            ensure!(read_keys(&cluster.client().await?).await?.0 == revision, "it has written");
        }
        ensure!(!self.path("seed.db").exists());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_path_refuses_every_hazard_or_says_why_not() -> Result<()> {
    let mut refusals = 0;
    for origin in Origin::iter() {
        let mut setup = Box::pin(Setup::start(origin)).await?;
        let paths = CopyPath::iter().sorted_by_key(|path| row(*path).0);
        for (path, check) in paths.cartesian_product(SafetyCheck::iter()) {
            let cell = format!("{path:?}, {origin:?}, {check:?}");
            let situation = Situation { path, origin, has_standby: true, is_shared: false };
            match situation.treatment(check) {
                Treatment::Refuses => {
                    Box::pin(setup.assert_refuses(path, check)).await.context(cell)?;
                    refusals += 1;
                }
                Treatment::Enforced(why)
                | Treatment::Reported(why)
                | Treatment::NotApplicable(why) => ensure!(!why.is_empty(), "{cell}"),
            }
        }
    }
    // A refusal that becomes an exception needs a second thought.
    ensure!(refusals == 69, "{refusals}");
    Ok(())
}
