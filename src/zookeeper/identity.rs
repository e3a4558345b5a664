//! Tells whether the servers still have the tree that was copied. Pure.
//!
//! ZooKeeper has no cluster id. In its place each prefix has an anchor: the zxid and the time at
//! which its node was created. `/` has neither, so one of its children stands in.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::client::codec::Znode;
use super::path;
use crate::ledger::checkpoint::zookeeper::{Anchor, Mark};

/// Why the absence of a node proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Doubt {
    #[error(
        "ZooKeeper has no node {}: the ensemble was emptied, or --zookeeper-servers leads to another one",
        String::from_utf8_lossy(.0)
    )]
    Emptied(Bytes),
    #[error(
        "{} is not the node that was copied: it was recreated, or --zookeeper-servers leads to another ensemble",
        String::from_utf8_lossy(.0)
    )]
    Replaced(Bytes),
    #[error("ZooKeeper went back to an earlier zxid, as after a restore from a backup")]
    Rewound,
}

#[derive(Debug)]
pub(super) struct Identity {
    pub(super) anchors: Vec<Anchor>,
    /// The highest zxid of the ensemble that has these anchors.
    pub(super) zxid: i64,
    /// Stored, since a restored ensemble soon passes that zxid again.
    pub(super) is_rewound: bool,
    /// The session began before that zxid.
    is_behind: bool,
    /// This session has shown all anchors.
    is_verified: bool,
    /// A stand-in was deleted, and a comparison is to find another.
    pub(super) lost_anchor: bool,
    doubts: BTreeMap<Bytes, Doubt>,
}

impl Identity {
    pub(super) fn new(mark: &Mark) -> Self {
        Self {
            anchors: mark.anchors.clone(),
            zxid: mark.zxid,
            is_rewound: mark.is_rewound,
            is_behind: false,
            is_verified: false,
            lost_anchor: false,
            doubts: BTreeMap::new(),
        }
    }

    pub(super) fn connected(&mut self, zxid: i64) {
        self.is_behind = zxid < self.zxid;
        self.is_verified = false;
    }

    /// Takes the result of a read; None if the node is missing.
    pub(super) fn observe(&mut self, roots: &[Bytes], path: &Bytes, node: Option<&Znode>) {
        let found = node.map(|node| Anchor {
            path: path.clone(),
            czxid: node.czxid,
            ctime: node.ctime,
        });
        if let Some(anchor) = self.anchors.iter().find(|anchor| anchor.path == path) {
            if self.is_verified && !roots.contains(path) && found.as_ref() != Some(anchor) {
                self.anchors.retain(|anchor| anchor.path != path);
                self.lost_anchor = true;
                return;
            }
            match found {
                Some(found) if found == *anchor => self.doubts.remove(path),
                Some(_) => self
                    .doubts
                    .insert(path.clone(), Doubt::Replaced(path.clone())),
                None => self
                    .doubts
                    .insert(path.clone(), Doubt::Emptied(path.clone())),
            };
            return;
        }
        let is_top = || !path.iter().skip(1).any(|byte| *byte == b'/');
        let lacks_anchor = |root: &Bytes| {
            (root == path || (root == "/" && is_top()))
                && !self
                    .anchors
                    .iter()
                    .any(|it| path::is_within(root, &it.path))
        };
        let is_lasting = node.is_some_and(|node| node.czxid != 0 && !node.is_ephemeral);
        if is_lasting && self.doubts.is_empty() && roots.iter().any(lacks_anchor) {
            self.anchors.extend(found);
        }
    }

    /// The whole tree has been read in this session, which has reached `zxid`.
    pub(super) fn settle(&mut self, zxid: i64, has_missing_nodes: bool) {
        if self.doubts.is_empty() {
            self.is_rewound = (self.is_rewound || self.is_behind) && has_missing_nodes;
            (self.is_behind, self.is_verified) = (false, true);
            self.zxid = zxid;
        }
    }

    pub(super) fn doubt(&self) -> Option<Doubt> {
        let first = self.doubts.values().next().cloned();
        first.or(self.is_rewound.then_some(Doubt::Rewound))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stand_in_for_the_root_may_be_deleted_but_not_between_sessions() {
        let mut identity = Identity::new(&Mark::default());
        let read = |identity: &mut Identity, path: &'static str, czxid: Option<i64>| {
            let node = czxid.map(|czxid| Znode {
                czxid,
                ..Znode::default()
            });
            identity.observe(&["/".into()], &path.into(), node.as_ref());
            identity.settle(9, false);
            identity.doubt()
        };
        for (path, czxid) in [
            ("/", Some(0)),
            ("/a", Some(1)),
            ("/a", None),
            ("/b", Some(2)),
        ] {
            assert_eq!(read(&mut identity, path, czxid), None);
        }
        identity.connected(9);
        assert_eq!(
            read(&mut identity, "/b", None),
            Some(Doubt::Emptied("/b".into()))
        );
    }
}
