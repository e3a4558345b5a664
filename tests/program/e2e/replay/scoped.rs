//! Tests `replay` with included, excluded and rewritten prefixes.

use anyhow::{Result, ensure};
use etcd_syncer_harness::Version;

use super::{
    assert_mentions, assert_replay_refused, keys, path, replay_report, replay_without_effect,
    with_two_standbys,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_keys_in_scope_are_replayed() -> Result<()> {
    let (mut primary, by_log, by_database) =
        with_two_standbys(Version::V3_6, [Version::V3_7, Version::V3_5]).await?;
    let mut kv = primary.client().await?.kv_client();
    for key in ["app/1", "app/2", "app/tmp/1", "other/1"] {
        kv.put(key, "primary", None).await?;
    }
    kv.delete("app/2", None).await?;
    primary.stop(0).await?;
    let full_version = primary.binaries()?.version.clone();
    let data_dir = path(primary.data_dir(0)?)?.to_owned();
    let wal = format!("{data_dir}/member/wal");
    let scope =
        ["--include-prefix=app/", "--exclude-prefix=app/tmp/", "--rewrite-prefix=app/=copy/"];
    for (standby, from) in [(&by_database, &data_dir), (&by_log, &wal)] {
        let plain = ["--data-dir", from, "--primary-version", &full_version];
        let mut standby_client = standby.client().await?;
        for key in ["app/1", "copy.", "other/2"] {
            standby_client.put(key, "standby", None).await?;
        }
        assert_replay_refused(standby, &plain, (14, "standby-not-empty"), &["app/1"]).await?;
        let scoped = [&plain[..], &scope].concat();
        replay_report(standby, &scoped).await?;
        let replayed = keys(standby).await?;
        ensure!(replayed == ["app/1", "copy.", "copy/1", "other/2"], "{replayed:?}");
        let value = standby_client.get("app/1", None).await?;
        let value = value.kvs().first().map(|kv| kv.value().to_vec());
        ensure!(value.as_deref() == Some(b"standby"), "{value:?}");
        // A stream's scope cannot change.
        assert_replay_refused(standby, &plain, (15, "scope-changed"), &["app/tmp/"]).await?;
        let again = replay_report(standby, &scoped).await?;
        ensure!(again["batches"] == 0, "{again}");
    }
    let wrong = ["--data-dir", &wal, "--include-prefix=", "--primary-version", &full_version];
    let output = replay_without_effect(&by_log, &wrong).await?;
    assert_mentions(&output, 64, &["--include-prefix"])
}
