//! The state machine of the ZooKeeper source: decides which nodes to read and which keys to write.
//! The main loop performs the IO. Times are arguments. Pure.
//!
//! ```text
//! events ------> round ------+                        +--> puts, at once
//!                            +--> batch --> outcomes -+
//! connection --> comparison -+                        +--> missing --> identity, hold --> deletes
//! ```
//!
//! An event only triggers a read. A key is deleted only after the server has returned "no node" for
//! that exact path. Each step is written before the next batch is read, so an older read never
//! overwrites a newer one.
//!
//! A comparison first determines which nodes exist, at a cost that grows with the number of
//! changes, not of providers. Only then does it read the data of the known ephemeral nodes.
//! Deletions therefore proceed even if no connection lasts for a whole comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::ledger::checkpoint::zookeeper::{Census, Mark};
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState, Row, Value};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::zookeeper::codec::{NodePart, Read, ReadOutcome, Znode};
use etcd_syncer_net::zookeeper::{Watches, path};

use super::deletion_guard::DeletionGuard;
use super::read_queue::ReadQueue;
use super::status::HeldDeletions;
use super::tree_identity::TreeIdentity;

/// The ledger's `version` field of a key stores the kind of the node.
const PERSISTENT: i64 = 1;
const EPHEMERAL: i64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadOrigin {
    Round,
    Comparison,
}

/// How much of the tree has been read in this session. A periodic comparison does not reset it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    Partial,
    /// It is known which nodes exist, but the data of some ephemeral nodes has not been read.
    Existence,
    Complete,
}

#[derive(Debug)]
pub(super) struct Mirror {
    scope: Arc<Scope>,
    watches: Watches,
    /// The reads for one set of events. Later events wait for the next round, so every round
    /// terminates.
    round: ReadQueue,
    comparison: ReadQueue,
    /// Known ephemeral nodes that no child list has contained yet in this comparison. The others
    /// move to `listed`.
    unlisted: BTreeSet<Bytes>,
    listed: Vec<Bytes>,
    /// Under a recursive watch, the nodes whose children have changed since the last retry.
    changed_parents: BTreeSet<Bytes>,
    /// Under a recursive watch, the childless nodes of a comparison. Their lists only set a watch,
    /// so the comparison does not wait for them.
    unwatched_leaves: Vec<Bytes>,
    coverage: Coverage,
    /// The batch in flight. Data sorts before children: see [`Self::apply_outcomes`].
    in_flight: BTreeMap<Read, ReadOrigin>,
    is_copied: bool,
    began_at: i64,
    /// Keys in the ledger whose nodes no longer exist.
    missing: BTreeSet<Bytes>,
    /// Counts of the ledger's keys whose nodes still exist.
    pub(super) live: Census,
    pub(super) unreadable: BTreeSet<Bytes>,
    pub(super) too_large: BTreeSet<Bytes>,
    /// Keys to write to the standby again, even if they match the ledger.
    damaged: BTreeSet<Bytes>,
    pub(super) fixed: u64,
    pub(super) identity: TreeIdentity,
    deletion_guard: DeletionGuard,
}

impl Mirror {
    pub(super) fn new(
        scope: Arc<Scope>,
        hold: Duration,
        mark: &Mark,
        ledger: &PrimaryState,
    ) -> Self {
        let live = census(&scope, ledger, &BTreeSet::new());
        Self {
            scope,
            watches: Watches::default(),
            round: ReadQueue::of([]),
            comparison: ReadQueue::of([]),
            in_flight: BTreeMap::new(),
            is_copied: mark.is_copied,
            began_at: mark.began_at,
            unlisted: BTreeSet::new(),
            listed: Vec::new(),
            changed_parents: BTreeSet::new(),
            unwatched_leaves: Vec::new(),
            coverage: Coverage::Partial,
            missing: BTreeSet::new(),
            live,
            unreadable: BTreeSet::new(),
            too_large: BTreeSet::new(),
            damaged: BTreeSet::new(),
            fixed: 0,
            identity: TreeIdentity::new(mark),
            deletion_guard: DeletionGuard::new(hold, mark.peak.unwrap_or(live), mark.hold),
        }
    }

    pub(super) fn roots(&self) -> &[Bytes] {
        &self.scope.prefixes().include
    }

    /// The prefixes that have no node.
    pub(super) fn absent_roots(&self, ledger: &PrimaryState) -> Vec<Bytes> {
        let is_absent = |root: &&Bytes| !self.is_live(root, ledger);
        self.roots().iter().filter(is_absent).cloned().collect()
    }

    /// Called when a new session has set its watches at `zxid`.
    pub(super) fn connected(&mut self, watches: Watches, zxid: i64, ledger: &PrimaryState) {
        self.watches = watches;
        self.coverage = Coverage::Partial;
        self.round = ReadQueue::of([]);
        self.identity.connected(zxid);
        self.identity.expect_children_in(ledger);
        self.compare(ledger);
    }

    /// Starts a comparison, which rereads every known node. Child lists reveal missing nodes that
    /// were created again.
    pub(super) fn compare(&mut self, ledger: &PrimaryState) {
        let mut recorded = Vec::new();
        self.unlisted = BTreeSet::new();
        self.listed = Vec::new();
        self.unwatched_leaves = Vec::new();
        for (key, meta) in ledger.keys() {
            if !self.scope.contains(key) || self.missing.contains(key) {
                continue;
            }
            match meta.version {
                EPHEMERAL => self.unlisted.extend([Bytes::copy_from_slice(key)]),
                _ => recorded.push(Bytes::copy_from_slice(key)),
            }
        }
        let skipped = self.unreadable.iter().chain(&self.too_large).cloned();
        let roots = self.absent_roots(ledger).into_iter();
        self.comparison = ReadQueue::of(roots.chain(recorded).chain(skipped));
    }

    /// Rereads the nodes for which no event may arrive: an ACL change produces no event, a missing
    /// node has no one-shot watch, and a recursive watch omits a new node that is unreadable.
    pub(super) fn retry(&mut self, ledger: &PrimaryState) {
        for parent in std::mem::take(&mut self.changed_parents) {
            self.round.push(Read::children(parent));
        }
        if std::mem::take(&mut self.identity.lost_anchor) {
            self.compare(ledger);
        } else if self.comparison.is_empty() {
            let unreadable = self.unreadable.iter().cloned();
            self.comparison = ReadQueue::of(unreadable.chain(self.absent_roots(ledger)));
            for leaf in std::mem::take(&mut self.unwatched_leaves) {
                self.comparison.push(Read::children(leaf));
            }
        }
    }

    pub(super) fn is_round_over(&self) -> bool {
        self.round.is_empty()
    }

    pub(super) fn begin_round(&mut self, events: Vec<Read>) {
        for read in events.into_iter().rev() {
            if !self.scope.contains(&read.path) {
                continue;
            }
            // A list is expensive, and each readable child has its own event.
            if read.part == NodePart::Children && self.watches == Watches::Recursive {
                self.changed_parents.insert(read.path);
            } else {
                self.round.push(read);
            }
        }
    }

    pub(super) fn reads_left(&self) -> usize {
        self.round.len() + self.comparison.len() + self.unlisted.len() + self.listed.len()
    }

    /// The number of pending reads that may reveal a change. Excludes a periodic comparison, which
    /// is not expected to find any.
    pub(super) fn backlog(&self) -> usize {
        if self.is_compared() { self.round.len() } else { self.reads_left() }
    }

    pub(super) fn rewrite(&mut self, keys: Vec<Bytes>) {
        for key in keys {
            self.comparison.push(Read::data(key.clone()));
            self.damaged.insert(key);
        }
    }

    /// True if it is known which nodes existed at the start of the last round.
    pub(super) fn is_settled(&self) -> bool {
        self.coverage != Coverage::Partial && self.is_round_over()
    }

    pub(super) fn is_compared(&self) -> bool {
        self.coverage == Coverage::Complete
    }

    pub(super) fn missing(&self) -> usize {
        self.missing.len()
    }

    pub(super) fn next_batch(&mut self) -> Vec<Read> {
        let of_comparison = self.comparison.next_batch().into_iter();
        self.in_flight = of_comparison.map(|read| (read, ReadOrigin::Comparison)).collect();
        let of_events = self.round.next_batch().into_iter();
        self.in_flight.extend(of_events.map(|read| (read, ReadOrigin::Round)));
        self.in_flight.keys().cloned().collect()
    }

    /// Processes the outcomes of the last batch, and returns the puts. Child lists are read and
    /// processed last, so a node that is recreated right after it was found missing is discovered
    /// again.
    pub(super) fn apply_outcomes(
        &mut self,
        outcomes: Vec<ReadOutcome>,
        ledger: &PrimaryState,
    ) -> BTreeMap<Bytes, Row> {
        self.round.adapt(&outcomes);
        self.comparison.adapt(&outcomes);
        let mut puts = BTreeMap::new();
        for ((Read { part, path }, origin), outcome) in
            std::mem::take(&mut self.in_flight).into_iter().zip(outcomes)
        {
            match outcome {
                ReadOutcome::Node(node) => puts.extend(self.found(path, node, origin, ledger)),
                ReadOutcome::Children(names) => {
                    for name in names {
                        let child = path::child(&path, &name);
                        if !self.is_live(&child, ledger) && self.scope.contains(&child) {
                            self.queue(origin).push(Read::data(child));
                        } else {
                            self.listed.extend(self.unlisted.take(&child));
                        }
                    }
                }
                // The deletion of the node produces its own event.
                ReadOutcome::Missing if part == NodePart::Children => {}
                ReadOutcome::Missing => {
                    self.observe(&path, None);
                    if let Some(recorded) = ledger.key(&path)
                        && self.missing.insert(path.clone())
                    {
                        count(&mut self.live, &path, recorded, -1);
                        self.fixed += u64::from(origin == ReadOrigin::Comparison);
                    }
                }
                ReadOutcome::Denied => {
                    self.unmark_missing(&path, ledger);
                    // No child list will show whether these missing descendants exist again.
                    let below = self
                        .missing
                        .range::<Bytes, _>(&path..)
                        .take_while(|missing| missing.starts_with(&path));
                    if self.coverage == Coverage::Partial {
                        self.unlisted.extend(below.cloned());
                    }
                    self.unreadable.insert(path);
                }
            }
        }
        if self.round.is_empty() && self.comparison.is_empty() {
            self.next_stage();
        }
        puts
    }

    fn next_stage(&mut self) {
        if self.unlisted.is_empty() {
            self.coverage = if self.is_compared() || self.listed.is_empty() {
                Coverage::Complete
            } else {
                Coverage::Existence
            };
            self.comparison = ReadQueue::of(std::mem::take(&mut self.listed));
        } else {
            self.comparison = ReadQueue::of(std::mem::take(&mut self.unlisted));
        }
    }

    fn found(
        &mut self,
        path: Bytes,
        node: Znode,
        origin: ReadOrigin,
        ledger: &PrimaryState,
    ) -> Option<(Bytes, Row)> {
        self.observe(&path, Some(&node));
        self.unmark_missing(&path, ledger);
        // The list also sets the watch for new children.
        let can_wait = self.watches == Watches::Recursive
            && origin == ReadOrigin::Comparison
            && !node.has_children;
        match (node.is_ephemeral, can_wait) {
            (true, _) => {}
            (false, true) => self.unwatched_leaves.push(path.clone()),
            (false, false) => self.queue(origin).push(Read::children(path.clone())),
        }
        let meta = KeyMeta {
            created: Revision(node.czxid),
            modified: Revision(node.mzxid),
            version: if node.is_ephemeral { EPHEMERAL } else { PERSISTENT },
            lease: LeaseId(0),
            digest: ledger.digest_key().digest(&node.data),
        };
        let recorded = ledger.key(&path);
        if let Some(recorded) = recorded {
            self.identity.compare_with_recorded(&path, &node, recorded);
        }
        let is_intact = !self.damaged.remove(&path);
        match recorded {
            Some(recorded) if is_intact && *recorded == meta => return None,
            Some(recorded) => count(&mut self.live, &path, recorded, -1),
            None => {}
        }
        count(&mut self.live, &path, &meta, 1);
        self.fixed += u64::from(self.is_copied && origin == ReadOrigin::Comparison);
        // Skip an unchanged value, so that a provider that registers again causes no event for its
        // consumers.
        let is_same = is_intact && recorded.is_some_and(|recorded| recorded.digest == meta.digest);
        let value = (!is_same).then_some(Value::Given(node.data));
        Some((path, Row { meta, value }))
    }

    fn observe(&mut self, path: &Bytes, node: Option<&Znode>) {
        self.unreadable.remove(path);
        self.too_large.remove(path);
        self.identity.observe(&self.scope.prefixes().include, path, node);
    }

    fn unmark_missing(&mut self, path: &Bytes, ledger: &PrimaryState) {
        if self.missing.remove(path)
            && let Some(recorded) = ledger.key(path)
        {
            count(&mut self.live, path, recorded, 1);
        }
    }

    fn is_live(&self, path: &Bytes, ledger: &PrimaryState) -> bool {
        ledger.key(path).is_some() && !self.missing.contains(path)
    }

    fn queue(&mut self, origin: ReadOrigin) -> &mut ReadQueue {
        match origin {
            ReadOrigin::Round => &mut self.round,
            ReadOrigin::Comparison => &mut self.comparison,
        }
    }

    /// The keys that may be deleted `now`.
    pub(super) fn deletions(&mut self, zxid: i64, now: Duration) -> BTreeSet<Bytes> {
        if !self.is_settled() {
            return BTreeSet::new();
        }
        // A first start with a wrong address or login must not count as the first copy, which alone
        // may adopt existing keys.
        self.is_copied |= self.live.nodes > 0 && self.unreadable.is_empty();
        self.identity.finish_scan(zxid, !self.missing.is_empty());
        // Keys that came with a move have no anchors, so an empty tree may be another ensemble's.
        let is_unidentified = !self.is_copied && self.live.nodes == 0;
        if is_unidentified
            || self.identity.mismatch().is_some()
            || !self.deletion_guard.allows(self.live, now)
        {
            return BTreeSet::new();
        }
        std::mem::take(&mut self.missing)
    }

    /// Accepts the tree in its current state, at an operator's request.
    pub(super) fn allow_deletions(&mut self, ledger: &PrimaryState) {
        self.deletion_guard.reset(self.live);
        self.is_copied |= self.live.nodes == 0 && !self.missing.is_empty();
        if self.identity.mismatch().is_some() {
            self.identity = TreeIdentity::new(&Mark::default());
            // The comparison finds the new anchors.
            self.compare(ledger);
        }
    }

    /// Called after each step is written, with the keys that were too large to write.
    pub(super) fn record_oversized(&mut self, paths: Vec<Bytes>, ledger: &PrimaryState) {
        if !paths.is_empty() {
            self.too_large.extend(paths);
            self.live = census(&self.scope, ledger, &self.missing);
        }
    }

    pub(super) fn held_deletions(&self, now: Duration) -> Option<HeldDeletions> {
        let keys = self.missing.len();
        if let Some(mismatch) = self.identity.mismatch() {
            return Some(HeldDeletions {
                keys,
                reason: mismatch.to_string(),
                id: mismatch.into(),
                seconds_left: None,
            });
        }
        let before = self.deletion_guard.hold?.before?;
        let live = self.live;
        Some(HeldDeletions {
            keys,
            id: "deletions-held",
            reason: format!(
                "too many nodes disappeared within a minute: ZooKeeper has {} of {} nodes, {} of \
                 {} ephemeral nodes and {} of {} providers",
                live.nodes,
                before.nodes,
                live.ephemeral,
                before.ephemeral,
                live.providers,
                before.providers
            ),
            seconds_left: Some(self.deletion_guard.deadline()?.saturating_sub(now).as_secs()),
        })
    }

    /// The state to store in the checkpoint, from which the next instance resumes.
    pub(super) fn mark(&self) -> Mark {
        Mark {
            zxid: self.identity.zxid,
            anchors: self.identity.anchors.clone(),
            is_rewound: self.identity.is_rewound,
            is_copied: self.is_copied,
            hold: self.deletion_guard.hold,
            peak: Some(self.deletion_guard.peak()),
            began_at: self.began_at,
        }
    }
}

fn count(census: &mut Census, path: &[u8], meta: &KeyMeta, change: i64) {
    // Count providers separately: Dubbo's consumers are ephemeral too, and may outnumber them.
    if path.rsplit(|byte| *byte == b'/').nth(1) == Some(b"providers") {
        census.providers = census.providers.saturating_add_signed(change);
    }
    census.nodes = census.nodes.saturating_add_signed(change);
    if meta.version == EPHEMERAL {
        census.ephemeral = census.ephemeral.saturating_add_signed(change);
    }
}

fn census(scope: &Scope, ledger: &PrimaryState, missing: &BTreeSet<Bytes>) -> Census {
    let mut census = Census::default();
    for (key, meta) in
        ledger.keys().filter(|(key, _)| scope.contains(key) && !missing.contains(*key))
    {
        count(&mut census, key, meta, 1);
    }
    census
}
