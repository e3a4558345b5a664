//! Replays what a snapshot still has of the primary's history, one revision at a time, so that an
//! aligned standby stays at the primary's revisions. Pure over a [`PageSource`].

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::etcd::ids::{LeaseId, Revision};
use crate::pipeline::resolve::{DEFAULT_LEASE_TTL_MIN, Delta, KeyMeta, Lease, PrimaryState};
use crate::pipeline::scope::Scope;
use crate::replica::Events;
use crate::replica::commit::Part as _;
use crate::snapshot::bbolt::PageSource;
use crate::snapshot::{self, Contents, Made};

use super::piece::{Piece, Row};

/// So many compacted revisions are written as one, in memory, and the history after them is still
/// replayed. An old primary lacks a few such when it rejoins: the promotion compacted them.
const GAP_MAX: i64 = 100;

/// Whether the snapshot has all, or nearly all, that happened since `held`.
pub(super) fn reach_back(contents: &Contents, held: Revision) -> bool {
    contents.compaction.revision().0 <= held.0 + GAP_MAX
}

/// Sends a piece for each revision after `held`, and brings `before` there, until `send` returns
/// false. The piece of the snapshot's last revision is returned instead: it goes together with the
/// end of the installation.
///
/// # Errors
/// If the snapshot is not as etcd writes it.
pub(super) fn replay<S: PageSource + ?Sized>(
    source: &S,
    contents: &Contents,
    (before, held): (&mut PrimaryState, Revision),
    scope: &Scope,
    mut send: impl FnMut(Piece) -> bool,
) -> Result<Piece, snapshot::Error> {
    // Keys must find the leases that they are attached to.
    let mut last = Piece {
        rest: new_leases(contents, before),
        ..Piece::default()
    };
    before.apply(last.delta());
    let mut goes_on = true;
    let compacted = contents.compaction.revision();
    let gap = (held < compacted)
        .then(|| gap(source, before, held, compacted))
        .transpose()?;
    if gap.is_some() {
        last.events = Events::Mixed;
    }
    let mut replay = |made| {
        if !goes_on {
            return;
        }
        let piece = piece(made, before, scope);
        before.apply(piece.delta());
        last = piece.after(Some(std::mem::take(&mut last)));
        if last.revision < Some(contents.revision) {
            goes_on = send(std::mem::take(&mut last));
        }
    };
    gap.into_iter().for_each(&mut replay);
    snapshot::revisions(source, held.max(compacted), replay)?;
    Ok(last)
}

/// The net effect of the revisions after `held` up to `compacted`. A compaction keeps one record of
/// each key that exists then, so a key without one was deleted.
fn gap<S: PageSource + ?Sized>(
    source: &S,
    before: &PrimaryState,
    held: Revision,
    compacted: Revision,
) -> Result<Made, snapshot::Error> {
    let deleted = before
        .keys()
        .map(|(key, _)| (Bytes::copy_from_slice(key), None));
    let mut keys: BTreeMap<_, _> = deleted.collect();
    snapshot::revisions(source, Revision(0), |made| {
        if made.revision <= held {
            made.keys.keys().for_each(|key| drop(keys.remove(key)));
        } else if made.revision <= compacted {
            keys.extend(made.keys);
        }
    })?;
    Ok(Made {
        revision: compacted,
        keys,
    })
}

fn new_leases(contents: &Contents, before: &PrimaryState) -> Delta {
    let leases = contents.leases.iter().map(|lease| (lease.id, lease.ttl));
    let is_new = |(id, ttl): &(LeaseId, i64)| before.lease(*id).map(Lease::ttl) != Some(*ttl);
    Delta {
        granted: leases.filter(is_new).collect(),
        ..Delta::default()
    }
}

fn piece(made: Made, before: &PrimaryState, scope: &Scope) -> Piece {
    let mut piece = Piece {
        revision: Some(made.revision),
        ..Piece::default()
    };
    for (key, kept) in made.keys {
        if scope.contains(&key) {
            piece.events = Events::Of(made.revision);
        }
        let Some(kept) = kept else {
            piece.deletes.push(key);
            continue;
        };
        // This lease ended before the snapshot was taken, which has no TTL for it. If the standby
        // is promoted before that revision, the key must not stay for ever.
        if kept.lease != LeaseId(0) && before.lease(kept.lease).is_none() {
            piece.rest.granted.push((kept.lease, DEFAULT_LEASE_TTL_MIN));
        }
        let meta = KeyMeta {
            created: kept.created,
            modified: kept.modified,
            version: kept.version,
            lease: kept.lease,
            digest: before.digest_key().digest(&kept.value),
        };
        let value = scope.contains(&key).then_some(kept.value);
        piece.rows.push(Row { key, meta, value });
    }
    piece.rest.granted.sort_unstable();
    piece.rest.granted.dedup();
    piece
}
