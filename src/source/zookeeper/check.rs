//! Compares a ZooKeeper tree with its keys in the standby while both change, for the `check`
//! command. IO.
//!
//! ZooKeeper cannot be read at an earlier zxid, so a change in flight looks like a difference. A
//! path is reported only if it still differs on every reread within a few seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::zookeeper::codec::{Read, ReadOutcome};
use etcd_syncer_net::zookeeper::{Disconnect, Ensemble, ZooKeeperSession, path};
use etcd_syncer_replica::standby::shared::{Copies, Detail, KeyAndCopy, Ownership};
use tokio::time::Instant;

use super::read_queue::ReadQueue;

const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// A node that has no key.
    Missing,
    /// A key of the stream that has no node.
    Extra,
    Value,
    Unreadable,
    /// Another writer's key occupies the node's path.
    Shadowed,
    /// A key without a node that has a lease or belongs to another stream.
    Foreign,
    /// A key without a node that nothing will ever delete.
    Leftover,
}

impl Finding {
    pub fn is_difference(self) -> bool {
        matches!(self, Self::Missing | Self::Extra | Self::Value)
    }

    fn of(node: Option<&ReadOutcome>, pair: &KeyAndCopy, is_preview: bool) -> Option<Self> {
        if is_preview && let (Some(ReadOutcome::Node(node)), Some(key)) = (node, &pair.public) {
            return (key.value != node.data || key.lease != LeaseId(0)).then_some(Self::Shadowed);
        }
        match (node, &pair.copy, pair.ownership()) {
            (Some(ReadOutcome::Denied), ..) => Some(Self::Unreadable),
            (Some(ReadOutcome::Node(node)), Some(copy), _) if node.data != copy.value => {
                Some(Self::Value)
            }
            (Some(_), _, Ownership::Owned) | (None, _, Ownership::Absent) => None,
            (Some(_), _, Ownership::Shadowed) => Some(Self::Shadowed),
            (Some(_), ..) => Some(Self::Missing),
            (None, Some(_), _) => Some(Self::Extra),
            (None, None, _) => Some(Self::Foreign),
        }
    }
}

#[derive(Debug, Default)]
pub struct Comparison {
    pub nodes: usize,
    pub zxid: i64,
    pub findings: BTreeMap<Bytes, Finding>,
}

/// Compares the whole scope, and rereads each difference for up to `recheck_for`. Without a stream
/// this is a preview: the keys that a first copy would adopt count as equal.
pub async fn compare(
    ensemble: &Ensemble,
    standby: &Cluster,
    stream: Option<&str>,
    scope: &Scope,
    recheck_for: Duration,
) -> Result<Comparison, Fatal> {
    let roots = &scope.prefixes().include;
    let copies = Copies::of(stream.unwrap_or_default());
    let is_preview = stream.is_none();
    let mut session =
        ensemble.connect(roots, 0).await.map_err(|reason| Fatal::new(Cause::CannotTell, reason))?;
    let mut tree = read(&mut session, roots, Some(scope)).await?;
    let nodes = tree.len();
    let mut findings = BTreeMap::new();
    let landmarks = Landmarks::of(tree.keys().map(AsRef::as_ref));
    let scan =
        copies.scan(standby, scope.standby_ranges(), &landmarks, Detail::Values, |key, pair| {
            let finding = Finding::of(tree.remove(&key).as_ref(), &pair, is_preview);
            findings.extend(finding.map(|finding| (key, finding)));
        });
    scan.await?;
    findings.extend(tree.into_keys().map(|path| (path, Finding::Missing)));
    let began = Instant::now();
    loop {
        let suspects = paths_with(&findings, Finding::is_difference);
        if suspects.is_empty() || began.elapsed() > recheck_for {
            break;
        }
        session.sync().await?;
        let tree = read(&mut session, &suspects, None).await?;
        let mut pairs = copies.pairs(standby, &suspects, Detail::Values).await?;
        for path in suspects {
            let pair = pairs.remove(&path).unwrap_or_default();
            match Finding::of(tree.get(&path), &pair, is_preview) {
                Some(finding) => findings.insert(path, finding),
                None => findings.remove(&path),
            };
        }
        tokio::time::sleep(PAUSE).await;
    }
    let foreign = paths_with(&findings, |finding| finding == Finding::Foreign);
    let unclaimed = copies.unclaimed(standby, &foreign).await?;
    findings.extend(unclaimed.into_iter().map(|key| (key, Finding::Leftover)));
    Ok(Comparison { nodes, zxid: session.zxid, findings })
}

fn paths_with(findings: &BTreeMap<Bytes, Finding>, is_wanted: fn(Finding) -> bool) -> Vec<Bytes> {
    let wanted = findings.iter().filter(|(_, finding)| is_wanted(**finding));
    wanted.map(|(key, _)| key.clone()).collect()
}

/// Reads the nodes at these paths and, if `below` is set, their descendants in that scope.
async fn read(
    session: &mut ZooKeeperSession,
    paths: &[Bytes],
    below: Option<&Scope>,
) -> Result<BTreeMap<Bytes, ReadOutcome>, Disconnect> {
    let mut walk = ReadQueue::of(paths.to_vec());
    let mut tree = BTreeMap::new();
    while !walk.is_empty() {
        let reads = walk.next_batch();
        let outcomes = session.read(&reads).await?;
        session.take_events();
        walk.adapt(&outcomes);
        for (Read { path, .. }, outcome) in reads.into_iter().zip(outcomes) {
            match &outcome {
                ReadOutcome::Children(names) => {
                    let children = names.iter().map(|name| path::child(&path, name));
                    let wanted =
                        children.filter(|child| below.is_some_and(|scope| scope.contains(child)));
                    wanted.for_each(|child| walk.push(Read::data(child)));
                    continue;
                }
                ReadOutcome::Missing => continue,
                ReadOutcome::Node(node) if node.has_children && below.is_some() => {
                    walk.push(Read::children(path.clone()));
                }
                ReadOutcome::Node(_) | ReadOutcome::Denied => {}
            }
            tree.insert(path, outcome);
        }
    }
    Ok(tree)
}
