//! Checks that the servers still have the tree that was replicated. The mirror deletes no keys
//! while that is in doubt. Pure.
//!
//! ZooKeeper has no cluster id. Instead, each prefix has an anchor: the zxid and the time at which
//! its node was created. `/` has neither, so one of its children serves as a substitute.
//!
//! One matching anchor identifies the ensemble for a whole session. The other anchors may then be
//! deleted and created, as happens with container nodes.
//!
//! A restored ensemble has the same anchors, and its election raises its zxid. It shows in a node
//! whose data, or whose list of children, is older than what was replicated.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_model::ledger::checkpoint::zookeeper::{Anchor, Mark};
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_net::zookeeper::codec::Znode;
use etcd_syncer_net::zookeeper::path;

/// Why the tree may not be the replicated one, so that a missing node proves nothing. Converts
/// into the identifier of its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub(super) enum TreeMismatch {
    #[error(
        "ZooKeeper has no node {}: the ensemble was emptied, or --zookeeper-servers points to \
         another ensemble",
        String::from_utf8_lossy(.0)
    )]
    #[strum(serialize = "zookeeper-tree-emptied")]
    Emptied(Bytes),
    #[error(
        "{} is not the node that was replicated: it was recreated, or --zookeeper-servers points \
         to another ensemble",
        String::from_utf8_lossy(.0)
    )]
    #[strum(serialize = "zookeeper-tree-recreated")]
    Replaced(Bytes),
    #[error("ZooKeeper went back to an earlier zxid, as after a restore from a backup")]
    #[strum(serialize = "zookeeper-tree-rewound")]
    Rewound,
    #[error("ZooKeeper had an emptied, replaced or restored tree before the move")]
    #[strum(serialize = "zookeeper-tree-differed-before-move")]
    BeforeMove,
}

#[derive(Debug, Default)]
pub(super) struct TreeIdentity {
    pub(super) anchors: Vec<Anchor>,
    /// The highest zxid seen from the ensemble that has these anchors.
    pub(super) zxid: i64,
    /// The ensemble went back to an earlier zxid. Persisted, because a restored ensemble soon
    /// passes the old zxid again.
    pub(super) is_rewound: bool,
    /// A mismatch that was found with anchors which a move has lost. Only the return of the missing
    /// nodes can refute it.
    pub(super) inherited: Option<TreeMismatch>,
    /// This session started below `zxid`, or has found a node that lacks a replicated change.
    is_behind: bool,
    /// For each parent that this session has yet to read, the czxid of its newest replicated child.
    newest_children: BTreeMap<Bytes, i64>,
    /// This session is known to be connected to the replicated ensemble.
    is_verified: bool,
    /// An anchor was lost, and a comparison must find a replacement.
    pub(super) lost_anchor: bool,
    mismatches: BTreeMap<Bytes, TreeMismatch>,
    /// By prefix: nodes that may become anchors once this session is verified.
    candidates: BTreeMap<Bytes, Anchor>,
}

impl TreeIdentity {
    pub(super) fn new(mark: &Mark) -> Self {
        Self {
            anchors: mark.anchors.clone(),
            zxid: mark.zxid,
            is_rewound: mark.is_rewound,
            is_verified: mark.anchors.is_empty(),
            ..Self::default()
        }
    }

    pub(super) fn connected(&mut self, zxid: i64) {
        self.is_behind = zxid < self.zxid;
        self.is_verified = self.anchors.is_empty();
        self.candidates.clear();
    }

    /// Called when a session starts.
    pub(super) fn expect_children_in(&mut self, ledger: &PrimaryState) {
        self.newest_children.clear();
        for (key, meta) in ledger.keys() {
            if let Some(parent) = path::parent(key) {
                let newest = self.newest_children.entry(Bytes::copy_from_slice(parent));
                let newest = newest.or_default();
                *newest = meta.created.0.max(*newest);
            }
        }
    }

    /// Within one history, the zxids of a node never decrease.
    pub(super) fn compare_with_recorded(&mut self, path: &Bytes, node: &Znode, recorded: &KeyMeta) {
        let newest_child = self.newest_children.remove(path);
        let is_older = node.mzxid < recorded.modified.0 || Some(node.pzxid) < newest_child;
        self.is_behind |= is_older && node.czxid == recorded.created.0;
    }

    /// Records the result of a read. `node` is `None` if the node is missing.
    pub(super) fn observe(&mut self, roots: &[Bytes], path: &Bytes, node: Option<&Znode>) {
        let found =
            node.map(|node| Anchor { path: path.clone(), czxid: node.czxid, ctime: node.ctime });
        match self.anchors.iter().find(|anchor| anchor.path == path) {
            Some(anchor) if found.as_ref() == Some(anchor) => {
                self.mismatches.remove(path);
                return self.verify();
            }
            Some(_) if self.is_verified => {
                self.anchors.retain(|anchor| anchor.path != path);
                self.lost_anchor |= !roots.contains(path);
            }
            Some(_) => {
                let mismatch = match found {
                    Some(_) => TreeMismatch::Replaced(path.clone()),
                    None => TreeMismatch::Emptied(path.clone()),
                };
                self.mismatches.insert(path.clone(), mismatch);
            }
            None => {}
        }
        self.candidates.retain(|_, anchor| anchor.path != path);
        let is_top = || !path.iter().skip(1).any(|byte| *byte == b'/');
        let root = roots.iter().find(|root| *root == path || (*root == "/" && is_top()));
        let is_lasting = node.is_some_and(|node| node.czxid != 0 && !node.is_ephemeral);
        if let Some((root, found)) = root.zip(found).filter(|_| is_lasting) {
            self.candidates.entry(root.clone()).or_insert(found);
        }
        if self.is_verified {
            self.verify();
        }
    }

    /// Accepts this session's ensemble, and replaces the anchors that no longer exist there.
    fn verify(&mut self) {
        self.is_verified = true;
        for path in std::mem::take(&mut self.mismatches).into_keys() {
            self.anchors.retain(|anchor| anchor.path != path);
            self.lost_anchor = true;
        }
        for (root, candidate) in std::mem::take(&mut self.candidates) {
            let mut anchors = self.anchors.iter();
            if !anchors.any(|anchor| path::is_within(&root, &anchor.path)) {
                self.anchors.push(candidate);
            }
        }
    }

    /// Called when it is known which nodes exist in this session, which has reached `zxid`.
    pub(super) fn finish_scan(&mut self, zxid: i64, has_missing_nodes: bool) {
        if self.mismatches.is_empty() {
            self.is_rewound = (self.is_rewound || self.is_behind) && has_missing_nodes;
            self.inherited.take_if(|_| !has_missing_nodes);
            self.is_behind = false;
            self.zxid = zxid;
            self.verify();
        }
    }

    pub(super) fn mismatch(&self) -> Option<TreeMismatch> {
        let first = self.mismatches.values().next().or(self.inherited.as_ref()).cloned();
        first.or(self.is_rewound.then_some(TreeMismatch::Rewound))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one session that finds each prefix with the given czxid, or missing.
    fn session(
        identity: &mut TreeIdentity,
        reads: &[(&'static str, Option<i64>)],
    ) -> Option<TreeMismatch> {
        identity.connected(9);
        for (path, czxid) in reads {
            let node = czxid.map(|czxid| Znode { czxid, ..Znode::default() });
            identity.observe(&["/a".into(), "/b".into()], &(*path).into(), node.as_ref());
        }
        identity.finish_scan(9, false);
        identity.mismatch()
    }

    #[test]
    fn a_prefix_may_be_recreated_within_a_session() {
        let identity = &mut TreeIdentity::new(&Mark::default());
        let recreated = [("/a", Some(1)), ("/a", None), ("/a", Some(2))];
        assert_eq!(session(identity, &recreated), None);
        assert_eq!(session(identity, &[("/a", Some(2))]), None);
        let replaced = Some(TreeMismatch::Replaced("/a".into()));
        assert_eq!(session(identity, &[("/a", Some(1))]), replaced);
    }

    #[test]
    fn one_matching_anchor_identifies_the_ensemble() {
        let identity = &mut TreeIdentity::new(&Mark::default());
        for reads in [
            [("/a", Some(1)), ("/b", Some(2))],
            [("/b", Some(3)), ("/a", Some(1))],
            [("/a", None), ("/b", Some(3))],
        ] {
            assert_eq!(session(identity, &reads), None, "{reads:?}");
        }
    }

    #[test]
    fn anchors_of_another_ensemble_are_never_adopted() {
        let identity = &mut TreeIdentity::new(&Mark::default());
        assert_eq!(session(identity, &[("/a", None), ("/b", Some(2))]), None);
        for _ in 0..2 {
            let other = [("/a", Some(7)), ("/b", Some(8)), ("/a", Some(7))];
            let replaced = Some(TreeMismatch::Replaced("/b".into()));
            assert_eq!(session(identity, &other), replaced);
        }
    }

    #[test]
    fn the_root_anchor_may_be_deleted_only_within_a_session() {
        let mut identity = TreeIdentity::new(&Mark::default());
        let read = |identity: &mut TreeIdentity, path: &'static str, czxid: Option<i64>| {
            let node = czxid.map(|czxid| Znode { czxid, ..Znode::default() });
            identity.observe(&["/".into()], &path.into(), node.as_ref());
            identity.finish_scan(9, false);
            identity.mismatch()
        };
        for (path, czxid) in [("/", Some(0)), ("/a", Some(1)), ("/a", None), ("/b", Some(2))] {
            assert_eq!(read(&mut identity, path, czxid), None);
        }
        identity.connected(9);
        assert_eq!(read(&mut identity, "/b", None), Some(TreeMismatch::Emptied("/b".into())));
    }
}
