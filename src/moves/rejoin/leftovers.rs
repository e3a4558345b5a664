//! Clears what an interrupted rejoin has left in an old primary that already has its checkpoint.

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::old_primary::freeze_alarms::{self, frozen_by};
use etcd_syncer_command::sites::note_other_choice;
use etcd_syncer_replica::standby::Leases as _;
use etcd_syncer_replica::{LedgerParts, state_at};

use super::options::RejoinOptions;
use super::records::{ClusterPair, Records};
use crate::preflight::remaining_clients::leases_in_scope;

impl RejoinOptions {
    /// `claimed_at` is the time at which this command has recorded the primary's choice.
    pub(super) async fn clear_leftovers(
        &self,
        records: &Records,
        both: &mut ClusterPair,
        claimed_at: Option<u64>,
    ) -> Result<(), Fatal> {
        // A guard may have frozen the old primary again after an interrupted command.
        freeze_alarms::clear_all(&both.old).await?;
        if !frozen_by(&both.old.alarms().await?).is_empty() {
            return Ok(());
        }
        let leases = self.leftover_leases(records, both).await?;
        both.old.revoke(&leases).await?;
        // The site keeps its checkpoint, with which this time is otherwise written.
        if let Some(time) = claimed_at {
            note_other_choice(&both.old, &self.stream, time)
                .await
                .map_err(|failure| both.old.fatal("record the roles in", &failure))?;
        }
        Ok(())
    }

    /// The moved leases that the old primary still has, without keys. They remain if a rejoin is
    /// interrupted before it revokes them, and an instance then completes the standby.
    async fn leftover_leases(
        &self,
        records: &Records,
        both: &mut ClusterPair,
    ) -> Result<Vec<LeaseId>, Fatal> {
        let wanted = LedgerParts::Everything;
        let recorded =
            state_at(&mut both.new_keys, &self.stream, &records.promoted_at, wanted).await?;
        let moved = leases_in_scope(&recorded, &records.scope);
        let mut leases = both.old.leases().await?;
        leases.retain(|lease| moved.contains_key(lease));
        let found = both.old_keys.query_leases(&leases).await?;
        let leftovers = leases
            .into_iter()
            .zip(found)
            .filter_map(|(lease, found)| (!found?.has_keys).then_some(lease));
        Ok(leftovers.collect())
    }
}
