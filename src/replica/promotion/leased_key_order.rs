//! Orders the puts that attach keys to their leases. Each put gives its key a new mod revision, by
//! which queues and some locks order the keys of a directory. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::{ORDERED_KEYS_MAX, split_key};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;

/// Keys that may share a transaction, by their names in the standby.
pub(super) type Round = Vec<(Bytes, LeaseId)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LeasedKey<'a> {
    directory: &'a [u8],
    key: &'a [u8],
    lease: LeaseId,
}

/// The leased keys in scope, in the fewest rounds that keep the order by mod revision in each
/// directory with up to [`ORDERED_KEYS_MAX`] of them.
pub(super) fn rounds(state: &PrimaryState, scope: &Scope) -> Vec<Round> {
    let keys = state.leases().flat_map(|(lease, held)| {
        held.keys().map(move |key| LeasedKey { directory: split_key(key).0, key, lease })
    });
    let mut keys = Vec::from_iter(keys.filter(|leased| scope.contains(leased.key)));
    // etcd finds adjacent keys in its index faster.
    keys.sort_unstable();
    let modified = |leased: &LeasedKey<'_>| state.key(leased.key).map(|meta| meta.modified);
    let mut rounds: Vec<Round> = Vec::new();
    for directory in keys.chunk_by(|one, next| one.directory == next.directory) {
        let mut revisions: Vec<Option<Revision>> = Vec::new();
        if (2..=ORDERED_KEYS_MAX).contains(&directory.len()) {
            revisions.extend(directory.iter().map(modified));
        }
        let mut distinct = revisions.clone();
        distinct.sort_unstable();
        distinct.dedup();
        rounds.resize(rounds.len().max(distinct.len()).max(1), Round::new());
        for (place, leased) in directory.iter().enumerate() {
            let older = |revision| distinct.partition_point(|other| other < revision);
            let name = scope.to_standby(&Bytes::copy_from_slice(leased.key));
            let round = &mut rounds[revisions.get(place).map_or(0, older)];
            round.extend(name.map(|name| (name, leased.lease)));
        }
    }
    rounds
}

#[cfg(test)]
mod tests {
    use etcd_syncer_model::pipeline::resolve::{
        DigestKey, KeyMeta, Position, ResolverSettings, Rules,
    };

    use super::*;

    fn names(keys: impl IntoIterator<Item = (String, i64)>) -> Vec<Vec<Bytes>> {
        let digest_key = DigestKey::new(&[0; 32]);
        let meta = KeyMeta { lease: LeaseId(7), ..KeyMeta::of_value(digest_key.digest(b"")) };
        let settings = ResolverSettings::new(digest_key, Rules::newest());
        let mut state = PrimaryState::new(settings, Position::START);
        state.restore_lease(meta.lease, 60);
        for (key, modified) in keys {
            state.restore_key(key.as_bytes(), KeyMeta { modified: Revision(modified), ..meta });
        }
        let names = |round: Round| round.into_iter().map(|(name, _)| name).collect();
        rounds(&state, &Scope::default()).into_iter().map(names).collect()
    }

    #[test]
    fn each_round_has_the_next_revision_of_each_directory() {
        let keys = [("a/x", 9), ("a/y", 5), ("a/z", 5), ("a/b/c", 7), ("one", 4), ("two", 3)];
        let rounds = names(keys.map(|(key, modified)| (key.to_owned(), modified)));
        assert_eq!(rounds, [&["two", "a/y", "a/z", "a/b/c"][..], &["one", "a/x"]]);
    }

    #[test]
    fn a_directory_beyond_the_limit_is_one_round() {
        let rounds = |count| names((0..count).map(|number| (format!("a/{number}"), number))).len();
        assert_eq!([0, 1_000, 1_001].map(rounds), [0, 1_000, 1]);
    }
}
