//! Converts a database's contents to the primary state from which the resolver continues. Pure.

use super::contents::Contents;
use super::keys::LiveKey;
use crate::pipeline::resolve::{Digest, KeyMeta, PrimaryState, ResolverSettings};

impl LiveKey<'_> {
    /// The key's record in the primary state. `digest` is that of its value.
    pub fn meta(&self, digest: Digest) -> KeyMeta {
        KeyMeta {
            created: self.created,
            modified: self.modified,
            version: self.version,
            lease: self.lease,
            digest,
        }
    }
}

impl Contents {
    /// `digest` returns the digest of a key's value under the digest key in `settings`, for example
    /// from [`super::digests`].
    pub fn primary_state(
        &self,
        settings: ResolverSettings,
        mut digest: impl FnMut(usize, &LiveKey<'_>) -> Digest,
    ) -> PrimaryState {
        let mut state = PrimaryState::new(settings, self.position());
        for lease in &self.leases {
            state.restore_lease(lease.id, lease.ttl);
        }
        let keys = self.keys.iter().enumerate();
        state.restore_all_keys(keys.map(|(place, key)| (key.key, key.meta(digest(place, &key)))));
        for (revision, key) in &self.reputs {
            state.restore_reput(*revision, key);
        }
        state.restore_auth(self.auth.clone());
        for (member, kind) in &self.alarms {
            state.restore_alarm(*member, *kind);
        }
        state
    }
}
