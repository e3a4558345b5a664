//! Tests point-in-time recovery: `--until-revision` and `--until-index` stop a replay just before
//! an accidental deletion.

use anyhow::{Context, Result, ensure};
use etcd_client::DeleteOptions;
use etcd_syncer_harness::{Version, as_strs, assert_same_keys_and_values, on};

use super::{assert_replay_refused, keys, path, replay_report, with_two_standbys};

const KEYS: i64 = 20;

async fn mistake(version: Version) -> Result<()> {
    let (mut primary, standby, by_index) =
        with_two_standbys(version, [Version::V3_7, Version::V3_5]).await?;
    let mut kv = primary.client().await?.kv_client();
    let mut last = 0;
    for number in 0..KEYS {
        let put = kv.put(format!("k/{number:02}"), "v", None).await?;
        last = put.header().context("no header")?.revision();
    }
    let everything = DeleteOptions::new().with_prefix();
    kv.delete("k/", Some(everything)).await?;
    kv.put("after", "", None).await?;
    primary.kill(0)?;
    let full_version = primary.binaries()?.version.clone();
    let dir = path(primary.data_dir(0)?)?.to_owned();
    let args = |until: &'static str, last: String| {
        let mut args = vec!["--data-dir".to_owned(), dir.clone()];
        args.extend(["--primary-version".to_owned(), full_version.clone()]);
        args.extend([until.to_owned(), last]);
        args
    };

    let until = args("--until-revision", last.to_string());
    let until = as_strs(&until);
    let report = replay_report(&standby, &until).await?;
    ensure!(report["revision"].as_i64() == Some(last), "{report}");
    let replayed = keys(&standby).await?;
    ensure!(replayed.len() as i64 == KEYS, "{replayed:?}");
    let why = report["stopped_by"].as_str().context("no stopped_by")?;
    let index = report["to_index"].as_u64().context("no index")?;
    ensure!(why.contains(&format!(" {} ", index + 1)), "{report}");

    let until = args("--until-index", index.to_string());
    let until = as_strs(&until);
    let same = replay_report(&by_index, &until).await?;
    ensure!(same["to_index"] == index && same["revision"] == last, "{same}");
    ensure!(keys(&by_index).await? == replayed, "by index");

    let back = args("--until-index", (index - 1).to_string());
    let back = as_strs(&back);
    assert_replay_refused(&standby, &back, (16, "cannot-roll-back"), &["--until-index"]).await?;

    // Without a limit, the replay applies the remaining entries.
    for standby in [&standby, &by_index] {
        let report = replay_report(standby, &until[..4]).await?;
        ensure!(report["from_index"] == index, "{report}");
        ensure!(keys(standby).await? == ["after"]);
    }
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await
}

#[tokio::test]
async fn replay_stops_at_a_point_in_time() -> Result<()> {
    on(&[Version::V3_4], mistake).await
}
