//! Finds out whether the log of a replay ends with auth enabled, before its first key is written.
//! IO.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::entry::{Op, decode};
use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_model::pipeline::resolve::Login;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{PrimaryAuth, Replica, WriteError};

use super::ReplayOptions;
use super::input::ReplayFiles;
use super::plan::ReplayPlan;

pub(super) struct LaterAuth {
    primary: PrimaryAuth,
    /// The entry that enables auth.
    index: RaftIndex,
}

impl LaterAuth {
    /// Searches only if the standby is still at index 0 (`from`). An entry that cannot be read ends
    /// the search, because the replay stops there too.
    pub(super) fn find(
        files: &ReplayFiles,
        plan: &ReplayPlan,
        from: RaftIndex,
        options: &ReplayOptions,
    ) -> Result<Option<Self>, Fatal> {
        if from > RaftIndex(0) {
            return Ok(None);
        }
        let until = options.until_index;
        let mut root = plan.install.as_ref().and_then(|install| install.root);
        let mut found = None;
        let entries = files.entries(&plan.checkpoint)?;
        let entries = entries.map_while(|entry| decode(&entry.ok()?.entry).ok());
        for entry in entries.take_while(|entry| until.is_none_or(|last| entry.index <= last)) {
            if let Op::AuthUserAdd(user) = &entry.op
                && user.name == ROOT
            {
                let has_no_password = user.options.is_some_and(|options| options.no_password);
                root = Some(if has_no_password { Login::NoPassword } else { Login::Password });
            } else if entry.op == Op::AuthEnable {
                // etcd rejects the request while it has no user root.
                let primary = root.map(|root| PrimaryAuth::Replicated { root });
                found = primary.map(|primary| Self { primary, index: entry.index });
            } else if entry.op == Op::AuthDisable {
                found = None;
            }
        }
        Ok(found)
    }

    pub(super) async fn enable(self, replica: &mut Replica<EtcdStandby>) -> Result<(), WriteError> {
        Box::pin(replica.expect_auth(self.primary, self.index)).await
    }
}
