//! The peer port validates nothing, so ordered writes must never propose a request that the client
//! API would reject. Random chains, many of them invalid, go to two standbys with low limits: one
//! through the client API only, the other with ordered writes. The results must be equal.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_harness::{Version, on};
use etcd_syncer_model::pipeline::plan::{Nested, Write};
use etcd_syncer_model::pipeline::resolve::Value;
use etcd_syncer_replica::standby::{Failure, Link};
use etcd_syncer_replica::{StreamWriter, WriteError};
use fastrand::Rng;

use super::standby_suite::{Contents, Real, Subject, checkpoint_key, claimed, put_value};

const REQUEST_BYTES_MAX: usize = 2_048;
const TXN_OPS_MAX: usize = 12;
const CHAINS: u64 = 150;

fn key(rng: &mut Rng) -> Bytes {
    match rng.u8(..80) {
        0 => Bytes::new(),
        _ => vec![rng.u8(b'a'..=b'z')].into(),
    }
}

fn put(key: impl Into<Bytes>, bytes: usize) -> Nested<Write> {
    Nested::Op(put_value(key, Value::Given(vec![b'v'; bytes].into())))
}

fn distinct_puts(count: usize) -> Vec<Nested<Write>> {
    (0..count).map(|number| put(format!("k{number}"), 0)).collect()
}

/// Uses few keys, so that puts and deletes often overlap.
fn operation(rng: &mut Rng, depth: usize) -> Nested<Write> {
    let delete = |range| Nested::Op(Write::Delete(range));
    match rng.u8(..20) {
        0 => delete(KeyRange::single(&key(rng))),
        1 => {
            let start = key(rng);
            let end = key(rng);
            delete(KeyRange::between(start.clone(), end).unwrap_or(KeyRange::from(start)))
        }
        2 if rng.u8(..4) == 0 => Nested::Op(put_value(key(rng), Value::Kept)),
        3 | 4 if depth < 2 => Nested::Txn(operations(rng, depth + 1)),
        _ => put(key(rng), rng.usize(..20)),
    }
}

fn operations(rng: &mut Rng, depth: usize) -> Vec<Nested<Write>> {
    (0..rng.usize(..4)).map(|_| operation(rng, depth)).collect()
}

/// Some of the transactions are just below or just above a limit.
fn writes(rng: &mut Rng) -> Vec<Nested<Write>> {
    match rng.u8(..24) {
        0 => vec![put("large", REQUEST_BYTES_MAX - rng.usize(..300))],
        1 => distinct_puts(TXN_OPS_MAX - rng.usize(..2)),
        2 => vec![Nested::Txn(distinct_puts(TXN_OPS_MAX - rng.usize(1..3)))],
        _ => operations(rng, 0),
    }
}

/// Starts with valid requests close to both limits, so that the later requests may be proposed.
fn chain(seed: u64) -> Vec<Link> {
    let rng = &mut Rng::with_seed(seed);
    let first = [vec![put("large", REQUEST_BYTES_MAX - 300)], distinct_puts(TXN_OPS_MAX - 1)];
    let all = first.into_iter().chain((0..24).map(|_| writes(rng)));
    let link = |(number, writes)| Link { checkpoint: format!("{seed}-{number}").into(), writes };
    all.enumerate().map(link).collect()
}

/// Writes the chain. Returns why it stopped, and the standby's contents afterwards.
async fn outcome(subject: &Real, mut chain: Vec<Link>) -> Result<(String, Contents)> {
    let (standby, guard) = claimed(subject).await?;
    let mut writer = StreamWriter::new(standby, checkpoint_key(), guard, Default::default());
    let end = loop {
        let Some((first, later)) = chain.split_first() else {
            break "complete".to_owned();
        };
        // A refusal after some links is reported for the rest of the chain.
        match writer.write_chain(first.clone(), later.to_vec()).await {
            Ok((_, count)) => drop(chain.drain(..count)),
            Err(WriteError::Refused(Failure::TooLarge(_) | Failure::TooManyOps(_))) => {
                break "over a limit".to_owned();
            }
            Err(WriteError::Refused(why @ (Failure::Refused(_) | Failure::Diverged(_)))) => {
                break why.reason().to_owned();
            }
            Err(other) => return Err(other.into()),
        }
    };
    Ok((end, subject.contents().await?))
}

async fn compare(version: Version) -> Result<()> {
    let limits = [
        format!("--max-request-bytes={REQUEST_BYTES_MAX}"),
        format!("--max-txn-ops={TXN_OPS_MAX}"),
    ];
    let limits = limits.each_ref().map(String::as_str);
    let (plain, ordered) =
        tokio::try_join!(Real::start(version, &limits), Real::start(version, &limits))?;
    let (ordered, mut ends) = (ordered.ordered(), BTreeMap::<_, usize>::new());
    for seed in 0..CHAINS {
        let (expected, found) =
            tokio::try_join!(outcome(&plain, chain(seed)), outcome(&ordered, chain(seed)))?;
        ensure!(found == expected, "seed {seed}: {found:?}, not {expected:?}");
        *ends.entry(found.0).or_default() += 1;
    }
    for kind in ["over a limit", "duplicate key", "key is not provided"] {
        ensure!(ends.keys().any(|end| end.contains(kind)), "{kind}: {ends:?}");
    }
    let status = ordered.peer_port.context("no peer port")?.status();
    ensure!(status.proposed > CHAINS, "{status:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_requests_that_the_client_api_accepts_are_proposed() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], compare).await
}
