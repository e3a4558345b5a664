//! The records of two sites, and the table that derives their roles. Pure.

use std::ops::Index;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::topology::Topology;
use etcd_syncer_model::pipeline::freeze::{self, GuardPolicy};

/// The smallest jump of the revision that counts as a restore with `--bump-revision`. It is large,
/// because behind a load balancer, a site's index may come from a member that lags by many entries.
const BUMP_MIN: u64 = 100_000;

/// One end of the direction in which a command or an instance would replicate or move clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The cluster at `--primary-endpoints`, whatever its role is by now.
    Source,
    /// The cluster at `--standby-endpoints`, or the site that a command names.
    Target,
}

/// What a cluster contains. Records that came with a backup of the other site count as absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contents {
    #[default]
    Empty,
    /// Keys, and no record of the stream.
    Data,
    /// A standby's checkpoint.
    Checkpoint,
    Promoting,
    Promoted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteState {
    pub cluster: ClusterId,
    pub revision: i64,
    pub index: u64,
    /// The member id in the alarms of a freeze.
    pub frozen_by: Option<MemberId>,
    /// Also set if a freeze has only one of its two alarms, after a kill or a delayed request. The
    /// site may then still accept some writes from clients, but no record.
    pub alarm_by: Option<MemberId>,
    /// True if etcd has raised its own NOSPACE alarm. The site keeps its role, but rejects puts.
    pub is_full: bool,
    pub contents: Contents,
    /// The cluster from which the record says that this one was replicated.
    pub partner: Option<ClusterId>,
    /// How far a standby's checkpoint is in the partner's history. Zero if that is unknown.
    pub replicated: Position,
    /// For a promoted site, the partner's last revision that the promotion has allowed for.
    pub opened_above: i64,
    /// True for a standby whose primary is known to have another history, as after a restore.
    pub has_diverged: bool,
    /// True for a former primary that has a checkpoint, but not yet the data of the new primary.
    pub is_rejoining: bool,
    /// When the record's checkpoint was written, in Unix seconds.
    pub written_at: u64,
    /// False if the partner had no data yet at the record's position.
    pub had_data: bool,
    /// When an operator last chose this site, in Unix seconds: the key `open`.
    pub chosen_at: Option<u64>,
    /// When the other site may have been chosen: the key `other-open`.
    pub other_chosen_at: Option<u64>,
    /// Set until the other site has rejoined: the key `guard`.
    pub guard: Option<GuardPolicy>,
    /// False if the records were written with a flat file, and so lack the key `site`.
    pub is_named: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub revision: i64,
    pub index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    pub why: Message,
    /// The cluster runs, and rejects the login or the connection.
    pub is_refused: bool,
    /// The cluster is one of the pair, and its records give it or the stream another name.
    pub is_misnamed: bool,
    /// How to create the login that the site has rejected.
    pub login_hint: Option<Box<Message>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The site's name, or else a host.
    pub name: String,
    pub reading: Result<SiteState, Unreadable>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    pub stream: String,
    pub source: Site,
    pub target: Site,
    pub topology: Topology,
}

/// The roles of both sites. The `End` in a variant identifies the site that is the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Roles {
    /// The other site is its standby.
    Protected(End),
    /// The other site has a checkpoint, but its rejoin is not finished.
    Rejoining(End),
    /// The other site was replaced, and must not accept writes.
    Replaced(End),
    /// A move to the other site is not finished.
    Moving(End),
    /// One site cannot be read, so nothing may be claimed, frozen or routed on this basis.
    Presumed(End),
    Undecided,
}

impl End {
    pub const BOTH: [Self; 2] = [Self::Source, Self::Target];

    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::Source => Self::Target,
            Self::Target => Self::Source,
        }
    }
}

impl Position {
    /// False if this position cannot be in the history of `site`.
    pub(super) fn can_precede(self, site: &SiteState) -> bool {
        let Self { revision, index } = self;
        // Each revision takes an entry, unless a restore has bumped the revision.
        let entries = site.index.saturating_sub(index);
        let is_bumped = index > 0 && site.revision.abs_diff(revision) > entries + BUMP_MIN;
        revision <= site.revision && index <= site.index && !is_bumped
    }
}

impl SiteState {
    pub fn is_frozen(&self) -> bool {
        self.frozen_by.is_some()
    }

    /// True if the site could be the primary as it is.
    pub fn is_candidate(&self) -> bool {
        matches!(self.contents, Contents::Data | Contents::Promoted)
    }

    pub fn is_writable_candidate(&self) -> bool {
        self.is_candidate() && !self.is_frozen()
    }

    #[must_use]
    pub fn without_records(self) -> Self {
        Self {
            contents: Contents::Data,
            is_rejoining: false,
            partner: None,
            chosen_at: None,
            guard: None,
            ..self
        }
    }

    pub fn follows(&self, primary: &Self) -> bool {
        self.contents == Contents::Checkpoint
            && self.partner == Some(primary.cluster)
            && !self.has_diverged
    }

    /// True if this standby's position cannot be in `primary`'s history, as after a restore of the
    /// primary. Read `primary` after this site, or ordinary replication could appear to be ahead.
    pub fn is_ahead_of(&self, primary: &Self) -> bool {
        self.follows(primary) && !self.replicated.can_precede(primary)
    }

    /// The roles, if this site at `end` is the primary of `other`.
    fn roles_as_primary(&self, other: &Self, end: End, stream: &str) -> Option<Roles> {
        let is_followed = other.follows(self);
        let is_new = self.contents == Contents::Empty && !other.had_data;
        if !self.is_candidate() && !is_new {
            return None;
        }
        // The other site is being promoted. If it has a freeze alarm, that promotion can be neither
        // finished nor aborted, so it does not count as a move.
        if other.contents == Contents::Promoting && other.alarm_by.is_none() {
            return Some(Roles::Moving(end));
        }
        if let Some(member) = self.frozen_by.or(self.alarm_by) {
            // A frozen site is still the primary only during a switchover to its own standby.
            // Otherwise it was restored from a frozen backup, or a later move has replaced it.
            let is_for_other = freeze::is_for(member, other.cluster, stream);
            return (is_followed && is_for_other).then_some(Roles::Moving(end));
        }
        match other.contents {
            // This site was promoted and still guards the other, whose rejoin is unfinished. But if
            // the other does not follow this site, and wrote its checkpoint after this site was
            // chosen, the key `guard` is stale: it was restored from a backup.
            Contents::Checkpoint | Contents::Promoting if self.guard.is_some() => (is_followed
                || self.chosen_at > Some(other.written_at))
            .then_some(Roles::Rejoining(end)),
            // The standby follows another cluster or history, because this site was restored or
            // rebuilt. The standby may have the only copy of the data, so an operator must choose.
            Contents::Checkpoint | Contents::Promoting if !is_followed => None,
            Contents::Checkpoint | Contents::Promoting => Some(match other.alarm_by {
                Some(_) => Roles::Rejoining(end),
                None => Roles::Protected(end),
            }),
            // Neither site is a standby, so the later choice wins, provided that its site still
            // claims the role. Otherwise emptying the primary, which erases its `chosen_at`, would
            // make the outdated site the primary again.
            Contents::Empty | Contents::Data | Contents::Promoted => {
                (self.claims() && self.chosen_at > other.chosen_at).then_some(Roles::Replaced(end))
            }
        }
    }

    /// True if the site says that it has replaced the other one.
    pub fn claims(&self) -> bool {
        self.is_writable_candidate() && self.guard.is_some()
    }

    fn presumed_roles(&self, end: End) -> Option<Roles> {
        match self.contents {
            Contents::Checkpoint | Contents::Promoting => Some(Roles::Presumed(end.other())),
            Contents::Data | Contents::Promoted if !self.is_frozen() => Some(Roles::Presumed(end)),
            Contents::Empty | Contents::Data | Contents::Promoted => None,
        }
    }
}

impl Index<End> for Survey {
    type Output = Site;

    fn index(&self, end: End) -> &Site {
        match end {
            End::Source => &self.source,
            End::Target => &self.target,
        }
    }
}

impl Survey {
    pub fn state(&self, end: End) -> Option<&SiteState> {
        self[end].reading.as_ref().ok()
    }

    pub fn contents(&self, end: End) -> Option<Contents> {
        Some(self.state(end)?.contents)
    }

    /// True if the site is a standby, or its promotion is not finished.
    pub fn is_standby(&self, end: End) -> bool {
        matches!(self.contents(end), Some(Contents::Checkpoint | Contents::Promoting))
    }

    /// A site that runs, and rejects the login or the connection.
    pub fn refusing(&self) -> Option<End> {
        let refuses = |end: &End| self[*end].reading.as_ref().is_err_and(|why| why.is_refused);
        End::BOTH.into_iter().find(refuses)
    }

    pub fn end_of(&self, cluster: ClusterId) -> Option<End> {
        let has_id = |end: &End| self.state(*end).is_some_and(|state| state.cluster == cluster);
        End::BOTH.into_iter().find(has_id)
    }

    pub fn roles(&self) -> Roles {
        let as_seen_from = |end: End| match self.state(end.other()) {
            _ if self.is_one_cluster() => None,
            Some(other) => self.state(end)?.roles_as_primary(other, end, &self.stream),
            None => self.state(end)?.presumed_roles(end),
        };
        End::BOTH.into_iter().find_map(as_seen_from).unwrap_or(Roles::Undecided)
    }

    pub fn is_one_cluster(&self) -> bool {
        let cluster = |end| self.state(end).map(|state| state.cluster);
        cluster(End::Source).is_some() && cluster(End::Source) == cluster(End::Target)
    }

    /// The primary, if the other site has to rejoin it.
    pub fn unprotected(&self) -> Option<End> {
        match self.roles() {
            Roles::Rejoining(primary) | Roles::Replaced(primary) => Some(primary),
            Roles::Presumed(primary) => self.state(primary)?.claims().then_some(primary),
            Roles::Protected(_) | Roles::Moving(_) | Roles::Undecided => None,
        }
    }

    /// The site that has the other one as its standby, also during a move.
    pub fn replicated(&self) -> Option<End> {
        let has_standby = |end: &End| self.is_standby(end.other());
        End::BOTH.into_iter().find(has_standby).filter(|_| self.unprotected().is_none())
    }

    /// The site to which an abort would return. The abort itself checks that the other site was
    /// never opened, and explains how to unfreeze the primary if it cannot.
    pub fn primary_after_abort(&self) -> Option<End> {
        let is_frozen_alone = |end: &End| {
            self.state(end.other()).is_none()
                && self.state(*end).is_some_and(|state| state.alarm_by.is_some())
        };
        self.replicated().or_else(|| End::BOTH.into_iter().find(is_frozen_alone))
    }

    /// True if this site has data and accepts writes, and the other one is empty.
    pub fn serves_alone(&self, end: End) -> bool {
        self.contents(end.other()) == Some(Contents::Empty)
            && self.state(end).is_some_and(SiteState::is_writable_candidate)
    }

    /// The site whose rejoin has stopped halfway, if its primary cannot be read.
    pub fn stranded(&self) -> Option<End> {
        let Roles::Presumed(primary) = self.roles() else {
            return None;
        };
        let standby = primary.other();
        self.state(standby)?.is_rejoining.then_some(standby)
    }

    /// The site that instances look after: the primary that they replicate, or the replaced one
    /// that they guard.
    pub fn followed(&self) -> Option<End> {
        self.unprotected().map(End::other).or(self.roles().primary())
    }

    /// The site whose writes the archive needs. `before` is the last result.
    pub fn archived(&self, before: Option<End>) -> Option<End> {
        // If the roles are undecided although the other site is a standby, this site has lost data.
        // The operator may discard it, so it is not archived.
        let is_eligible = |end: &End| {
            self.state(*end).is_some_and(SiteState::is_writable_candidate)
                && self.contents(end.other()) != Some(Contents::Checkpoint)
        };
        let eligible = Vec::from_iter(End::BOTH.into_iter().filter(is_eligible));
        match (self.roles().primary(), &eligible[..]) {
            (Some(primary), _) | (None, &[primary]) => Some(primary),
            (None, _) => before.filter(|end| is_eligible(end) || self.state(*end).is_none()),
        }
    }

    /// True if both sites accept writes, and one of them has been promoted.
    pub fn has_split_brain(&self) -> bool {
        let states = End::BOTH.map(|end| self.state(end));
        !self.is_one_cluster()
            && states.iter().all(|state| state.is_some_and(SiteState::is_writable_candidate))
            && states.iter().flatten().any(|state| state.claims())
    }

    /// True if the target was promoted, and its old primary has since got beyond the revisions that
    /// the promotion allowed for.
    pub fn has_outrun_promotion(&self) -> bool {
        let (Some(old), Some(new)) = (self.state(End::Source), self.state(End::Target)) else {
            return false;
        };
        new.contents == Contents::Promoted
            && new.partner == Some(old.cluster)
            && old.contents != Contents::Checkpoint
            && old.revision > new.opened_above
    }

    /// The `chosen_at` for a new primary: `now`, or later if this host's clock is behind a choice
    /// that either site has recorded.
    pub fn next_choice(&self, now: u64) -> u64 {
        let earlier = End::BOTH.into_iter().filter_map(|end| {
            let state = self.state(end)?;
            let is_not_following =
                self.state(end.other()).is_some_and(|other| !state.follows(other));
            let own = state.chosen_at.or(is_not_following.then_some(state.written_at));
            own.max(state.other_chosen_at)
        });
        earlier.map(|time| time.saturating_add(1)).fold(now, u64::max)
    }
}

impl Roles {
    pub fn primary(self) -> Option<End> {
        match self {
            Self::Protected(primary)
            | Self::Rejoining(primary)
            | Self::Replaced(primary)
            | Self::Moving(primary)
            | Self::Presumed(primary) => Some(primary),
            Self::Undecided => None,
        }
    }
}
