//! A part of a difference. Pure.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;

use crate::etcd::ids::{LeaseId, MemberId, RaftIndex, Revision, Term};
use crate::etcd::range::KeyRange;
use crate::ledger::checkpoint::{Basis, Checkpoint, Phase};
use crate::pipeline::plan::{self, Write};
use crate::pipeline::resolve::{Changes, Delta, KeyMeta, Put, Value};
use crate::pipeline::scope::Scope;
use crate::replica::Events;
use crate::replica::commit::Part;

/// What to write, and what the standby is known to hold then.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Piece {
    /// Keys that the snapshot has otherwise, ascending.
    pub rows: Vec<Row>,
    /// Keys that the snapshot does not have, ascending.
    pub deletes: Vec<Bytes>,
    /// What else the ledger is to know.
    pub rest: Delta,
    /// The primary's revision after it, if it is what that revision did.
    pub revision: Option<Revision>,
    /// Which events of the primary it stands for.
    pub events: Events,
    /// An aligned standby must not have it in an earlier revision than this one.
    pub not_before: Option<Revision>,
    /// Where the standby is once this is written, if that is all.
    pub end: Option<End>,
}

/// What is to be installed.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// The database.
    pub path: PathBuf,
    /// Where in the primary's log it stands.
    pub index: RaftIndex,
    /// Term of the entry there.
    pub term: Term,
    /// The primary's voters there.
    pub voters: Vec<MemberId>,
    /// The primary's learners there.
    pub learners: Vec<MemberId>,
}

/// Where a snapshot stands, and the primary with it.
#[derive(Clone, Debug, PartialEq)]
pub struct End {
    pub target: Target,
    pub revision: Revision,
    pub compact_revision: Revision,
    pub frozen: Option<MemberId>,
}

/// A key of the snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub key: Bytes,
    pub meta: KeyMeta,
    /// None if the standby has the value already, or is not to have the key.
    pub value: Option<Bytes>,
}

impl Piece {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.deletes.is_empty() && self.rest.is_empty()
    }

    /// Adds what the ledger is to know beside keys and new leases.
    pub(super) fn with_rest(mut self, rest: Delta) -> Self {
        self.add_rest(rest);
        self
    }

    fn add_rest(&mut self, later: Delta) {
        let mut granted = std::mem::take(&mut self.rest.granted);
        let revoked: BTreeSet<_> = later.revoked.iter().collect();
        granted.retain(|(lease, _)| !revoked.contains(lease));
        granted.extend(later.granted);
        self.rest = Delta { granted, ..later };
    }

    /// The two as one, if there is an earlier one.
    pub(super) fn after(self, earlier: Option<Self>) -> Self {
        match earlier {
            Some(mut both) => {
                both.append(self);
                both
            }
            None => self,
        }
    }

    /// Adds what a later revision did.
    fn append(&mut self, later: Self) {
        let rows = later.rows.iter().map(|row| &row.key);
        let touched: BTreeSet<Bytes> = rows.chain(&later.deletes).cloned().collect();
        self.rows.retain(|row| !touched.contains(&row.key));
        self.deletes.retain(|key| !touched.contains(key));
        self.rows.extend(later.rows);
        self.rows.sort_by(|a, b| a.key.cmp(&b.key));
        self.deletes.extend(later.deletes);
        self.deletes.sort();
        (self.revision, self.end) = (later.revision, later.end);
        self.events = self.events.and(later.events);
        self.add_rest(later.rest);
    }
}

impl Part for Piece {
    fn writes(&self, scope: &Scope) -> Vec<Write> {
        let puts = self.rows.iter().filter_map(|row| {
            Some(Put {
                key: row.key.clone(),
                value: Value::Given(row.value.clone()?),
                lease: LeaseId(0),
            })
        });
        let changes = Changes {
            puts: puts.collect(),
            deletes: self.deletes.iter().map(KeyRange::single).collect(),
        };
        let changes = plan::on_standby(changes, scope);
        let deletes = changes.deletes.into_iter().map(Write::Delete);
        deletes
            .chain(changes.puts.into_iter().map(Write::Put))
            .collect()
    }

    fn delta(&self) -> Delta {
        let mut delta = self.rest.clone();
        let deletes = self.deletes.iter().map(KeyRange::single);
        delta.deletes.extend(deletes);
        let rows = self.rows.iter();
        delta
            .puts
            .extend(rows.map(|row| (row.key.clone(), row.meta)));
        delta
    }

    fn advance(&self, checkpoint: &mut Checkpoint) {
        if let Phase::Installing { basis, .. } = &mut checkpoint.phase
            && *basis != Basis::Content
        {
            *basis = self.revision.map_or(Basis::Ledger, |_| Basis::Revisions);
        }
        if let Some(revision) = self.revision {
            checkpoint.revision = revision;
        }
        let Some(end) = &self.end else {
            return;
        };
        checkpoint.phase = Phase::Streaming;
        checkpoint.index = end.target.index;
        checkpoint.term = end.target.term;
        checkpoint.fingerprint = None;
        checkpoint.voters.clone_from(&end.target.voters);
        checkpoint.learners.clone_from(&end.target.learners);
        checkpoint.revision = end.revision;
        checkpoint.compact_revision = end.compact_revision;
        checkpoint.releases = None;
        checkpoint.frozen = end.frozen;
    }

    fn events(&self) -> Events {
        self.events
    }

    fn needs_revision(&self) -> Option<Revision> {
        self.revision.or(self.not_before)
    }

    fn split(mut self) -> Option<(Self, Self)> {
        let rest = &mut self.rest;
        let lists = [rest.revoked.len(), rest.granted.len(), rest.reputs.len()];
        let count = self.rows.len() + self.deletes.len() + lists.iter().sum::<usize>();
        if self.events != Events::None {
            self.events = Events::Mixed;
        }
        let mut second = Self {
            events: self.events,
            ..Self::default()
        };
        if count == 0 {
            let (first, later) = rest.auth.take()?.split()?;
            rest.auth = Some(first);
            second.rest.auth = Some(later);
            (second.revision, second.end) = (self.revision.take(), self.end.take());
            return Some((self, second));
        }
        second.rest.auth = rest.auth.take();
        second.rest.alarms = rest.alarms.take();
        if count == 1 && second.is_empty() {
            return None;
        }
        (second.revision, second.end) = (self.revision.take(), self.end.take());
        if count == 1 {
            return Some((self, second));
        }
        let mut kept = count / 2;
        second.deletes = split_off(&mut self.deletes, &mut kept);
        second.rest.revoked = split_off(&mut rest.revoked, &mut kept);
        second.rest.granted = split_off(&mut rest.granted, &mut kept);
        second.rows = split_off(&mut self.rows, &mut kept);
        second.rest.reputs = split_off(&mut rest.reputs, &mut kept);
        Some((self, second))
    }
}

/// Leaves as many as may be kept, and returns the others.
fn split_off<T>(from: &mut Vec<T>, kept: &mut usize) -> Vec<T> {
    let count = from.len().min(*kept);
    *kept -= count;
    from.split_off(count)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::pipeline::resolve::{AuthDelta, Digest};

    fn row(key: &str) -> Row {
        Row {
            key: Bytes::copy_from_slice(key.as_bytes()),
            meta: KeyMeta {
                created: Revision(1),
                modified: Revision(1),
                version: 1,
                lease: LeaseId(0),
                digest: Digest::from_bytes([0; 16]),
            },
            value: None,
        }
    }

    /// Every part in the end, in order.
    fn parts(piece: Piece) -> Vec<Piece> {
        match piece.clone().split() {
            Some((first, second)) => [parts(first), parts(second)].concat(),
            None => vec![piece],
        }
    }

    #[test]
    fn a_piece_of_anything_splits_down_to_single_things() {
        let users = ["a", "b", "c"].map(|name| (name.to_owned(), None));
        let roles = ["r", "s"].map(|name| (name.to_owned(), None));
        let piece = Piece {
            rows: vec![row("k"), row("l"), row("m")],
            deletes: vec!["x".into(), "y".into()],
            rest: Delta {
                revoked: (1..=5).map(LeaseId).collect(),
                granted: vec![(LeaseId(6), 10), (LeaseId(7), 10)],
                reputs: vec![(Revision(3), "k".into())],
                auth: Some(AuthDelta {
                    users: BTreeMap::from(users),
                    roles: BTreeMap::from(roles),
                    ..AuthDelta::default()
                }),
                ..Delta::default()
            },
            ..Piece::default()
        };
        let parts = parts(piece.clone());
        assert_eq!(parts.len(), 3 + 2 + 5 + 2 + 1 + 5);
        let rows: Vec<Row> = parts.iter().flat_map(|part| part.rows.clone()).collect();
        assert_eq!(rows, piece.rows);
        let ended = parts.iter().flat_map(|part| part.rest.revoked.clone());
        assert!(ended.eq(piece.rest.revoked));
        let auth = parts.iter().filter_map(|part| part.rest.auth.clone());
        let users: BTreeMap<_, _> = auth.flat_map(|auth| auth.users).collect();
        assert_eq!(users.len(), 3);
    }
}
