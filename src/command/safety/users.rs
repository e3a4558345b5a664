//! The safety checks of users and auth. The rules are those that the writer enforces. IO.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Escape as _, ToMessage as _, message};
use etcd_syncer_model::pipeline::plan::auth::{
    CannotEnable, Neighbours, StandbyLogin, Store, UserSelection, check_login, check_own_names,
    is_limited_user, names_of,
};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::standby::read_users_of;
use etcd_syncer_replica::{ReplicaOptions, StoredOptions, Tenancy, find_checkpoint, promoted_user};

use super::subject::{Finding, Reached, Subject};
use super::table::Origin;

/// Who else uses a standby, and which users a stream replicates into it.
pub struct Occupancy {
    /// The stream's options, with the selection of users that is in effect.
    pub options: ReplicaOptions,
    /// `None` for a stream that has the standby to itself.
    pub tenancy: Option<Tenancy>,
    pub neighbours: Neighbours,
    /// The standby does not have the stream yet.
    pub is_new: bool,
}

impl Occupancy {
    pub async fn read(
        standby: &Cluster,
        options: &ReplicaOptions,
        primary: ClusterId,
    ) -> Result<Self, Failure> {
        let is_new = find_checkpoint(standby, &options.stream).await?.is_none();
        let mut options = options.clone();
        if !options.scope.is_whole() {
            let stored = StoredOptions::read(standby, &options.stream).await?;
            options.users = Some(stored.selection(&options, is_new));
        }
        let mut tenancy = Tenancy::new(standby, &options, primary);
        let neighbours = match &mut tenancy {
            Some(tenancy) => tenancy.neighbours().await?,
            None => Neighbours::default(),
        };
        Ok(Self { options, tenancy, neighbours, is_new })
    }

    pub fn replicates_all_users(&self) -> bool {
        self.options.has_users() && self.options.users.unwrap_or_default() == UserSelection::All
    }

    /// True if the primary's users and roles replace all others.
    pub fn owns_users(&self) -> bool {
        self.tenancy.is_none() || self.neighbours.is_empty() && self.replicates_all_users()
    }
}

/// Both clusters, if both are configured.
struct Clusters {
    primary: Cluster,
    standby: Cluster,
    occupancy: Occupancy,
}

impl Clusters {
    async fn reach(subject: &Subject<'_>) -> Result<Option<Self>, Finding> {
        let Some(primary) = subject.reach_primary().await? else {
            return Ok(None);
        };
        let Some(Reached { cluster: standby, .. }) = subject.reach_standby().await? else {
            return Ok(None);
        };
        let id = primary.id.unwrap_or(ClusterId::UNKNOWN);
        let occupancy = read(&standby, Occupancy::read(&standby, subject.options, id)).await?;
        Ok(Some(Self { primary: primary.cluster, standby, occupancy }))
    }
}

async fn read<T>(
    cluster: &Cluster,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Finding> {
    request.await.map_err(|failure| Finding::unknown(cluster, &failure))
}

/// `None` if the login lacks role root.
async fn read_as_root<T>(
    cluster: &Cluster,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<Option<T>, Finding> {
    match request.await {
        Ok(response) => Ok(Some(response)),
        Err(Failure::Refused(_)) => Ok(None),
        Err(failure) => Err(Finding::unknown(cluster, &failure)),
    }
}

pub(super) async fn auth(subject: &Subject<'_>) -> Result<(), Finding> {
    let Some(Clusters { primary, standby, occupancy }) = Clusters::reach(subject).await? else {
        return Ok(());
    };
    if !read(&primary, primary.has_enabled_auth()).await?
        || read(&standby, standby.has_enabled_auth()).await?
    {
        return Ok(());
    }
    // A learner receives the users without any permission.
    let is_hidden = subject.origin != Origin::Learner
        && read_as_root(&primary, primary.users()).await?.is_none();
    let obstacle = if !occupancy.replicates_all_users() || occupancy.neighbours.has_residents {
        CannotEnable::NotAllUsers
    } else if is_hidden {
        CannotEnable::HiddenUsers
    } else if subject.options.access == StandbyLogin::NoPassword {
        CannotEnable::NoLogin
    } else {
        return Ok(());
    };
    Err(Finding::refusal(obstacle.to_message()))
}

/// With a password, etcd-syncer's own limited user in the primary may have the same name.
pub(super) async fn own_login(subject: &Subject<'_>) -> Result<(), Finding> {
    let options = subject.options;
    if !options.has_users() {
        return Ok(());
    }
    let Some(Reached { cluster: primary, .. }) = subject.reach_primary().await? else {
        return Ok(());
    };
    let name = &options.user;
    let roles = read_as_root(&primary, primary.roles_of(std::slice::from_ref(name))).await?;
    let Some(roles) = roles.into_iter().flatten().flatten().next() else {
        return Ok(());
    };
    let users = [(name.clone(), roles.into_iter().collect())].into();
    let auth = Store { users, ..Store::default() }.to_state();
    check_login(&auth, name, options.access).map_err(Finding::refusal)?;
    let is_own = subject.primary.is_some_and(|login| login.user == *name);
    if is_own || !is_limited_user(&auth, name) {
        return Ok(());
    }
    let why = message![
        format!(
            "--standby-user is {}, a user of the primary that would not be replicated",
            name.in_quotes()
        ),
        hint = "choose a name that no application uses"
    ];
    Err(Finding::refusal(why.with_id("login-of-an-application")))
}

pub(super) async fn standby_users(subject: &Subject<'_>) -> Result<(), Finding> {
    let Some(Clusters { primary, standby, occupancy }) = Clusters::reach(subject).await? else {
        return Ok(());
    };
    if !occupancy.is_new || !occupancy.options.has_users() || !occupancy.owns_users() {
        return Ok(());
    }
    let listing = async { Ok([primary.users().await?, primary.roles().await?].concat()) };
    if read_as_root(&primary, listing).await?.is_none_or(|names| names.is_empty()) {
        return Ok(());
    }
    let own = read(&standby, read_users_of(&standby)).await?;
    let user = &subject.options.user;
    let logins = [user.clone(), promoted_user(user)];
    check_own_names(names_of(&own.to_state()), &logins).map_err(Finding::refusal)
}
