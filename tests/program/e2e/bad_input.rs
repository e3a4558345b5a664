//! Tests how etcd-syncer handles wrong input and a broken environment: its exit code, its message,
//! and that it waits and then resumes by itself where waiting helps. This file has the shared
//! helpers; each submodule covers one kind of mistake. `fast/bad_input` has the cases that need no
//! cluster.

mod certificates;
mod joining;
mod membership;
mod messages;
mod remedies;
mod snapshot_transfer;
mod standby;
mod startup;
mod status;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::Version::V3_7;
use etcd_syncer_harness::program::{assert_contains_all, last_error, run};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Fatal, PATIENCE, STREAM, Syncer, bound, eventually,
};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use serde_json::Value;

/// The standard library's error for an unknown host. The resolver's own text follows, and varies.
const LOOKUP_FAILED: &str = "failed to lookup address information";

fn one_member() -> ClusterBuilder {
    Cluster::builder(V3_7)
}

async fn wait_streaming(syncer: &mut Syncer) -> Result<()> {
    let streaming = syncer.wait_status("the instance is streaming", PATIENCE, |status| {
        status["phase"] == "streaming" && status["raft"]["durable"].as_u64() > Some(0)
    });
    streaming.await.map(drop)
}

async fn learner_id(primary: &Cluster) -> Result<u64> {
    let members = primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    Ok(learner.context("the primary has no learner")?.id())
}

/// Removes a detail that varies between runs: the text after `from`, up to `to` or the end.
fn without_detail(text: &str, from: &str, to: &str) -> String {
    let Some((before, rest)) = text.split_once(from) else {
        return text.to_owned();
    };
    let after = rest.find(to).map_or("", |at| &rest[at..]);
    format!("{before}{from}..{after}")
}

/// Asserts that the instance exits with `code` and the error `id`, which must contain `facts`.
/// Returns the error.
async fn assert_exits(syncer: &mut Syncer, code: i32, id: &str, facts: &[&str]) -> Result<String> {
    syncer.wait_failure(code, id).await?;
    let error = last_error(&syncer.log()?);
    assert_contains_all(&error, facts)?;
    Ok(error)
}

/// Like `assert_exits`, for a cause that ends replication and is logged instead of printed as an
/// error. Returns the reason.
async fn assert_exits_on_event(
    syncer: &mut Syncer,
    code: i32,
    id: &str,
    facts: &[&str],
) -> Result<String> {
    assert_exit_code(syncer, code).await?;
    let log = syncer.log()?;
    let event = syncer.events(id)?.pop().with_context(|| format!("no {id}:\n{log}"))?;
    let (_, reason) = event.split_once(" reason=").context("the event has no reason")?;
    assert_contains_all(reason, facts)?;
    Ok(reason.to_owned())
}

/// Asserts that the instance waits in `phase` for the reason `id`, which must contain `facts`, and
/// that it is healthy but not ready. Returns the reason.
async fn assert_waits(
    syncer: &mut Syncer,
    phase: &str,
    id: &str,
    facts: &[&str],
) -> Result<String> {
    let what = format!("the instance reports {id} with {facts:?}");
    let status = syncer.wait_status(&what, PATIENCE, |status| {
        let reason = status["waiting_for"].as_str().unwrap_or_default();
        let has_facts = facts.iter().all(|fact| reason.contains(fact));
        status["phase"] == phase && status["waiting_for_id"] == id && has_facts
    });
    let reason = reason_at(&status.await?, "/waiting_for")?;
    assert_not_ready(syncer, "/waiting_for").await?;
    Ok(reason)
}

fn reason_at(status: &Value, pointer: &str) -> Result<String> {
    let reason = status.pointer(pointer).and_then(Value::as_str);
    Ok(reason.with_context(|| format!("no {pointer} in {status}"))?.to_owned())
}

/// Asserts that the instance is healthy, and that `/readyz` fails with the reason that is at
/// `pointer` in the status.
async fn assert_not_ready(syncer: &Syncer, pointer: &str) -> Result<()> {
    ensure!(syncer.get("/healthz").await?.status == 200, "not healthy");
    // The instance retries, so the reason's details may change between the two requests.
    eventually("/readyz reports the reason", PATIENCE, async || {
        let ready = syncer.get("/readyz").await?;
        if ready.status != 503 {
            return Err(Fatal::because(&anyhow::anyhow!("/readyz: {ready:?}")));
        }
        // Once a poll has seen a full standby's alarm, /readyz quotes that instead of the write.
        let rejection = "etcdserver: mvcc: database space exceeded";
        let reason = reason_at(&syncer.status().await?, pointer)?;
        assert_contains_all(
            &ready.body.replace("alarm NOSPACE", rejection),
            &[&reason.replace("alarm NOSPACE", rejection)],
        )
    })
    .await
}

/// Asserts that the instance halts for the reason `id`, which must contain `facts`, and exits with
/// `code` on SIGTERM. Returns the reason.
async fn assert_halts(syncer: &mut Syncer, code: i32, id: &str, facts: &[&str]) -> Result<String> {
    let is_halted = |status: &Value| status["phase"] == "halted";
    let status = syncer.wait_status("the instance halts", PATIENCE, is_halted).await?;
    let halted = &status["halted"];
    ensure!(halted["exit_code"] == code && halted["id"] == id, "{status}");
    let reason = reason_at(&status, "/halted/reason")?;
    assert_contains_all(&reason, facts)?;
    assert_not_ready(syncer, "/halted/reason").await?;
    syncer.terminate()?;
    assert_exit_code(syncer, code).await?;
    Ok(reason)
}

/// Sends SIGTERM and asserts that the instance shuts down cleanly.
async fn assert_stops(syncer: &mut Syncer) -> Result<()> {
    syncer.terminate()?;
    syncer.wait_exit(bound(Duration::from_secs(5))).await?;
    assert_exit_code(syncer, 0).await
}

async fn assert_exit_code(syncer: &mut Syncer, expected: i32) -> Result<()> {
    let code = syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(expected), "exit code {code:?}:\n{}", syncer.log()?);
    Ok(())
}

async fn wait_ready(syncer: &Syncer) -> Result<()> {
    eventually("the instance is ready", PATIENCE, async || {
        let ready = syncer.get("/readyz").await?;
        ensure!(ready.status == 200, "{ready:?}");
        Ok(())
    })
    .await
}

/// Puts `key` into the primary and returns the raft index of that entry.
async fn put_alone(primary: &Cluster, key: &str, value: Vec<u8>) -> Result<u64> {
    primary.client().await?.put(key, value, None).await?;
    Ok(primary.status(0).await?.raft_index())
}

async fn stored_checkpoint(client: &mut Client) -> Result<Checkpoint> {
    let key = reserved::checkpoint_key(STREAM);
    let stored = client.get(key.as_ref(), None).await?;
    let kv = stored.kvs().first().context("no checkpoint")?;
    Ok(Checkpoint::decode(kv.value())?)
}

async fn store_checkpoint(client: &mut Client, value: impl Into<Vec<u8>>) -> Result<()> {
    let key = reserved::checkpoint_key(STREAM);
    client.put(key.as_ref(), value, None).await?;
    Ok(())
}
