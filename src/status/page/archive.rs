//! The archive's section of the status page. Pure.

use etcd_syncer_archive::write::{ArchiveStatus, Concern, Restorable};
use etcd_syncer_archive::{Feed, Policy};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_base::time::Timestamp;
use indicatif::HumanBytes;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

/// An idle primary's archive advances twice in this time.
const AGE_MAX_SECONDS: f64 = 75.0;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ArchivePage {
    pub url: String,
    pub has_standby: bool,
    /// The newest restorable time, in seconds since the Unix epoch. Only the instance that
    /// archives knows it.
    pub restorable_until: Option<f64>,
    /// The start of the range that ends at `restorable_until`. Earlier ranges may precede a gap.
    pub restorable_from: Option<f64>,
    /// What this instance archives.
    pub feed: Option<Feed>,
    pub summary: String,
    /// Entries that wait for their upload.
    pub spool_bytes: u64,
    /// Why the latest writes cannot be restored, or another failure of archiving.
    pub problem: Option<Message>,
    /// True if the only problem is that no restorable state has been verified yet.
    pub is_starting: bool,
    /// Why a plain `restore` would not choose this instance's timeline.
    pub warning: Option<Message>,
    /// The oldest time to which the log can restore, in seconds since the Unix epoch.
    pub oldest_restorable: Option<f64>,
    /// The retention that is in force. `None` if it is off, or if this instance does not archive.
    pub retention_seconds: Option<u64>,
    /// Which states within the retention can no longer be restored.
    pub lost_history: Option<Message>,
    /// What else needs an operator, although the latest writes are archived.
    pub notices: Vec<Message>,
    /// The IDs of the instance's keys. The first one encrypts. Empty without encryption.
    pub keys: Vec<String>,
    /// For the verdict. Other readers have `warning`.
    #[serde(skip)]
    pub(crate) replacement: Option<Replacement>,
}

/// The archive's evidence that a promotion has replaced the cluster that this instance archives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replacement {
    pub(crate) replaced: ClusterId,
    pub(crate) by: ClusterId,
    pub(crate) at: Timestamp,
}

/// The configured archive of an instance.
#[derive(Clone, Debug)]
pub struct ArchiveSetup {
    pub url: String,
    pub has_standby: bool,
}

impl ArchivePage {
    /// True if archiving has a problem. Starting is none: after a move, an instance waits to see
    /// whether another one archives, and the newest restorable time shows if none does.
    pub(crate) fn is_failing(&self) -> bool {
        self.problem.is_some() && !self.is_starting
    }

    /// Everything that needs an operator, other than `problem`.
    pub fn warnings(&self) -> impl Iterator<Item = &Message> {
        self.warning.iter().chain(&self.lost_history).chain(&self.notices)
    }

    pub(crate) fn of(
        setup: &ArchiveSetup,
        status: &ArchiveStatus,
        is_passive: bool,
        now: f64,
    ) -> Self {
        // A passive instance archives a watch if the active one does not record.
        let is_passive = status.is_written_elsewhere || is_passive && status.feed.is_none();
        let restorable = status.restorable.filter(|_| !is_passive && !status.lacks_key());
        let through = match status.feed {
            Some(Feed::Events) => "; recording a watch",
            Some(Feed::Log) | None => "",
        };
        let range = match restorable {
            Some(Restorable { from, until, .. }) => {
                let age = (now - until.unix_seconds()).max(0.0);
                format!("restorable until {until} ({age:.0} s ago), without a gap since {from}")
            }
            None if is_passive => "written by another instance".to_owned(),
            None => {
                "not verified by this instance yet, but earlier states may be restorable".to_owned()
            }
        };
        let pending = match status.spool_bytes {
            0 => String::new(),
            bytes => format!("; {} not uploaded yet", HumanBytes(bytes)),
        };
        let encryption = match status.keys.as_slice() {
            [] => "; not encrypted".to_owned(),
            [only] => format!("; encryption key {only}"),
            [first, others @ ..] => {
                let others = others.iter().join(", ");
                format!("; encryption key {first}, and {others} for reading")
            }
        };
        let policy = status.policy.filter(|_| !is_passive);
        let kept = policy.map_or_else(String::new, |policy| format!("; {}", policy.describe()));
        // All tasks fail with an unavailable store, and the first one's error is enough.
        let errors = status.errors.values().unique_by(|error| error.id().unwrap_or(error));
        let failure =
            errors.cloned().reduce(|all, next| all.with_detail(&format!("; {}", next.cause())));
        let failure = failure.or_else(|| why_not_current(status, now).filter(|_| !is_passive));
        let is_verified = restorable.is_some() && !status.needs_base;
        let is_starting = failure.is_none() && !is_passive && !is_verified;
        let unverified = is_starting.then(|| {
            let why = message!["the latest writes are not verified to be restorable yet"];
            why.with_id("archive-starting")
        });
        let mut concerns = status.warnings.clone();
        Self {
            oldest_restorable: status.oldest.filter(|_| !is_passive).map(Timestamp::unix_seconds),
            retention_seconds: policy
                .filter(|policy| policy.period != Policy::OFF)
                .map(|policy| policy.period.as_secs()),
            lost_history: concerns.remove(&Concern::LostHistory),
            notices: concerns.into_values().collect(),
            url: setup.url.clone(),
            has_standby: setup.has_standby,
            restorable_until: restorable.map(|range| range.until.unix_seconds()),
            restorable_from: restorable.map(|range| range.from.unix_seconds()),
            feed: status.feed,
            summary: range + through + &pending + &encryption + &kept,
            keys: status.keys.iter().map(ToString::to_string).collect(),
            spool_bytes: status.spool_bytes,
            problem: failure.or(unverified),
            is_starting,
            warning: restorable.and_then(|_| warn_of_rivals(status)),
            replacement: restorable.and_then(|own| {
                let rivals = status.rivals.iter();
                let promoted = rivals.filter_map(|it| Some((it.promoted_at?, it.timeline.cluster)));
                let (at, by) = promoted.max()?;
                Some(Replacement { replaced: own.timeline.cluster, by, at })
            }),
        }
    }
}

fn why_not_current(status: &ArchiveStatus, now: f64) -> Option<Message> {
    if let Some(obstacle) = status.obstacle.as_ref().filter(|_| status.needs_base) {
        let why = message!["the latest writes cannot be restored until the next base: ", obstacle];
        return Some(why.with_id("archive-unrestorable"));
    }
    let age = now - status.restorable?.until.unix_seconds();
    let why = if age > AGE_MAX_SECONDS {
        message!["the archive has not advanced for {age:.0} s"]
    } else if age < -AGE_MAX_SECONDS {
        message!["the archive has not advanced since the clock was set back"]
    } else {
        return None;
    };
    Some(why.with_id("archive-behind"))
}

/// The primary's own timeline gets no command: after a loss, it has only an empty cluster.
fn warn_of_rivals(status: &ArchiveStatus) -> Option<Message> {
    if let Some(successor) = status.rivals.iter().find(|rival| rival.promoted_at.is_some()) {
        let (timeline, until) = (successor.timeline, successor.until);
        let warning = message![
            "the archived cluster was replaced: a promoted standby has continued the archive in \
             timeline {timeline}, up to {until}",
            hint = "keep clients away from the replaced cluster (runbook split-brain.md)"
        ];
        return Some(warning.with_id("archive-other-history"));
    }
    let rivals = status.rivals.iter().map(|rival| rival.timeline).join(", ");
    let mut warning = message![
        "the primary does not continue the archive's timeline {rivals}, which is kept, so a restore \
         has to choose"
    ];
    for rival in &status.rivals {
        let restore = Command::syncer("restore restored.db").option("timeline", rival.timeline);
        warning = warning.with_hint(message![
            format!("if the primary has lost its data, restore the state of {}: ", rival.until),
            restore
        ]);
    }
    let warning = warning.with_hint("otherwise give each cluster its own --archive or --stream");
    (!rivals.is_empty()).then(|| warning.with_id("archive-other-history"))
}
