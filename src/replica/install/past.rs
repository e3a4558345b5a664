//! Is a snapshot of the history that the standby was made from? Pure.
//!
//! One history writes a key at one revision in one way only, and with one value. So whatever the
//! snapshot has of revisions that the standby holds, the standby must have, too. Our own keys are
//! left out: a primary that was a standby before has some, and they never come over.

use bytes::Bytes;

use crate::etcd::ids::Revision;
use crate::pipeline::resolve::{Digest, KeyMeta, PrimaryState};
use crate::pipeline::scope::Scope;
use crate::snapshot::{LiveKey, LiveKeys};

/// The first key that the snapshot has as it was by revision `held`, and `before`, of which that is
/// the revision, has not. Only keys in `known` count.
pub(super) fn contradiction(
    snapshot: &LiveKeys,
    digests: &[Digest],
    before: &PrimaryState,
    held: Revision,
    known: &Scope,
) -> Option<(Bytes, Revision)> {
    let mut old = snapshot
        .iter()
        .zip(digests)
        .filter(|(live, _)| live.modified <= held && known.contains(live.key));
    let found = old.find(|(live, digest)| {
        let same = before.key(live.key);
        !same.is_some_and(|meta| is_same(meta, live) && meta.digest == **digest)
    });
    found.map(|(live, _)| (Bytes::copy_from_slice(live.key), live.modified))
}

fn is_same(meta: &KeyMeta, live: &LiveKey<'_>) -> bool {
    let ours = (meta.created, meta.modified, meta.version);
    ours == (live.created, live.modified, live.version)
}
