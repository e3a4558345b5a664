//! The list of safety checks, and how each path that copies keys treats each of them. Pure.

use etcd_syncer_config::{SourceConfig, SourceKind};
use strum::EnumIter;

/// What must hold before the first key is copied, in the order in which failures are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter)]
pub enum SafetyCheck {
    /// All endpoints of the standby belong to one cluster.
    OneStandby,
    /// No stream replicates the same keys in the opposite direction.
    NoCycle,
    /// If the source admits only clients with credentials, the standby is not open to anyone.
    Admission,
    /// If the primary has auth, the standby has it too, or can get it.
    Auth,
    /// The login for the standby does not belong to an application.
    OwnLogin,
    /// The primary's users replace none of the standby's own.
    StandbyUsers,
    /// A failover can freeze the old primary.
    Freeze,
    /// The primary has no keys in the v2 API, which are not replicated.
    NoV2Keys,
}

/// A way in which keys get into a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter)]
pub enum CopyPath {
    Attach,
    Seed,
    /// `run`, for a stream that no instance has written yet.
    FirstRun,
    /// Any later `run`, and a takeover.
    LaterRun,
    Rejoin,
    Resync,
    Replay,
}

/// Where the keys come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter)]
pub enum Origin {
    Learner,
    Watch,
    ZooKeeper,
    /// The command has no connection to the primary: it reads files, or knows only the standby.
    Offline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Situation {
    pub path: CopyPath,
    pub origin: Origin,
    /// False for an archive alone.
    pub has_standby: bool,
    /// The stream shares its keys with other writers.
    pub is_shared: bool,
}

/// What a path does about a check. Each text is the reason for not making it from the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// The path refuses before it copies a key.
    Refuses,
    /// The code that copies enforces the rule by itself.
    Enforced(&'static str),
    /// The stream continues, and `status` fails.
    Reported(&'static str),
    NotApplicable(&'static str),
}

const BY_THE_WRITER: Treatment = Treatment::Enforced(
    "users can change at any time, so the writer halts before the first key or user that is \
     affected",
);
const IN_THE_SEED: Treatment =
    Treatment::Enforced("a seed has the primary's auth and its own login, or is not written");
const KEEPS_RUNNING: Treatment =
    Treatment::Reported("nothing leaks, and stopping the stream would only increase the loss");

impl Origin {
    pub fn of(source: &SourceConfig) -> Self {
        match source {
            SourceConfig::Raft(_) => Self::Learner,
            SourceConfig::Watch(..) => Self::Watch,
            SourceConfig::ZooKeeper(_) => Self::ZooKeeper,
        }
    }

    pub fn of_kind(kind: SourceKind) -> Self {
        if kind.needs_learner() { Self::Learner } else { Self::Watch }
    }
}

impl CopyPath {
    fn can_have(self, origin: Origin) -> bool {
        match self {
            Self::Attach | Self::Rejoin => matches!(origin, Origin::Learner | Origin::Watch),
            Self::Seed | Self::Resync => origin != Origin::ZooKeeper,
            Self::FirstRun | Self::LaterRun => origin != Origin::Offline,
            Self::Replay => origin == Origin::Offline,
        }
    }
}

impl Situation {
    pub fn treatment(self, check: SafetyCheck) -> Treatment {
        use Treatment::NotApplicable;
        if !self.path.can_have(self.origin) {
            return NotApplicable("the command has no such source");
        }
        if !self.has_standby && check != SafetyCheck::NoV2Keys {
            return NotApplicable("there is no standby");
        }
        if check == SafetyCheck::OneStandby {
            return self.of_etcd(check);
        }
        match self.origin {
            Origin::Learner | Origin::Watch => self.of_etcd(check),
            Origin::ZooKeeper => self.of_zookeeper(check),
            Origin::Offline => self.of_offline(check),
        }
    }

    fn of_etcd(self, check: SafetyCheck) -> Treatment {
        use CopyPath::{Attach, FirstRun, LaterRun, Rejoin, Replay, Resync, Seed};
        use SafetyCheck::{
            Admission, Auth, Freeze, NoCycle, NoV2Keys, OneStandby, OwnLogin, StandbyUsers,
        };
        use Treatment::{NotApplicable, Refuses};
        match (check, self.path) {
            (OneStandby | NoCycle | StandbyUsers, Seed) => {
                NotApplicable("the seed replaces the standby, which need not exist yet")
            }
            (OneStandby, Attach | FirstRun | LaterRun | Rejoin | Resync | Replay) => Refuses,

            (NoCycle, LaterRun) if !self.is_shared => {
                NotApplicable("no other stream can have begun to write this one's keys")
            }
            (NoCycle, Attach | FirstRun | LaterRun | Rejoin | Resync) => Refuses,

            (Admission, Attach | Seed | FirstRun | LaterRun | Rejoin | Resync) => Refuses,

            (Auth | StandbyUsers, Attach) => Refuses,
            (Auth, Seed) => IN_THE_SEED,
            (Auth | StandbyUsers, FirstRun | LaterRun | Rejoin | Resync) => BY_THE_WRITER,

            (OwnLogin, LaterRun) => BY_THE_WRITER,
            (Freeze | NoV2Keys, LaterRun) => KEEPS_RUNNING,
            (NoV2Keys, FirstRun) if !self.has_standby => KEEPS_RUNNING,
            (OwnLogin | Freeze | NoV2Keys, Attach | Seed | FirstRun | Rejoin | Resync) => Refuses,

            (_, Replay) => self.of_offline(check),
        }
    }

    fn of_zookeeper(self, check: SafetyCheck) -> Treatment {
        match check {
            SafetyCheck::Admission if self.path == CopyPath::FirstRun => Treatment::Refuses,
            SafetyCheck::Admission => {
                Treatment::Enforced("the source uses no credentials while the standby is open")
            }
            SafetyCheck::OneStandby
            | SafetyCheck::NoCycle
            | SafetyCheck::Auth
            | SafetyCheck::OwnLogin
            | SafetyCheck::StandbyUsers
            | SafetyCheck::Freeze
            | SafetyCheck::NoV2Keys => Treatment::NotApplicable(
                "ZooKeeper has no streams, etcd users or v2 API, and there is no failover from it",
            ),
        }
    }

    fn of_offline(self, check: SafetyCheck) -> Treatment {
        match check {
            SafetyCheck::Auth | SafetyCheck::OwnLogin | SafetyCheck::StandbyUsers => {
                if self.path == CopyPath::Seed { IN_THE_SEED } else { BY_THE_WRITER }
            }
            SafetyCheck::OneStandby
            | SafetyCheck::NoCycle
            | SafetyCheck::Admission
            | SafetyCheck::Freeze
            | SafetyCheck::NoV2Keys => Treatment::NotApplicable(
                "only the running primary shows this, so it is left to the stream's instance",
            ),
        }
    }
}
