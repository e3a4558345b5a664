//! Runs the etcdctl and etcdutl commands from messages and documentation on each etcd version.

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, ConnectOptions, GetOptions};
use etcd_syncer_base::command_hints::{ConnectionFlags, Connections};
use etcd_syncer_harness::{Cluster, PASSWORD, PATIENCE, Version, eventually};
use etcd_syncer_model::pipeline::reserved::{checkpoint_key, stream_prefix};
use serde_json::Value;

use super::collect::{self, DocumentedCommand};
use super::shape::SYNCER;
use super::{Operator, Shape};
use crate::manual_steps;

/// Peer URLs for a learner that is never started.
const URL: &str = "http://127.0.0.1:1";
const OTHER_URL: &str = "http://127.0.0.1:2";
/// etcd derives a member's ID from its peer URLs and the current second, and rejects the ID of a
/// removed member. The learner that etcd-syncer's own command adds therefore has another URL.
const PRINTED_URL: &str = "http://127.0.0.1:3";

/// Subcommands that messages and documentation suggest only from the given etcd version on.
const SINCE: [(&str, Version); 2] = [
    // On older versions, `member update` turns a learner into a voter.
    ("member update", Version::V3_5),
    ("downgrade", Version::V3_6),
];

/// A single-member cluster and an operator's terminal.
struct Scene<'a> {
    version: Version,
    cluster: Cluster,
    client: Client,
    operator: Operator<'a>,
}

impl<'a> Scene<'a> {
    async fn start(version: Version, documented: &'a [DocumentedCommand]) -> Result<Self> {
        let cluster = Cluster::builder(version).start().await?;
        let mut operator = Operator::new(documented, cluster.binaries()?, PASSWORD)?;
        operator.terminal.export("PRIMARY", cluster.endpoints());
        let client = cluster.client().await?;
        let mut scene = Self { version, cluster, client, operator };
        scene.print_for(None);
        Ok(scene)
    }

    /// Adds the connection options that an instance logged in as `user` would print to later
    /// commands.
    fn print_for(&mut self, user: Option<&str>) {
        let flags = ConnectionFlags {
            endpoints: self.cluster.client_endpoints(),
            user: user.map(str::to_owned),
            ..ConnectionFlags::default()
        };
        self.operator.connections = Connections {
            standby: flags.clone(),
            primary: flags,
            stream: "s".to_owned(),
            is_for_all_streams: false,
            peer_urls: PRINTED_URL.to_owned(),
            fence_primary: None,
            config: None,
        };
    }

    async fn run(&mut self, text: &str, values: &[(&str, &str)]) -> Result<String> {
        self.operator.run(text, values).await
    }

    async fn keys(&mut self) -> Result<()> {
        let put = "etcdctl --endpoints $PARIS put greeting hello";
        let values = [("$PARIS", "$PRIMARY"), ("greeting", "services/web/1")];
        self.run(put, &values).await?;
        let get =
            "etcdctl --endpoints http://10.0.0.1:2379 get \"\" --from-key --keys-only --limit 5";
        let shown = self.run(get, &[]).await?;
        ensure!(shown.contains("services/web/1"), "{shown}");

        std::fs::write(self.operator.terminal.directory().join("value"), b"\xff\n")?;
        let restore = "etcdctl --endpoints http://10.0.0.1:2379 put services/web/1 < value";
        self.run(restore, &[]).await?;
        let restored = self.client.get("services/web/1", None).await?;
        ensure!(restored.kvs()[0].value() == b"\xff\n", "{restored:?}");

        let (record, records) = (checkpoint_key("s"), stream_prefix("s"));
        self.client.put(record.as_ref(), "", None).await?;
        let prefix = format!("--prefix -- {records}");
        self.run("etcdctl del --prefix --", &[("--prefix --", &prefix)]).await?;
        let left = GetOptions::new().with_from_key();
        let left = self.client.get("\0", Some(left)).await?;
        ensure!(left.count() == 1, "{left:?}");

        self.run("etcdctl compaction --physical", &[("--physical", "--physical 3")]).await?;
        let compacted = self.client.get("a", Some(GetOptions::new().with_revision(2))).await;
        ensure!(compacted.is_err(), "{compacted:?}");
        Ok(())
    }

    async fn health(&mut self) -> Result<()> {
        let health = "etcdctl --endpoints http://10.1.0.1:2379 endpoint health";
        self.run(health, &[]).await?;
        let status = "etcdctl --endpoints http://10.1.0.1:2379 endpoint status --cluster -w table";
        let shown = self.run(status, &[]).await?;
        ensure!(shown.contains(self.cluster.full_version(0)?), "{shown}");

        let shown = self.run("etcdctl endpoint status -w json", &[]).await?;
        // On a busy host, etcdctl logs warnings before and after the JSON.
        let json = shown.find("[{").and_then(|at| shown[at..].lines().next());
        let json: Value = serde_json::from_str(json.with_context(|| shown.clone())?)?;
        let id = json[0]["Status"]["header"]["cluster_id"].as_u64();
        ensure!(id == Some(self.cluster.cluster_id().await?), "{shown}");

        self.run("etcdctl --endpoints http://10.1.0.1:2379 defrag", &[]).await?;
        Ok(())
    }

    async fn clear_alarm(&mut self) -> Result<()> {
        let mut member = AlarmOptions::new();
        member.with_member(self.cluster.member_id(0)?);
        let mut maintenance = self.client.maintenance_client();
        let raise = (AlarmAction::Activate, AlarmType::Nospace);
        maintenance.alarm(raise.0, raise.1, Some(member)).await?;
        let full = self.client.put("a", "", None).await;
        ensure!(full.is_err(), "the alarm does not block writes");
        self.run("etcdctl alarm disarm", &[]).await?;
        self.client.put("a", "", None).await?;
        Ok(())
    }

    async fn snapshot(&mut self) -> Result<()> {
        let save = ("save", "save seed.db");
        self.run("etcdctl snapshot save", &[save]).await?;
        let restore = "etcdutl snapshot restore seed.db --data-dir /var/lib/etcd --name b1 \
                       --initial-cluster b1=https://10.1.0.1:2380 \
                       --initial-advertise-peer-urls https://10.1.0.1:2380 \
                       --initial-cluster-token \"b1-$(date +%s)\"";
        // etcd 3.4 has no etcdutl. The output of `etcd-syncer seed` suggests the same substitute.
        let program = match self.version {
            Version::V3_4 => "ETCDCTL_API=3 etcdctl",
            Version::V3_5 | Version::V3_6 | Version::V3_7 => "etcdutl",
        };
        let status = [("etcdutl", program), ("status", "status seed.db")];
        self.run("etcdutl snapshot status", &status).await?;
        self.run(restore, &[("etcdutl", program), ("/var/lib/etcd", "standby")]).await?;
        let database = self.operator.terminal.directory().join("standby/member/snap/db");
        ensure!(database.exists(), "nothing was restored");
        Ok(())
    }

    /// The id and peer URLs of the only learner.
    async fn learner(&self) -> Result<(String, Vec<String>)> {
        let members = self.client.cluster_client().member_list().await?;
        let mut learners = members.members().iter().filter(|member| member.is_learner());
        let learner = learners.next().context("no learner")?;
        Ok((format!("{:x}", learner.id()), learner.peer_urls().to_vec()))
    }

    async fn members(&mut self) -> Result<()> {
        let add = "etcdctl --endpoints http://10.0.0.1:2379 member add etcd-syncer --learner --peer-urls=URL";
        self.run(add, &[("URL", URL)]).await?;
        let (id, _) = self.learner().await?;
        let list = "etcdctl --endpoints http://10.0.0.1:2379 member list";
        let shown = self.run(list, &[]).await?;
        ensure!(shown.contains(&id), "{shown}");
        // The health commands must work with a learner that, like etcd-syncer, has no client URLs.
        self.health().await?;
        let promote = ("promote", format!("promote {id}"));
        let promoted = self.run("etcdctl member promote", &[(promote.0, &promote.1)]).await;
        let refused = promoted.err().context("a learner without a process was promoted")?;
        ensure!(refused.to_string().contains("in sync with leader"), "{refused}");
        if self.is_suggested("member update") {
            let urls = format!("{URL},{OTHER_URL}");
            let update = "etcdctl member update ID --peer-urls=URL1,URL2";
            self.run(update, &[("ID", &id), ("URL1,URL2", &urls)]).await?;
            ensure!(self.learner().await?.1 == [URL, OTHER_URL], "not updated");
        }
        let remove = "etcdctl --endpoints http://10.0.0.1:2379 member remove ID";
        self.run(remove, &[("ID", &id)]).await?;
        ensure!(self.learner().await.is_err(), "the learner was not removed");
        Ok(())
    }

    fn is_suggested(&self, subcommand: &str) -> bool {
        let since = SINCE.iter().find(|(name, _)| *name == subcommand);
        since.is_none_or(|(_, since)| self.version >= *since)
    }
}

impl Scene<'_> {
    /// Runs the auth commands, then the commands printed by an instance whose user lacks the
    /// permissions for them.
    async fn users(&mut self) -> Result<()> {
        self.client.user_add("own", "unknown", None).await?;
        self.client.role_add("own").await?;
        for command in ["etcdctl user delete NAME", "etcdctl role delete NAME"] {
            self.run(command, &[("NAME", "own")]).await?;
        }
        // The state after a promotion that could not set root's password.
        self.client.user_add("root", "unknown", None).await?;
        self.client.user_grant_role("root", "root").await?;
        self.run("etcdctl user passwd root", &[]).await?;
        self.run("etcdctl auth enable", &[]).await?;
        let endpoints = self.cluster.client_endpoints();
        let root = ConnectOptions::new().with_user("root", PASSWORD);
        self.client = Client::connect(endpoints, Some(root)).await?;
        self.client.role_add("blue").await?;

        for command in [
            "etcdctl --user root role add syncer",
            "etcdctl --user root role grant-permission syncer read \"\" --from-key",
            "etcdctl --user root user add syncer",
            "etcdctl --user root user grant-role syncer syncer",
            "etcdctl --user root role grant-permission blue read /blue/ --prefix",
        ] {
            self.run(command, &[]).await?;
        }
        self.print_for(Some("syncer"));
        self.run("etcdctl member add --learner", &[]).await?;
        let (id, _) = self.learner().await?;
        let remove = format!("remove {id}");
        self.run("etcdctl member remove", &[("remove", &remove)]).await?;
        self.clear_alarm().await?;
        self.run("etcdctl user add --no-password", &[("user add", "user add host")]).await?;
        let grant = ("grant-role", "grant-role syncer root");
        self.run("etcdctl user grant-role", &[grant]).await?;
        let syncer = self.client.user_get("syncer").await?;
        ensure!(syncer.roles() == ["root", "syncer"], "{syncer:?}");
        self.client.user_revoke_role("syncer", "root").await?;
        self.run("etcdctl auth disable", &[]).await?;
        self.client = self.cluster.client().await?;
        self.client.put("a", "", None).await?;
        self.print_for(None);
        Ok(())
    }

    /// Enables a downgrade to the previous etcd version.
    async fn downgrade(&mut self) -> Result<()> {
        let older = Version::ALL.iter().rfind(|older| **older < self.version);
        let enable = format!("downgrade enable {}", older.context("no older version")?);
        // A new cluster has no cluster version for a few seconds.
        eventually("the downgrade is enabled", PATIENCE, async || {
            let downgrade = [("downgrade", enable.as_str())];
            self.operator.run("etcdctl downgrade", &downgrade).await
        })
        .await
        .map(drop)
    }
}

async fn administer(version: Version, documented: &[DocumentedCommand]) -> Result<()> {
    let mut scene = Scene::start(version, documented).await?;
    scene.keys().await?;
    scene.snapshot().await?;
    scene.members().await?;
    scene.users().await?;
    if scene.is_suggested("downgrade") {
        scene.downgrade().await?;
    }
    let expected = documented.iter().filter(|documented| {
        let Shape { program, subcommand, .. } = &documented.shape;
        *program != SYNCER && scene.is_suggested(subcommand)
    });
    // The scenarios use one etcd version, so they do not cover the commands in messages.
    let in_scenarios = manual_steps::commands_run()?;
    let expected = expected.filter(|documented| {
        documented.place.starts_with("src/") || !in_scenarios.contains(&documented.text)
    });
    scene.operator.assert_covered(expected)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_etcd_commands_work_on_every_version() -> Result<()> {
    let documented = collect::commands()?;
    let on = async |version: Version| {
        let done = Box::pin(administer(version, &documented)).await;
        done.with_context(|| format!("etcd {version}"))
    };
    let [a, b, c, d] = Version::ALL;
    tokio::try_join!(on(a), on(b), on(c), on(d)).map(drop)
}
