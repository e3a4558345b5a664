//! The check of `attach` that the standby will be as well protected as the primary.

use etcd_syncer_base::text::{Escape as _, Message, ToMessage as _, message};
use etcd_syncer_config::Config;
use etcd_syncer_model::pipeline::plan::auth::{
    CannotEnable, StandbyLogin, Store, check_login, is_limited_user,
};

/// What is known of the primary's auth.
pub(super) struct PrimaryUsers {
    pub(super) is_enabled: bool,
    /// `None` if the primary's login lacks role root.
    pub(super) store: Option<Store>,
}

/// For a standby without auth. `owns_auth` is true if the stream owns all of its users.
pub(super) fn check_enabling(
    config: &Config,
    primary: &PrimaryUsers,
    owns_auth: bool,
) -> Result<(), Message> {
    // A learner receives the users without any permission.
    let is_hidden = primary.store.is_none() && config.source.learner().is_none();
    let obstacle = if !primary.is_enabled {
        return Ok(());
    } else if !owns_auth {
        CannotEnable::NotAllUsers
    } else if is_hidden {
        CannotEnable::HiddenUsers
    } else if config.replica.access == StandbyLogin::NoPassword {
        CannotEnable::NoLogin
    } else {
        return Ok(());
    };
    Err(obstacle.to_message())
}

/// Refuses a login for the standby whose name belongs to an application in the primary. With a
/// password, etcd-syncer's own limited user in the primary may have that name too.
pub(super) fn check_name(config: &Config, primary: &Store) -> Result<(), Message> {
    let name = &config.replica.user;
    let primary = primary.to_state();
    check_login(&primary, name, config.replica.access)?;
    let is_own = config.primary.as_ref().is_some_and(|login| login.user == *name);
    if is_own || !is_limited_user(&primary, name) {
        return Ok(());
    }
    Err(message![
        format!(
            "--standby-user is {}, a user of the primary that would not be replicated",
            name.in_quotes()
        ),
        hint = "choose a name that no application uses"
    ]
    .with_id("login-of-an-application"))
}
