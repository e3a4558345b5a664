//! Tests `etcd-syncer dump wal`, and that etcd can start from a WAL that etcd-syncer wrote.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::version::Version as EtcdVersion;
use etcd_syncer_base::etcd::wal::{self, HardState, SegmentName, Snapshot, Wal, WalWriter};
use etcd_syncer_harness::{Capture as _, Cluster, CommandOutput, Version, binary, on};
use serde_json::Value;

pub(super) async fn dump(args: &[&str], path: &Path) -> Result<CommandOutput> {
    let mut command = tokio::process::Command::new(binary());
    command.arg("dump").args(args).arg(path);
    command.capture().await
}

pub(super) async fn dump_json(args: &[&str], path: &Path) -> Result<Vec<Value>> {
    let printed = dump(args, path).await?.into_stdout()?;
    Ok(printed.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

/// Returns a stopped member whose WAL has each important kind of entry, including values and
/// secrets.
async fn written(version: Version) -> Result<Cluster> {
    let mut cluster = Cluster::builder(version).start().await?;
    let mut client = cluster.client().await?;
    let lease = client.lease_grant(600, None).await?.id();
    client.put("a/key", "top-value", Some(PutOptions::new().with_lease(lease))).await?;
    client.put("b\x01", "other", None).await?;
    let ordered = Compare::value("a/key", CompareOp::Greater, "top");
    let put = TxnOp::put("c", "in txn", None);
    let refused =
        Txn::new().when([Compare::version("c", CompareOp::Greater, 5)]).and_then([put.clone()]);
    client.txn(Txn::new().when([ordered]).and_then([put])).await?;
    client.txn(refused).await?;
    client.delete("b\x01", None).await?;
    client.delete("none", None).await?;
    let user = ["user", "add", "alice", "--new-user-password", "hunter2"];
    cluster.etcdctl(&user).await?;
    cluster.stop(0).await?;
    Ok(cluster)
}

fn of_kind<'a>(lines: &'a [Value], kind: &str) -> Vec<&'a Value> {
    lines.iter().filter(|line| line["kind"] == kind).collect()
}

async fn check(version: Version) -> Result<()> {
    let cluster = written(version).await?;
    let dir = cluster.data_dir(0)?;
    let full_version = cluster.binaries()?.version.clone();
    let with_effects = ["wal", "--json", "--etcd-version", &full_version];
    let lines = dump_json(&with_effects, dir).await?;
    let entries = super::committed_entries(dir)?;
    ensure!(lines.len() == entries.len() + 2);
    ensure!(lines[0]["wal"]["end"] == "clean", "{}", lines[0]);
    ensure!(lines[0]["wal"]["last"] == entries.len(), "{}", lines[0]);
    ensure!(lines.last().context("no totals")?["totals"]["put"]["with_effect"] == 2);

    let puts = of_kind(&lines, "put");
    ensure!(puts[0]["request"]["key"] == "a/key" && puts[1]["request"]["key"] == "b\\x01");
    ensure!(puts[0]["effect"]["revision"] == 2 && puts[0]["effect"]["puts"][0] == "a/key");
    ensure!(puts[0]["request"]["lease"] == of_kind(&lines, "lease_grant")[0]["request"]["lease"]);
    ensure!(puts[0]["request"]["value_bytes"] == 9 && puts[0]["undetermined"].is_null());
    let txns = of_kind(&lines, "txn");
    ensure!(txns[0]["effect"]["puts"][0] == "c", "{}", txns[0]);
    ensure!(txns[1]["effect"].is_null() && txns[1]["no_effect"].is_string(), "{}", txns[1]);
    let deletes = of_kind(&lines, "delete_range");
    ensure!(deletes[0]["effect"]["deletes"][0]["key"] == "b\\x01", "{}", deletes[0]);
    ensure!(deletes[1]["no_effect"].is_string(), "{}", deletes[1]);
    ensure!(of_kind(&lines, "auth_user_add")[0]["request"]["name"] == "alice");
    ensure!(of_kind(&lines, "conf_change")[0]["request"]["change"] == "add_node");

    let plain = dump(&["wal", "--etcd-version", &full_version], dir).await?;
    let plain = plain.stdout;
    ensure!(
        plain.contains("key=\"a/key\"") && plain.contains("end           \"clean\""),
        "{plain}"
    );
    let json = format!("{lines:?}");
    // `JDJh` is the start of a bcrypt hash in Base64, the form in which 3.5 and later log it.
    for secret in ["top-value", "in txn", "hunter2", "JDJh"] {
        ensure!(!plain.contains(secret) && !json.contains(secret), "{secret}");
    }
    let all = dump(&["wal", "--show-values", "--show-secrets", "--from=5"], dir).await?;
    let all = all.stdout;
    let secret = if version == Version::V3_4 { "hunter2" } else { "JDJh" };
    for shown in ["top-value", "in txn", secret] {
        ensure!(all.contains(shown), "{shown} is not in {all}");
    }
    ensure!(!all.contains("| effect="), "effects are shown although the etcd version is unknown");
    captured(cluster, &full_version, &lines).await
}

/// Rewrites the entries as a captured log. Its dump must be the same, and a member that starts from
/// it must have the same data.
async fn captured(mut cluster: Cluster, full_version: &str, expected: &[Value]) -> Result<()> {
    let dir = cluster.data_dir(0)?.to_owned();
    let entries = super::committed_entries(&dir)?;
    let mut writer = WalWriter::new(Wal::open(wal::locate(&dir)?)?.metadata(), 0);
    let start = Snapshot { etcd_version: EtcdVersion::parse(full_version), ..Snapshot::default() };
    let mut bytes = Vec::new();
    writer.head(&start, &mut bytes);
    for entry in &entries {
        writer.entry(entry, &mut bytes);
    }
    let last = entries.last().context("no entry")?;
    let state =
        HardState { term: Term(last.term), commit: RaftIndex(last.index), ..HardState::default() };
    writer.state(state, &mut bytes);
    std::fs::remove_dir_all(dir.join("member"))?;
    std::fs::create_dir_all(dir.join("member/wal"))?;
    let name = format!("member/wal/{}", SegmentName { sequence: 0, index: 0 });
    std::fs::write(dir.join(name), &bytes)?;
    let lines = dump_json(&["wal", "--json"], &dir).await?;
    ensure!(lines[0]["wal"]["etcd_version"] == full_version, "{}", lines[0]);
    ensure!(lines[0]["wal"]["undetermined"] == 0, "{}", lines[0]);
    ensure!(lines[1..] == expected[1..]);

    cluster.restart(0).await?;
    let mut client = cluster.client().await?;
    for (key, value) in [("a/key", "top-value"), ("c", "in txn")] {
        let found = client.get(key, None).await?;
        let found = found.kvs().first().context("no key")?;
        ensure!(found.value_str()? == value, "{found:?}");
    }
    ensure!(client.user_list().await?.users() == ["alice"]);
    ensure!(client.leases().await?.leases().len() == 1);
    Ok(())
}

#[tokio::test]
async fn dump_wal_shows_entries_and_effects_and_hides_secrets() -> Result<()> {
    on(&[Version::V3_6], check).await
}

#[tokio::test]
async fn dump_wal_reports_unusable_input() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for args in [&["wal"][..], &["wal", "--etcd-version", "3.5.33"]] {
        dump(args, directory.path()).await?.assert_error(1, "no-wal")?;
    }
    let output = dump(&["wal", "--etcd-version", "4"], directory.path()).await?;
    output.assert_code(64)?;
    let printed = &output.stderr;
    ensure!(printed.contains("--etcd-version") && printed.contains("3.5.33"), "{printed}");
    Ok(())
}
