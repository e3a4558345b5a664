//! The `Leases` trait for `FakeStandby`: in-memory leases that never expire by themselves.

use std::collections::btree_map::Entry;

use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_replica::standby::{Failure, GrantedLease, Leases};

use super::fake_standby::FakeStandby;

impl Leases for FakeStandby {
    async fn grant(&mut self, leases: &[(LeaseId, i64)]) -> Vec<Result<(), Failure>> {
        let mut state = self.state();
        let grants = leases.iter().map(|(lease, ttl)| match state.leases.entry(*lease) {
            Entry::Occupied(_) => Err(Failure::AlreadyDone("it exists".into())),
            Entry::Vacant(free) => {
                free.insert(*ttl);
                Ok(())
            }
        });
        grants.collect()
    }

    async fn list_leases(&mut self) -> Result<Vec<LeaseId>, Failure> {
        Ok(self.state().leases.keys().copied().collect())
    }

    async fn query_leases(
        &mut self,
        leases: &[LeaseId],
    ) -> Result<Vec<Option<GrantedLease>>, Failure> {
        let state = self.state();
        let query = |lease: &LeaseId| {
            state.leases.get(lease).map(|ttl| GrantedLease {
                ttl: *ttl,
                has_keys: state.keys.values().any(|kept| kept.lease == *lease),
            })
        };
        Ok(leases.iter().map(query).collect())
    }

    async fn renew(&mut self, leases: &[LeaseId]) -> Result<Vec<Option<i64>>, Failure> {
        let state = self.state();
        let ttls = leases.iter().map(|id| state.leases.get(id).copied());
        Ok(ttls.collect())
    }

    async fn revoke(&mut self, leases: &[LeaseId]) -> Result<(), Failure> {
        let mut state = self.state();
        leases.iter().for_each(|lease| state.end_lease(*lease));
        Ok(())
    }

    async fn alarms(&mut self) -> Result<Vec<(MemberId, etcd_client::AlarmType)>, Failure> {
        Ok(Vec::new())
    }
}
