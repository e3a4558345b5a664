//! Gives the standby the users that were polled beside the archive's watch.

use crate::archive::{ArchivedUsers, Timestamp};
use crate::command::switchover::context::clusters::Clusters;
use crate::exit::Fatal;
use crate::pipeline::plan::auth::UserSelection;
use crate::pipeline::resolve::{AuthState, Change};
use crate::replica::{Replica, StoredOptions};
use crate::source::watch::{adopt_checkpoint, next_update, split_change, users_change};
use crate::standby::EtcdStandby;

/// What the standby lacks of the archived users.
pub(super) struct MissingUsers {
    change: Change,
    /// With that change, the standby has every change from before this time.
    pub(super) complete_at: Timestamp,
}

impl MissingUsers {
    /// The standby has the users of `replicated_at` or later. `None` if they are the newer ones,
    /// or if the stream replicates no users.
    pub(super) async fn find(
        clusters: &Clusters,
        archived: &ArchivedUsers,
        replicated_at: Timestamp,
    ) -> Result<Option<Self>, Fatal> {
        let mut standby = clusters.standby().await?;
        let accepts_hashes = standby.cluster().accepts_password_hashes().await?;
        let options = StoredOptions::read(standby.cluster(), &clusters.stream).await?;
        let ledger = clusters.ledger();
        let recorded = ledger.read(&mut standby, &clusters.stream).await?;
        let replicated = recorded.state.auth();
        let has_users =
            options.users != UserSelection::None && !recorded.checkpoint.scope.mode.is_shared();
        if !has_users || !archived.supersedes(replicated, replicated_at) {
            return Ok(None);
        }
        // Each member of etcd 3.4 has its own hash of the same password.
        let has_same_passwords = archived.auth.revision() == replicated.revision();
        let wanted = if has_same_passwords || !accepts_hashes {
            with_passwords_of(replicated, &archived.auth)
        } else {
            archived.auth.clone()
        };
        Ok(Some(Self {
            change: users_change(&recorded.state, &wanted),
            complete_at: if has_same_passwords || accepts_hashes {
                archived.complete_at
            } else {
                replicated_at
            },
        }))
    }

    /// The number of changed users and roles, plus one for the auth setting.
    pub(super) fn count(&self) -> usize {
        self.change.auth.as_ref().map_or(0, |auth| auth.count())
    }

    pub(super) async fn write(&self, replica: &mut Replica<EtcdStandby>) -> Result<(), Fatal> {
        adopt_checkpoint(replica);
        for part in split_change(self.change.clone()) {
            let fingerprint = replica.checkpoint().fingerprint;
            let update = next_update(replica.state().position(), fingerprint, part);
            replica
                .apply(update)
                .await
                .map_err(|error| Fatal::new(error.cause(), error))?;
        }
        Ok(())
    }
}

/// A hash that the standby cannot accept would lock out a user whose password still works.
fn with_passwords_of(replicated: &AuthState, archived: &AuthState) -> AuthState {
    let mut wanted = archived.clone();
    for (name, user) in archived.users() {
        if let Some(known) = replicated
            .users()
            .get(name)
            .filter(|known| known.login == user.login)
        {
            let mut user = user.clone();
            user.password = known.password.clone();
            wanted.insert_user(name.clone(), user);
        }
    }
    wanted
}
