//! The steps of a promotion that concern auth: replaces the stream's user, grants the write
//! permissions, and enables auth.

use etcd_syncer_model::pipeline::plan::auth::{
    AuthCall, FirstPassword, NewPassword, ROOT, WriteAccess,
};

use super::Promoting;
use crate::WriteError;
use crate::auth::promoted_login::promoted_user;
use crate::auth::write_access::set_write_access;
use crate::standby::{Auth, Failure, Standby};
use crate::tenancy::may_enable_auth;

impl<S: Standby + Auth> Promoting<S> {
    /// Switches to a new user and deletes the stream's user, whose delayed unguarded requests could
    /// otherwise still be applied. Does nothing if auth is disabled, for root, which cannot be
    /// deleted, or for a user without the root role, which cannot manage users.
    pub async fn change_user(&mut self, own_user: &str) -> Result<Option<String>, WriteError> {
        self.retry(async |this| this.try_change_user(own_user).await).await
    }

    /// Sets the password of the stream's user while auth is disabled. A seed may have brought a
    /// user of that name with the other site's password, and no instance corrects that if an
    /// operator enables auth after the promotion.
    pub async fn set_own_password(&mut self, own_user: &str) -> Result<(), WriteError> {
        // Root's password is the operator's too.
        if own_user == ROOT {
            return Ok(());
        }
        self.retry(async |this| {
            let standby = this.writer.standby();
            let name = own_user.to_owned();
            if standby.is_auth_enabled().await? || !standby.users().await?.contains(&name) {
                return Ok(());
            }
            let password = NewPassword::OwnUser;
            change(standby, AuthCall::SetPassword { name, password }).await
        })
        .await
    }

    /// Switches to the user that another stream's promotion has created.
    pub fn adopt_user(&mut self, name: &str) {
        self.writer.standby().log_in_as_user(name);
        name.clone_into(&mut self.record.user);
    }

    async fn try_change_user(&mut self, own_user: &str) -> Result<Option<String>, Failure> {
        let standby = self.writer.standby();
        if self.scope.is_shared() || !is_replaceable(standby, own_user).await? {
            return Ok(None);
        }
        let name = promoted_user(own_user);
        replace_user(standby, own_user, &name).await?;
        self.record.user.clone_from(&name);
        Ok(Some(name))
    }

    /// Gives the roles the write permissions that were withheld. True if there were any.
    pub async fn grant_writes(&mut self) -> Result<bool, WriteError> {
        if !self.scope.is_whole() {
            return Ok(false);
        }
        let has_users = self.state.auth().is_used();
        self.retry(async |this| {
            match set_write_access(this.writer.standby(), WriteAccess::Granted).await {
                // The standby has its own users, and the stream has never needed role root.
                Err(failure) if failure.is_permission_denied() && !has_users => Ok(false),
                granted => granted,
            }
        })
        .await
    }

    /// Undoes [`Self::grant_writes`] for a standby that is not opened after all.
    pub async fn withhold_writes(&mut self) -> Result<(), WriteError> {
        if !self.scope.is_whole() || !self.state.auth().is_enabled() {
            return Ok(());
        }
        // The write fails if another command has taken over, which may open the standby.
        self.write_step(self.record.step, Vec::new()).await?;
        self.retry(async |this| {
            set_write_access(this.writer.standby(), WriteAccess::Withheld).await.map(drop)
        })
        .await
    }

    /// Enables auth if it was enabled on the primary. Returns true if auth had to stay disabled,
    /// because no client could log in as root, the users were not replicated, or others use the
    /// standby.
    pub async fn enable_auth(&mut self) -> Result<bool, WriteError> {
        if !self.state.auth().is_enabled() {
            return Ok(false);
        }
        let can_root_log_in =
            !self.unreplicated_passwords.contains(ROOT) && !self.scope.is_shared();
        self.retry(async |this| {
            let standby = this.writer.standby();
            if standby.is_auth_enabled().await? {
                return Ok(false);
            }
            let is_allowed = match standby.client().filter(|_| !this.scope.is_whole()) {
                Some(cluster) => {
                    let primary = this.record.checkpoint.primary;
                    may_enable_auth(cluster, &this.stream, primary).await?
                }
                None => true,
            };
            if !can_root_log_in || !is_allowed {
                return Ok(true);
            }
            change(standby, AuthCall::Enable).await.map(|()| false)
        })
        .await
    }
}

/// Switches back to the stream's user, and deletes the user that replaced it.
///
/// # Errors
/// The standby's error. Safe to repeat.
pub async fn restore_stream_user<S: Auth>(standby: &mut S, own_user: &str) -> Result<(), Failure> {
    if !is_replaceable(standby, own_user).await? {
        return Ok(());
    }
    replace_user(standby, &promoted_user(own_user), own_user).await
}

/// Whether a promotion replaces the stream's user.
pub async fn is_replaceable<S: Auth>(standby: &mut S, own_user: &str) -> Result<bool, Failure> {
    if own_user == ROOT || !standby.is_auth_enabled().await? {
        return Ok(false);
    }
    // Only the root role may list users.
    match standby.users().await {
        Err(failure) if failure.is_permission_denied() => Ok(false),
        listed => listed.map(|_| true),
    }
}

/// Creates user `new` with the root role, logs in as that user, and deletes user `old`.
async fn replace_user<S: Auth>(standby: &mut S, old: &str, new: &str) -> Result<(), Failure> {
    let add = AuthCall::AddUser { name: new.to_owned(), first: FirstPassword::OwnUser };
    let grant = AuthCall::GrantRole { user: new.to_owned(), role: "root".to_owned() };
    // The user may already exist with an old password, replicated from a primary that was itself
    // promoted.
    let password = AuthCall::SetPassword { name: new.to_owned(), password: NewPassword::OwnUser };
    let remove = AuthCall::DeleteUser { name: old.to_owned() };
    for call in [add, password, grant] {
        change(standby, call).await?;
    }
    standby.log_in_as_user(new);
    change(standby, remove).await
}

async fn change<S: Auth>(standby: &mut S, call: AuthCall) -> Result<(), Failure> {
    match standby.change_auth(&[call]).await.pop() {
        Some(Ok(()) | Err(Failure::AlreadyDone(_))) | None => Ok(()),
        Some(Err(failure)) => Err(failure),
    }
}
