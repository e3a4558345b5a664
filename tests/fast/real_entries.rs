//! Replays raft logs recorded from each real etcd version through the pipeline, and compares the
//! result with the keys that the recording member reported.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::plan::{BatchLimits, Put, Write};
use etcd_syncer_model::pipeline::resolve::{
    DigestKey, Position, PrimaryState, ResolverSettings, Rules, Value, Version,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::pipeline::{CommittedEntry, HistoryPolicy, Pipeline, Polled};

/// A key's create revision, mod revision, version and lease.
type Meta = (i64, i64, i64, i64);

#[derive(Debug, Default)]
struct Fixture {
    revision: i64,
    keys: BTreeMap<Bytes, (Meta, Bytes)>,
    entries: Vec<CommittedEntry>,
}

fn bytes(text: &str) -> Result<Bytes> {
    let digits = if text == "-" { "" } else { text };
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16);
    Ok((0..digits.len()).step_by(2).map(byte).collect::<Result<Vec<u8>, _>>()?.into())
}

fn read(path: &Path) -> Result<Fixture> {
    let mut fixture = Fixture::default();
    for line in std::fs::read_to_string(path)?.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| words[at].parse::<i64>().with_context(|| line.to_owned());
        match words[0] {
            "#" => {}
            "revision" => fixture.revision = number(1)?,
            "key" => {
                let meta = (number(2)?, number(3)?, number(4)?, number(5)?);
                fixture.keys.insert(bytes(words[1])?, (meta, bytes(words[6])?));
            }
            "entry" => {
                let entry = Committed {
                    index: RaftIndex(number(1)?.try_into()?),
                    term: Term(number(2)?.try_into()?),
                    kind: number(3)?.try_into()?,
                    data: bytes(words[4])?,
                };
                fixture.entries.push(CommittedEntry { entry, members: None });
            }
            other => anyhow::bail!("{other} in {}", path.display()),
        }
    }
    Ok(fixture)
}

fn pipeline(version: Version) -> Result<Pipeline> {
    let settings = ResolverSettings {
        digest_key: DigestKey::new(&[1; 32]),
        lease_ttl_min: 2,
        rules: Rules::of(version)?,
        voters: 1,
    };
    let limits = BatchLimits { batch_ops_max: 100, batch_bytes_max: 1 << 20, txn_ops_max: 128 };
    let state = PrimaryState::new(settings, Position::START);
    let scope = Arc::new(Scope::all());
    Ok(Pipeline::new(state, scope, limits, HistoryPolicy::Keep))
}

/// Polls the pipeline to its end, providing the values that it requests, and returns the resulting
/// standby contents.
fn replay(pipeline: &mut Pipeline) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut standby: BTreeMap<Bytes, Bytes> = BTreeMap::new();
    loop {
        match pipeline.poll()? {
            Polled::Idle | Polled::Hold(_) => return Ok(standby),
            Polled::Read(keys) => {
                let values: Vec<_> =
                    keys.into_iter().map(|key| (key.clone(), standby.get(&key).cloned())).collect();
                pipeline.provide_values(values);
            }
            Polled::LookUp(write) => panic!("there is no primary to ask about {write:?}"),
            Polled::Batch(batch) => {
                for write in batch.writes() {
                    match write {
                        Write::Put(Put { key, value: Value::Given(value), .. }) => {
                            standby.insert(key, value);
                        }
                        Write::Put(Put { key, value: Value::Kept, .. }) => {
                            ensure!(standby.contains_key(&key), "{key:?} keeps a value it lacks");
                        }
                        Write::Delete(range) => standby.retain(|key, _| !range.contains(key)),
                    }
                }
            }
        }
    }
}

fn check(release: &str) -> Result<()> {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/entries/{release}.txt"));
    let fixture = read(&path)?;
    ensure!(fixture.entries.len() > 25 && fixture.keys.len() == 8, "{fixture:?}");
    let mut pipeline = pipeline(Version::parse(release).context("no version")?)?;
    pipeline.push(fixture.entries);
    let standby = replay(&mut pipeline)?;
    let values: BTreeMap<_, _> =
        fixture.keys.iter().map(|(key, (_, value))| (key.clone(), value.clone())).collect();
    assert_eq!(standby, values);
    let ours: BTreeMap<Bytes, Meta> = pipeline
        .state()
        .keys()
        .map(|(key, meta)| {
            let meta = (meta.created.0, meta.modified.0, meta.version, meta.lease.0);
            (Bytes::copy_from_slice(key), meta)
        })
        .collect();
    let theirs: BTreeMap<_, _> =
        fixture.keys.into_iter().map(|(key, (meta, _))| (key, meta)).collect();
    assert_eq!(ours, theirs);
    assert_eq!(pipeline.state().position().revision.0, fixture.revision);
    Ok(())
}

#[test]
fn recorded_log_of_3_4_yields_etcds_keys() -> Result<()> {
    check("3.4.23")
}

#[test]
fn recorded_log_of_3_5_yields_etcds_keys() -> Result<()> {
    check("3.5.33")
}

#[test]
fn recorded_log_of_3_6_yields_etcds_keys() -> Result<()> {
    check("3.6.14")
}

#[test]
fn recorded_log_of_3_7_yields_etcds_keys() -> Result<()> {
    check("3.7.1")
}
