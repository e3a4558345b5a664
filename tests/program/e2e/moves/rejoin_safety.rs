//! Tests that `rejoin` harms neither the old primary's other tenants nor its remaining
//! clients, respects its quota, and cleans up.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::{
    Cluster, CommandOutput, PATIENCE, Pair, SitesFile, Source, Version, error_id, eventually,
};
use serde_json::{Value, json};

use super::primary_in_doubt::hold_lock;

/// A pair whose standby was promoted, and whose instance now has a file with sites.
struct Moved {
    sites: SitesFile,
    pair: Pair,
}

impl Moved {
    async fn by(mut pair: Pair, subcommand: &str, args: &[&str]) -> Result<Self> {
        pair.wait_in_sync().await?;
        pair.try_move(subcommand, args).await?.assert_opened()?;
        Self::converted(pair, "")
    }

    /// `options` are further lines of the file.
    fn converted(mut pair: Pair, options: &str) -> Result<Self> {
        pair.syncer.kill()?;
        let sites = SitesFile::write(&pair.primary, &pair.standby, Source::Watch, options)?;
        Ok(Self { sites: sites.started()?, pair })
    }

    async fn try_back(&self, more: &[&str]) -> Result<CommandOutput> {
        self.sites.try_rejoin(Paris, more).await
    }

    async fn back(&self, more: &[&str]) -> Result<Value> {
        self.sites.rejoin(Paris, more).await
    }

    /// Requires a refusal that leaves the old primary frozen, and returns its text.
    async fn refusal(&self, id: &str) -> Result<String> {
        let printed = self.try_back(&["--yes"]).await?.stderr;
        ensure!(error_id(&printed) == Some(id), "{printed}");
        ensure!(self.pair.primary.client().await?.put("late", "", None).await.is_err());
        Ok(printed)
    }

    async fn restart_old_with(&mut self, flag: &str) -> Result<()> {
        self.pair.primary.add_arg(flag);
        self.pair.primary.stop(0).await?;
        self.pair.primary.spawn(0)?;
        eventually("the frozen cluster serves reads", PATIENCE, async || self.old_value("a").await)
            .await?;
        Ok(())
    }

    fn files(&self) -> Result<usize> {
        Ok(self.sites.saved()?.len())
    }

    async fn old_value(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let found = self.pair.primary.client().await?.get(key, None).await?;
        Ok(found.kvs().first().map(|kv| kv.value().to_vec()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_changes_before_the_confirmation_and_later_writes_are_saved() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("a", "1");
    let mut pair = Box::pin(pair.start()).await?;
    pair.wait_in_sync().await?;
    pair.try_move("promote", &["--force", "--fence-primary=false"]).await?.assert_code(1)?;
    let moved = Moved::converted(pair, "fence-primary: false")?;
    let mut old = moved.pair.primary.client().await?;
    old.put("early", "", None).await?;
    moved.try_back(&[]).await?.assert_code(1)?;
    ensure!(moved.files()? == 0);
    old.put("late", "", None).await?;

    let done = moved.back(&["--yes"]).await?;
    ensure!(done["lost"]["written"] == json!(["early", "late"]), "{done}");
    ensure!(moved.files()? == 1 && moved.old_value("late").await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_tenants_of_the_old_primary_are_never_frozen() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("/blue/a", "1");
    let mut pair = Box::pin(pair.args(["--exclude-prefix=/red/"]).start()).await?;
    pair.wait_in_sync().await?;
    pair.run_move("promote", &["--force", "--fence-primary=false"]).await?;
    let moved = Moved::converted(pair, "exclude-prefix: /red/\nfence-primary: false")?;
    moved.pair.standby.client().await?.put("/blue/a", "2", None).await?;
    let mut tenant = moved.pair.primary.client().await?;
    tenant.put("/blue/lost", "", None).await?;
    tenant.put("/red/kept", "", None).await?;
    let writing = async {
        loop {
            if let Err(error) = tenant.put("/red/a", "", None).await {
                return error;
            }
        }
    };
    let done = tokio::select! {
        done = moved.back(&["--yes"]) => done?,
        error = writing => return Err(error.into()),
    };
    ensure!(done["lost"]["written"] == json!(["/blue/lost"]), "{done}");
    ensure!(moved.old_value("/blue/a").await? == Some(b"2".to_vec()));
    ensure!(moved.old_value("/blue/lost").await?.is_none());
    ensure!(moved.old_value("/red/kept").await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_on_the_old_primary_is_named_or_loses_its_lease() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let holder = hold_lock(&pair.primary, 20).await?;
    let moved = Moved::by(pair, "switch", &[]).await?;
    let printed = moved.refusal("clients-left-behind").await?;
    ensure!(printed.contains("\"lock\"") && !holder.is_finished(), "{printed}");
    let printed = moved.pair.try_move("remove", &[]).await?.stderr;
    ensure!(error_id(&printed) == Some("clients-left-behind"), "{printed}");
    moved.back(&["--yes", "--force"]).await?;
    tokio::time::timeout(PATIENCE, holder).await.context("the client keeps its lease")??
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_renews_after_a_third_of_a_long_ttl_is_awaited() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut old = pair.primary.client().await?;
    let lease = old.lease_grant(105, None).await?.id();
    old.put("lock", "", Some(PutOptions::new().with_lease(lease))).await?;
    let moved = Moved::by(pair, "switch", &[]).await?;
    // Opening the stream renews the lease.
    let (mut keeper, _responses) = old.lease_keep_alive(lease).await?;
    let renewing = async {
        tokio::time::sleep(Duration::from_secs(35)).await;
        Ok(keeper.keep_alive().await?)
    };
    tokio::try_join!(moved.refusal("clients-left-behind"), renewing).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_refuses_while_a_lease_is_not_due_for_renewal() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut old = pair.primary.client().await?;
    let lease = old.lease_grant(900, None).await?.id();
    old.put("lock", "", Some(PutOptions::new().with_lease(lease))).await?;
    pair.wait_in_sync().await?;
    pair.run_move("switch", &[]).await?;
    pair.try_move("remove", &[]).await?.assert_error(1, "clients-unknown")?;
    let forced = pair.run_move("remove", &["--force"]).await?;
    ensure!(forced["changed"] == true, "{forced}");
    ensure!(forced["warnings"].to_string().contains("may still renew 1 lease"), "{forced}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_without_keys_is_named_or_loses_its_lease() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let session = hold_lock(&pair.primary, 20).await?;
    pair.primary.client().await?.delete("lock", None).await?;
    let moved = Moved::by(pair, "switch", &[]).await?;
    moved.refusal("clients-left-behind").await?;
    moved.back(&["--yes", "--force"]).await?;
    tokio::time::timeout(PATIENCE, session).await.context("the client keeps its lease")??
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_what_fits_is_copied_to_the_old_primary() -> Result<()> {
    let small = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=4000000"]);
    let pair = Pair::builder(small, Version::V3_6).key("a", "1").seeded();
    let mut moved = Moved::by(Box::pin(pair.start()).await?, "switch", &[]).await?;
    let mut new = moved.pair.standby.client().await?;
    for round in 0..8 {
        for key in 0..8 {
            new.put(key.to_string(), vec![round; 400_000], None).await?;
        }
    }
    // A member reports its size only as of its last commit to the database.
    eventually("the size includes the writes", PATIENCE, async || {
        ensure!(new.clone().status().await?.raft_used_db_size() >= 64 * 400_000);
        Ok(())
    })
    .await?;
    let printed = moved.refusal("standby-too-small").await?;
    let advised = printed.split_whitespace().last().context("no advice")?;
    for (quota, warnings) in [(advised, 0), ("--quota-backend-bytes=40000000", 1)] {
        moved.restart_old_with(quota).await?;
        let forecast = moved.back(&["--dry-run"]).await?;
        ensure!(forecast["warnings"].as_array().map(Vec::len) == Some(warnings), "{forecast}");
    }

    let done = moved.back(&["--yes"]).await?;
    ensure!(done["revisions"] == 0 && done["keys_written"] == 8, "{done}");
    ensure!(moved.old_value("0").await? == Some(vec![7; 400_000]));
    ensure!(moved.pair.primary.etcdctl(&["alarm", "list"]).await?.trim().is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_is_too_large_is_refused_while_the_old_primary_is_frozen() -> Result<()> {
    // After the switchover of a seeded pair, an overwritten value is replayed too.
    for is_seeded in [true, false] {
        let small = Cluster::builder(Version::V3_6).extra_args(["--max-request-bytes=200000"]);
        let pair = Pair::builder(small, Version::V3_6).key("a", "1");
        let mut pair = Box::pin(if is_seeded { pair.seeded() } else { pair }.start()).await?;
        pair.wait_in_sync().await?;
        if is_seeded {
            pair.run_move("switch", &[]).await?;
        } else {
            pair.run_move("promote", &["--force", "--fence-primary"]).await?;
        }
        // The peer port would accept the value.
        let mut moved = Moved::converted(pair, "ordered-writes: off")?;
        let mut new = moved.pair.standby.client().await?;
        let mut value = vec![0; 300_000];
        new.put("large", value.clone(), None).await?;
        if is_seeded {
            value.truncate(1);
            new.put("large", value.clone(), None).await?;
        }
        let printed = moved.refusal("standby-too-small").await?;
        let mut words = printed.split_whitespace();
        let advised = words.find(|word| word.starts_with("--max-request-bytes="));
        moved.restart_old_with(advised.context("no advice")?).await?;
        moved.back(&["--yes"]).await?;
        ensure!(moved.old_value("large").await? == Some(value));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_rejoin_leaves_no_database() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let moved = Moved::by(pair, "switch", &[]).await?;
    let rejoin =
        moved.sites.invocation().run_stepwise(&SitesFile::rejoin_words(Paris, &["--yes"]))?;
    rejoin.until_step("database-fetched").await?.kill().await?;
    ensure!(moved.files()? == 0);
    moved.back(&["--yes"]).await?;
    ensure!(moved.files()? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_old_primary_needs_only_the_advised_quota() -> Result<()> {
    Box::pin(leave_a_full_primary("promote", &["--force", "--fence-primary"])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_primary_is_switched_over() -> Result<()> {
    Box::pin(leave_a_full_primary("switch", &[])).await
}

async fn leave_a_full_primary(subcommand: &str, args: &[&str]) -> Result<()> {
    let small = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=1000000"]);
    let pair = Pair::builder(small, Version::V3_6).with_primary_endpoints();
    let pair = Box::pin(pair.start()).await?;
    let mut old = pair.primary.client().await?;
    eventually("the primary is full", PATIENCE, async || {
        ensure!(old.put("a", vec![0; 100_000], None).await.is_err());
        Ok(())
    })
    .await?;
    let mut moved = Moved::by(pair, subcommand, args).await?;
    ensure!(old.delete("a", None).await.is_err(), "it is not frozen");
    let printed = moved.refusal("standby-too-small").await?;
    moved.restart_old_with(printed.split_whitespace().last().context("no advice")?).await?;
    moved.back(&["--yes"]).await?;
    ensure!(moved.pair.primary.etcdctl(&["alarm", "list"]).await?.trim().is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_that_was_added_to_the_frozen_primary_is_listed() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut old = pair.primary.client().await?;
    old.user_add("early", "password", None).await?;
    let moved = Moved::by(pair, "switch", &[]).await?;
    old.user_add("late", "password", None).await?;
    let done = moved.back(&["--yes"]).await?;
    ensure!(done["lost"]["users"] == json!(["user late"]), "{done}");
    ensure!(moved.files()? == 1);
    Ok(())
}
