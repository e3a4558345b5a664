//! Gives the standby the users of an installed state, and those that were polled beside the
//! archive's watch.

use etcd_syncer_archive::ArchivedUsers;
use etcd_syncer_archive::read::Remainder;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::plan::auth::UserSelection;
use etcd_syncer_model::pipeline::resolve::{AuthState, Change};
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{Replica, StoredOptions};
use etcd_syncer_source::watch::{adopt_checkpoint, next_update, split_change, users_change};

use super::Recovery;
use crate::context::clusters::Clusters;

impl Recovery<'_> {
    /// Returns how many users and roles were changed.
    pub(super) async fn recover_users(&mut self) -> Result<usize, Fatal> {
        let revision = self.checkpoint.revision.0.unsigned_abs();
        let mut changed = 0;
        if let Some(archived) = self.installed_users.take() {
            changed += self.write_users(&archived, None).await?;
        }
        for mut watched in std::mem::take(&mut self.watches) {
            watched.is_same_history = self.archive.is_same_history(watched.timeline);
            // The users must not be ahead of the keys.
            let is_usable =
                watched.last.0 == revision || watched.last.0 < revision && watched.is_same_history;
            if !is_usable {
                continue;
            }
            if let Some(archived) = self.archive.last_users(&watched).await? {
                let unproven = (!watched.is_same_history).then_some(&watched);
                changed += self.write_users(&archived, unproven).await?;
            }
        }
        Ok(changed)
    }

    /// `unproven` is the users' watch, if that is not yet known to have the standby's history.
    async fn write_users(
        &mut self,
        archived: &ArchivedUsers,
        unproven: Option<&Remainder>,
    ) -> Result<usize, Fatal> {
        let finding = MissingUsers::find(self.clusters, archived, self.users_as_of);
        let Some(missing) = finding.await? else {
            return Ok(0);
        };
        if missing.count() > 0 {
            if let Some(obstacle) = self.why_not_writable() {
                return Err(Fatal::new(Cause::Failed, obstacle));
            }
            if let Some(watched) = unproven {
                // No revision is left to write, so this only compares the histories.
                self.write_revisions(watched).await?;
            }
            let mut replica = self.clusters.continue_stream().await?;
            missing.write(&mut replica).await?;
        }
        self.users_as_of = self.users_as_of.max(missing.complete_at);
        Ok(missing.count())
    }
}

/// What the standby lacks of the archived users.
struct MissingUsers {
    change: Change,
    /// With that change, the standby has every change from before this time.
    complete_at: Timestamp,
}

impl MissingUsers {
    /// The standby has the users of `replicated_at` or later. `None` if they are the newer ones,
    /// or if the stream replicates no users.
    async fn find(
        clusters: &Clusters,
        archived: &ArchivedUsers,
        replicated_at: Timestamp,
    ) -> Result<Option<Self>, Fatal> {
        let mut standby = clusters.standby().await?;
        let accepts_hashes = standby.cluster().accepts_password_hashes().await?;
        let options = StoredOptions::read(standby.cluster(), &clusters.stream).await?;
        let recorded = clusters.recorded(&mut standby).await?;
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
    fn count(&self) -> usize {
        self.change.auth.as_ref().map_or(0, |auth| auth.count())
    }

    async fn write(&self, replica: &mut Replica<EtcdStandby>) -> Result<(), Fatal> {
        adopt_checkpoint(replica);
        for part in split_change(self.change.clone()) {
            let fingerprint = replica.checkpoint().fingerprint;
            let update = next_update(replica.state().position(), fingerprint, part);
            replica.apply(update).await.map_err(|error| Fatal::new(error.cause(), error))?;
        }
        Ok(())
    }
}

/// A hash that the standby cannot accept would lock out a user whose password still works.
fn with_passwords_of(replicated: &AuthState, archived: &AuthState) -> AuthState {
    let mut wanted = archived.clone();
    for (name, user) in archived.users() {
        if let Some(known) = replicated.users().get(name).filter(|known| known.login == user.login)
        {
            let mut user = user.clone();
            user.password = known.password.clone();
            wanted.insert_user(name.clone(), user);
        }
    }
    wanted
}
