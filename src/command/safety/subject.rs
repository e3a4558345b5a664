//! The input and the result of the safety checks, and their connections to both clusters. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::{ClusterConfig, Config, Fencing};
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::ReplicaOptions;

use super::table::{CopyPath, Origin, Situation};

/// The stream that is about to copy keys.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub path: CopyPath,
    pub origin: Origin,
    /// `None` without `--primary-endpoints`.
    pub primary: Option<&'a ClusterConfig>,
    pub target: Target<'a>,
    pub options: &'a ReplicaOptions,
    pub fencing: Fencing,
    /// The source is a tree whose nodes may need the stream's credentials.
    pub is_tree_protected: bool,
}

#[derive(Clone, Copy)]
pub enum Target<'a> {
    Standby(&'a ClusterConfig),
    /// A standby that will start from a seed. It `is_open` if its configuration shows that it will
    /// admit clients without a certificate.
    Planned {
        is_open: bool,
    },
    OnlyArchive,
}

#[derive(Debug)]
pub enum Finding {
    Unsafe(Fatal),
    /// A cluster has not responded, or has rejected the login.
    Unknown(Message),
}

/// A cluster that has responded.
pub(super) struct Reached {
    pub(super) cluster: Cluster,
    /// `None` if the login may not read it.
    pub(super) id: Option<ClusterId>,
}

impl Finding {
    pub(super) fn refusal(why: Message) -> Self {
        Self::Unsafe(Fatal::new(Cause::Failed, why))
    }

    pub(super) fn unknown(cluster: &Cluster, failure: &Failure) -> Self {
        let name = cluster.role().name;
        Self::Unknown(message!["the safety checks cannot read the {name}: ", failure.detail()])
    }
}

impl From<Finding> for Fatal {
    fn from(finding: Finding) -> Self {
        match finding {
            Finding::Unsafe(fatal) => fatal,
            Finding::Unknown(why) => Self::new(Cause::Failed, why),
        }
    }
}

impl<'a> Subject<'a> {
    pub fn of(path: CopyPath, config: &'a Config) -> Self {
        Self {
            path,
            origin: Origin::of(&config.source),
            primary: config.primary.as_ref(),
            target: config.standby.as_ref().map_or(Target::OnlyArchive, Target::Standby),
            options: &config.replica,
            fencing: config.fencing,
            is_tree_protected: config.source.needs_protected_standby(),
        }
    }

    /// For a command that has no connection to the primary.
    pub fn offline(path: CopyPath, target: Target<'a>, options: &'a ReplicaOptions) -> Self {
        Self {
            path,
            origin: Origin::Offline,
            primary: None,
            target,
            options,
            fencing: Fencing::Never,
            is_tree_protected: false,
        }
    }

    pub(super) fn situation(&self) -> Situation {
        Situation {
            path: self.path,
            origin: self.origin,
            has_standby: !matches!(self.target, Target::OnlyArchive),
            is_shared: self.options.scope.is_shared(),
        }
    }

    pub(super) fn standby(&self) -> Option<&'a ClusterConfig> {
        match self.target {
            Target::Standby(standby) => Some(standby),
            Target::Planned { .. } | Target::OnlyArchive => None,
        }
    }

    pub(super) async fn reach_primary(&self) -> Result<Option<Reached>, Finding> {
        reach(self.primary, Role::PRIMARY).await
    }

    pub(super) async fn reach_standby(&self) -> Result<Option<Reached>, Finding> {
        reach(self.standby(), Role::STANDBY).await
    }
}

async fn reach(config: Option<&ClusterConfig>, role: Role) -> Result<Option<Reached>, Finding> {
    let Some(cluster) = config.map(|config| config.cluster(role, Duration::ZERO)) else {
        return Ok(None);
    };
    let id = match cluster.find_reachable_endpoint().await {
        Ok(header) => Some(header.cluster),
        Err(failure) if failure.is_access_denied() => None,
        Err(failure) => return Err(Finding::unknown(&cluster, &failure)),
    };
    Ok(Some(Reached { cluster, id }))
}
