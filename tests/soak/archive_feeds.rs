//! Archives to a real S3 server under steady writes, while replication stops for one reason after
//! another. The restorable time must stay fresh, and every sampled state must be restored.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, PutOptions};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{
    Archive, Cluster, Keys, NamedSites, S3, Source, Version, clusters, read_keys,
};
use serde_json::Value;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// A base of this small database takes less than the last two seconds.
const AGE_MAX_SECONDS: f64 = 32.0;
const PHASE: Duration = Duration::from_secs(40);

struct Scene {
    sites: NamedSites,
    archive: Archive,
    _s3: S3,
    instances: usize,
    primary: Site,
    writer: Option<AbortOnDropHandle<()>>,
    samples: Arc<Mutex<Vec<(i64, Keys)>>>,
    /// The newest time that an instance has reported as restorable.
    restorable_until: f64,
}

/// Writes until it is dropped, and samples the whole state now and then.
async fn write(mut client: Client, samples: Arc<Mutex<Vec<(i64, Keys)>>>) {
    loop {
        let key = format!("key/{}", fastrand::u8(..100));
        let value = fastrand::u64(..).to_string();
        // A move rejects writes for a moment.
        let _is_written = match fastrand::u8(..20) {
            0 => client.delete(key, None).await.is_ok(),
            1 => match client.lease_grant(5, None).await {
                Ok(lease) => {
                    let options = PutOptions::new().with_lease(lease.id());
                    client.put(key, value, Some(options)).await.is_ok()
                }
                Err(_) => false,
            },
            _ => client.put(key, value, None).await.is_ok(),
        };
        if fastrand::u16(..500) == 0
            && let Ok(state) = read_keys(&client).await
        {
            samples.lock().unwrap().push(state);
        }
        sleep(Duration::from_millis(15)).await;
    }
}

impl Scene {
    async fn start(instances: usize) -> Result<Self> {
        let s3 = S3::start().await?;
        let archive = Archive::at(s3.url_via(&s3.endpoint()))?;
        // The leader compacts its log during an outage.
        let site = || Cluster::builder(Version::V3_6).snapshot_count(500).catch_up_entries(500);
        // With ordered writes, the largest value would not halt replication.
        let options =
            format!("archive: {}\narchive-key-file: none\nordered-writes: off", archive.url);
        let mut sites =
            NamedSites::configure(clusters(site(), site()).await?, Source::Raft, &options)?;
        for _ in 1..instances {
            sites.configure_instance(Source::Raft, &options)?;
        }
        sites.protect_paris().await?;
        archive.wait_for(&sites[Paris]).await?;
        let mut scene = Self {
            sites,
            archive,
            _s3: s3,
            instances,
            primary: Paris,
            writer: None,
            samples: Arc::default(),
            restorable_until: Timestamp::now().unix_seconds(),
        };
        scene.write_to(Paris).await?;
        Ok(scene)
    }

    async fn write_to(&mut self, site: Site) -> Result<()> {
        let writing = write(self.sites[site].client().await?, Arc::clone(&self.samples));
        self.writer = Some(AbortOnDropHandle::new(tokio::spawn(writing)));
        self.primary = site;
        Ok(())
    }

    async fn observe(&mut self, what: &str, duration: Duration) -> Result<()> {
        let started = Instant::now();
        let mut oldest: f64 = 0.0;
        while started.elapsed() < duration {
            sleep(Duration::from_millis(500)).await;
            // An instance may be starting.
            let pages = self.sites.get("/status").await.unwrap_or_default();
            for page in &pages {
                let page: Value = serde_json::from_str(page)?;
                let until = page["archive"]["restorable_until"].as_f64().unwrap_or_default();
                self.restorable_until = self.restorable_until.max(until);
            }
            oldest = oldest.max(Timestamp::now().unix_seconds() - self.restorable_until);
            ensure!(oldest <= AGE_MAX_SECONDS, "{what}: {pages:#?}\n{}", self.sites.logs());
        }
        println!(
            "{} instances, {what}: the restorable time was at most {oldest:.1} s old",
            self.instances
        );
        Ok(())
    }

    async fn watchers(&self) -> Result<f64> {
        self.sites[self.primary].metric(0, "etcd_debugging_mvcc_watcher_total").await
    }

    async fn count_bases(&self) -> Result<u64> {
        let listing = self.archive.json(&["archive"]).await?;
        let ranges = listing["ranges"].as_array().context("no ranges")?;
        Ok(ranges.iter().filter_map(|range| range["bases"].as_u64()).sum())
    }

    async fn check_restores(&mut self) -> Result<()> {
        self.writer = None;
        self.archive.wait_for(&self.sites[self.primary]).await?;
        println!("{}", self.archive.text(&["archive", "--verify"]).await?);
        let listed = self.archive.listed_revisions().await?;
        let samples = self.samples.lock().unwrap().clone();
        ensure!(samples.len() > 10);
        let mut restored = Cluster::builder(Version::V3_6).start().await?;
        for sample in &samples {
            ensure!(listed.contains(&sample.0), "revision {} is not listed", sample.0);
            self.archive.assert_restores(&mut restored, sample).await?;
        }
        println!("{} sampled revisions were restored", samples.len());
        Ok(())
    }
}

async fn survive_outages_and_moves(instances: usize) -> Result<()> {
    let mut scene = Box::pin(Scene::start(instances)).await?;
    scene.observe("healthy", PHASE).await?;
    ensure!(scene.watchers().await? == 0.0);

    scene.sites[Berlin].kill(0)?;
    scene.observe("the standby is down", PHASE).await?;
    for instance in 0..instances {
        scene.sites.restart_instance(instance)?;
    }
    scene.observe("the instances have restarted", PHASE).await?;
    scene.sites[Berlin].restart(0).await?;
    scene.observe("the standby is back", 6 * PHASE).await?;
    ensure!(scene.watchers().await? == 0.0);

    // The standby accepts no request of this size, so replication halts until it is deleted.
    let mut paris = scene.sites[Paris].client().await?;
    paris.put("large", vec![0; 1_572_700], None).await?;
    scene.sites.wait_status("a halt", |status| status["phase"] == "halted").await?;
    scene.observe("replication has halted", PHASE).await?;
    paris.delete("large", None).await?;
    scene.sites[Berlin].kill(0)?;
    scene.sites[Berlin].add_arg("--max-request-bytes=4000000");
    scene.sites[Berlin].restart(0).await?;
    for instance in 0..instances {
        scene.sites.restart_instance(instance)?;
    }
    scene.observe("replication has resumed", PHASE).await?;

    scene.sites.report("switch --to berlin").await?;
    scene.write_to(Berlin).await?;
    scene.observe("after the switchover", PHASE).await?;
    scene.sites.report("rejoin paris").await?;
    scene.observe("after the rejoin", PHASE).await?;

    scene.writer = None;
    scene.archive.wait_for(&scene.sites[Berlin]).await?;
    scene.sites[Berlin].kill(0)?;
    scene.sites.report("promote --to paris").await?;
    scene.write_to(Paris).await?;
    // No primary has run meanwhile.
    scene.restorable_until = Timestamp::now().unix_seconds();
    scene.observe("after the failover", PHASE).await?;
    Box::pin(scene.check_restores()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_instance_keeps_archiving() -> Result<()> {
    Box::pin(survive_outages_and_moves(1)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_instances_keep_archiving() -> Result<()> {
    Box::pin(survive_outages_and_moves(2)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_fails_every_minute_causes_at_most_three_bases() -> Result<()> {
    let mut scene = Box::pin(Scene::start(2)).await?;
    let before = scene.count_bases().await?;
    for _ in 0..20 {
        scene.sites[Berlin].kill(0)?;
        scene.observe("the standby is down", Duration::from_secs(30)).await?;
        scene.sites[Berlin].restart(0).await?;
        scene.observe("the standby is back", Duration::from_secs(30)).await?;
    }
    scene.observe("the standby stays", 6 * PHASE).await?;
    let bases = scene.count_bases().await? - before;
    println!("{bases} bases");
    ensure!(bases <= 3 && scene.watchers().await? == 0.0);
    Box::pin(scene.check_restores()).await
}
