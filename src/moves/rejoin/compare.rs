//! Reads the old primary's state, and compares it with the state that the new primary received.
//! Neither cluster is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_command::old_primary::freeze_alarms::{frozen_by, unchecked_auth_version};
use etcd_syncer_model::pipeline::resolve::{Change, PrimaryState};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_replica::{LedgerParts, promoted_user, state_at};

use super::database;
use super::lost_writes::LostWrites;
use super::options::RejoinOptions;
use super::records::{ClusterPair, Records, Stage};
use crate::preflight::remaining_clients::{ClientLeases, leases_in_scope};

/// The old primary at one point in time.
pub(super) struct OldCluster {
    pub(super) frozen_by: Vec<MemberId>,
    pub(super) revision: i64,
    /// Downloaded when it is first needed.
    pub(super) database: Option<TemporaryDatabase>,
}

/// The stream's part of the old primary.
pub(super) struct Comparison {
    pub(super) state: Arc<PrimaryState>,
    /// True if the new primary's history continues from exactly this state.
    pub(super) is_unchanged: bool,
    pub(super) lost_writes: LostWrites,
    /// The leases that have or had keys in the stream's scope, and those of idle sessions.
    pub(super) leases: ClientLeases,
    /// Those of `leases` that the new primary has received with keys.
    pub(super) moved_leases: BTreeSet<LeaseId>,
}

impl OldCluster {
    pub(super) async fn read(old: &Cluster) -> Result<Self, Fatal> {
        Ok(Self {
            frozen_by: frozen_by(&old.alarms().await?),
            revision: old.revision().await?,
            database: None,
        })
    }

    pub(super) fn is_frozen(&self) -> bool {
        !self.frozen_by.is_empty()
    }

    /// True if no key can have changed between this reading and a `later` one.
    pub(super) fn has_stayed_frozen(&self, later: &Self) -> bool {
        self.is_frozen() && later.is_frozen() && self.revision == later.revision
    }
}

impl RejoinOptions {
    async fn lost_writes(
        &self,
        old: &PrimaryState,
        recorded: &PrimaryState,
        records: &Records,
        both: &mut ClusterPair,
    ) -> Result<LostWrites, Fatal> {
        let own_users = [self.standby.user.clone(), promoted_user(&self.standby.user)];
        if records.promoted_at.index > RaftIndex(0) {
            let mut lost = LostWrites::of(old, recorded, &records.scope, &own_users);
            // A site that was rebuilt or restored lacks keys that it has never deleted.
            if old.position().revision < records.promoted_at.revision {
                lost.deleted.clear();
                lost.expired = 0;
            }
            return Ok(lost);
        }
        // Without a common state, only the current keys show what the new primary lacks.
        let file = database::download(&both.new, &self.dir).await?;
        let settings = recorded.settings().clone();
        let mut current = database::read(&file, |source| database::state(source, settings)).await?;
        let record = self.as_standby(&self.standby).record(&mut both.old_keys).await?;
        let replicated =
            record.map(|record| record.checkpoint().revision).filter(|revision| revision.0 > 1);
        // The old primary cannot have deleted a key that it never had.
        let known_until = replicated.unwrap_or(old.position().revision);
        let never_had = current
            .keys()
            .filter(|(key, meta)| meta.created > known_until && old.key(key).is_none())
            .map(|(key, _)| KeyRange::single(&Bytes::copy_from_slice(key)));
        let change = Change::deleting(never_had);
        current.apply(&change);
        Ok(LostWrites::of(old, &current, &records.scope, &own_users))
    }

    /// `None` if the old primary is already a standby.
    pub(super) async fn compare(
        &self,
        records: &Records,
        both: &mut ClusterPair,
        old: &mut OldCluster,
    ) -> Result<Option<Comparison>, Fatal> {
        let wanted = LedgerParts::Everything;
        match (records.stage(), &records.existing) {
            (Stage::Standby, _) => return Ok(None),
            (Stage::Installing, Some(checkpoint)) => {
                let state = state_at(&mut both.old_keys, &self.stream, checkpoint, wanted).await?;
                return Ok(Some(Comparison {
                    state: Arc::new(state),
                    is_unchanged: checkpoint.is_consistent(),
                    lost_writes: LostWrites::default(),
                    leases: BTreeMap::new(),
                    moved_leases: BTreeSet::new(),
                }));
            }
            (Stage::Replaced | Stage::Claimed | Stage::Installing, _) => {}
        }
        let promoted_at = &records.promoted_at;
        let mut recorded = state_at(&mut both.new_keys, &self.stream, promoted_at, wanted).await?;
        let is_new = records.stage() == Stage::Replaced;
        let is_still_frozen =
            is_new && promoted_at.frozen.is_some_and(|member| old.frozen_by.contains(&member));
        let is_unchanged = is_still_frozen
            && promoted_at.revision.0 == old.revision
            && !(recorded.auth().is_enabled()
                && unchecked_auth_version(&both.old).await?.is_some());
        let mut leases = leases_in_scope(&recorded, &records.scope);
        let moved_leases = leases.keys().copied().collect();
        let mut lost_writes = LostWrites::default();
        // A frozen cluster still accepts changes to users.
        let state = if is_unchanged && !recorded.auth().is_used() {
            recorded
        } else {
            let file = match &mut old.database {
                Some(file) => file,
                none => none.insert(database::download(&both.old, &self.dir).await?),
            };
            let settings = recorded.settings().clone();
            let mut state =
                database::read(file, |source| database::state(source, settings)).await?;
            // The hashes of unchanged passwords can differ, as each member of etcd 3.4 has its own.
            let (auth, recorded_auth) = (state.auth(), recorded.auth());
            if is_still_frozen
                && auth.revision() == recorded_auth.revision()
                && auth.is_enabled() == recorded_auth.is_enabled()
            {
                state.restore_auth(recorded_auth.clone());
            }
            leases.extend(leases_in_scope(&state, &records.scope));
            // Client writes made after an earlier command wrote the checkpoint are not saved.
            if is_new && !records.was_old_primary_emptied() {
                lost_writes = self.lost_writes(&state, &recorded, records, both).await?;
            }
            // The installation sets only the passwords that differ from the ledger's.
            if !lost_writes.users.is_empty() {
                recorded.restore_auth(state.auth().clone());
            }
            if is_unchanged { recorded } else { state }
        };
        if records.owns_every_lease() {
            for (lease, _) in state.leases() {
                leases.entry(lease).or_default();
            }
        }
        Ok(Some(Comparison {
            state: Arc::new(state),
            is_unchanged,
            lost_writes,
            leases,
            moved_leases,
        }))
    }
}
