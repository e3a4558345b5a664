//! Keeps an undo from writing a PersistentVolume without its claim. Kubernetes would release the
//! volume and delete its disk, which may still have the data, or be in use under another name. IO.

use std::collections::HashMap;

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{DeletionMark, Object, ReclaimableVolume, is_volume};
use etcd_syncer_net::client::Cluster;

use super::live_keys::look_up;
use super::read_archive::Undo;
use super::restore_or_skip::UndoState;

impl Undo {
    /// Follows the preview, which has decided on the claims.
    pub async fn skip_unclaimed_volumes(&mut self, cluster: &Cluster) -> Result<(), Fatal> {
        let pending = self.items.iter().enumerate().filter(|(_, item)| item.state.is_pending());
        let objects = pending.filter(|(_, item)| item.wanted.is_kubernetes);
        let indexes: HashMap<_, _> =
            objects.map(|(index, item)| (item.key.clone(), index)).collect();
        for (key, index) in indexes.iter().filter(|(key, _)| is_volume(key)) {
            let value = self.value_to_write(&self.items[*index])?;
            let Some(volume) = ReclaimableVolume::parse(key, &value) else {
                continue;
            };
            let claim = if let Some(claim) = indexes.get(&volume.claim_key[..]) {
                self.items[*index].returns_with = Some(self.items[*claim].key.clone());
                Some(self.value_to_write(&self.items[*claim])?)
            } else {
                // A claim that the user may not read may be missing too.
                let live = look_up(cluster, &[&volume.claim_key]).await?.pop();
                live.and_then(Result::ok).flatten().map(|live| Bytes::from(live.into_key_value().1))
            };
            if !claim.is_some_and(|claim| is_claim_of(&volume, &claim)) {
                self.items[*index].state = UndoState::Unclaimed;
            }
        }
        Ok(())
    }
}

/// Encryption hides the UID, so there the name must do.
fn is_claim_of(volume: &ReclaimableVolume, claim: &[u8]) -> bool {
    DeletionMark::of(claim) != DeletionMark::Present
        && Object::parse(&volume.claim_key, claim)
            .is_none_or(|claim| claim.uid() == volume.claim_uid)
}
