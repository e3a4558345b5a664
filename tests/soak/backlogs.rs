//! How fast a standby makes up for a backlog: exactly, merged, and when it is promoted meanwhile.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::Value;

use crate::harness::{Cluster, META_PREFIX, Syncer, Version, attach_seeded, read_keys, report};
use load::Until;

#[allow(dead_code, reason = "the benchmark uses more of it")]
#[path = "../bench/load.rs"]
mod load;

const WITHIN: Duration = Duration::from_secs(300);

/// A primary, and a standby that is seeded from it. The syncer is down, and has these options when
/// it is started again.
async fn pair(
    version: Version,
    (members, standby_args): (usize, &[&str]),
    args: &[&str],
) -> Result<(Cluster, Cluster, Syncer)> {
    let standby = Cluster::builder(version).members(members);
    let standby = standby.extra_args(standby_args.iter().copied()).start();
    let (primary, mut standby) = tokio::try_join!(Cluster::builder(version).start(), standby)?;
    primary.client().await?.put("first", "", None).await?;
    let mut syncer = attach_seeded(&primary, &mut standby).await?;
    syncer.terminate()?;
    syncer.wait_exit(WITHIN).await?;
    args.iter().for_each(|arg| syncer.add_arg(arg));
    Ok((primary, standby, syncer))
}

/// New keys of 256 bytes, by 64 clients at full speed.
async fn write(cluster: &Cluster, until: Until) -> Result<load::Written> {
    load::write(&cluster.client_endpoints(), "k/", 64, 256, until).await
}

async fn revision(cluster: &Cluster) -> Result<i64> {
    Ok(cluster
        .status(0)
        .await?
        .header()
        .context("no header")?
        .revision())
}

async fn holds(syncer: &mut Syncer, revision: i64) -> Result<Value> {
    let holds = |status: &Value| status["revision"]["primary"] == revision;
    syncer.wait_status("the last revision", WITHIN, holds).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_that_are_replayed_in_a_second() -> Result<()> {
    for members in [1, 3] {
        // Two revisions do not fit into five operations.
        for (way, limit) in [("one at a time", "5"), ("in chains", "128")] {
            let standby = (members, &["--max-txn-ops", limit][..]);
            let starting = pair(Version::V3_6, standby, &["--exact-replay-max=1h"]);
            let (primary, standby, mut syncer) = Box::pin(starting).await?;
            let keys = write(&primary, Until::Keys(8_000)).await?.keys;
            let began = Instant::now();
            syncer.respawn()?;
            let status = holds(&mut syncer, revision(&primary).await?).await?;
            let rate = load::per_second(keys, began.elapsed());
            ensure!(status["revision"]["merged"].is_null(), "{status}");
            syncer.kill()?;
            let plain = write(&standby, Until::Time(Duration::from_secs(2)))
                .await?
                .per_second();
            println!("{members} members, {way}: {rate:.0} revisions/s; 64 clients: {plain:.0}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_in_a_burst() -> Result<()> {
    for option in ["--revisions=same", "--revisions=any"] {
        let (primary, _standby, mut syncer) =
            Box::pin(pair(Version::V3_7, (1, &[]), &[option])).await?;
        syncer.respawn()?;
        holds(&mut syncer, revision(&primary).await?).await?;
        let mut writing = Box::pin(write(&primary, Until::Time(Duration::from_secs(60))));
        let mut lags = Vec::new();
        let written = loop {
            if let Ok(written) =
                tokio::time::timeout(Duration::from_millis(200), &mut writing).await
            {
                break written?;
            }
            lags.extend(syncer.status().await?["lag"]["seconds"].as_f64());
        };
        let (ended, last) = (Instant::now(), revision(&primary).await?);
        let status = holds(&mut syncer, last).await?;
        lags.sort_by(f64::total_cmp);
        println!(
            "{option}: {:.0} puts/s; lag median {:.3} s, most {:.3} s; equal {:.1?} after the end; \
             {:.0} µs of CPU for a put; {}",
            written.per_second(),
            lags[lags.len() / 2],
            lags[lags.len() - 1],
            ended.elapsed(),
            syncer.cpu_seconds()? * 1e6 / load::number(written.keys),
            status["revision"],
        );
    }
    Ok(())
}

/// Puts and deletes of 200 keys by 64 clients for 10 s, with three members on each side.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_leaves_the_same_revisions() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).members(3).start();
    let (primary, mut standby) = tokio::try_join!(cluster(), cluster())?;
    let client = primary.client().await?;
    client.kv_client().put("first", "", None).await?;
    let mut syncer = attach_seeded(&primary, &mut standby).await?;
    let began = Instant::now();
    let work = async |_| {
        let mut kv = client.kv_client();
        while began.elapsed() < Duration::from_secs(10) {
            let key = format!("k/{}", fastrand::u8(..200));
            match fastrand::u8(..5) {
                0 => drop(kv.delete(key, None).await?),
                _ => drop(kv.put(key, load::value(16), None).await?),
            }
        }
        anyhow::Ok(())
    };
    try_join_all((0..64).map(work)).await?;
    let (last, wanted) = read_keys(&client).await?;
    let status = holds(&mut syncer, last).await?;
    println!(
        "{last} revisions, all there {:.1?} after the first",
        began.elapsed()
    );
    let (_, mut found) = read_keys(&standby.client().await?).await?;
    found.retain(|key, _| !key.starts_with(META_PREFIX));
    ensure!(found == wanted, "{status}");
    Ok(())
}

/// The writes of a minute at 2,000 a second; the primary is lost 5 s after the syncer is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_right_after_an_absence() -> Result<()> {
    for (option, keys) in [
        ("--exact-replay-max=1h", 10_000),
        ("--revisions=same", 10_000),
        ("--revisions=same", 120_000),
        ("--revisions=any", 120_000),
    ] {
        println!("120,000 puts of {keys} keys");
        let (mut primary, standby, mut syncer) =
            Box::pin(pair(Version::V3_5, (1, &[]), &[option])).await?;
        for _ in 0..120_000 / keys {
            write(&primary, Until::Keys(keys)).await?;
        }
        let (last, back) = (revision(&primary).await?, Instant::now());
        syncer.respawn()?;
        if option.ends_with("any") {
            holds(&mut syncer, last).await?;
            println!("{option}: equal after {:.1?}", back.elapsed());
            continue;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        primary.kill(0)?;
        let done = report("promote", &standby, &["--yes"]).await?;
        ensure!(done["revision"] == last, "{done}");
        let mut seconds = 0.0;
        for step in done["steps"].as_array().context("no steps")? {
            seconds += step["seconds"].as_f64().context("no seconds")?;
            println!("{option}: {seconds:>5.1} s  {}", step["what"]);
        }
    }
    Ok(())
}
