//! What the health rule needs to know about a source, in the same terms for every source. Pure.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;

use super::in_sync_limits::LAG_MAX;
use super::verdict::Finding;
use crate::facts::readings::Readings;
use crate::page::state::State;

pub(super) struct SourceFacts {
    pub(super) wording: Wording,
    /// The member id in the alarms, if a move has frozen the primary.
    pub(super) frozen_by: Option<MemberId>,
    /// How long the standby has been behind the primary.
    pub(super) behind: Option<Duration>,
    /// A standby that is behind for longer is not in sync.
    pub(super) behind_max: Duration,
    /// The primary counts the source as a voter.
    pub(super) voter: Option<Finding>,
    /// Replication cannot continue without a snapshot.
    pub(super) needs_snapshot: Option<Finding>,
    /// The source cannot replicate now.
    pub(super) error: Option<Finding>,
    /// The source is connected, but has not delivered anything yet.
    pub(super) nothing_received: Option<Finding>,
    /// The source is replicating, but knows that the standby is missing something.
    pub(super) incomplete: Option<Finding>,
    /// There is no recent evidence that the standby follows the primary's history.
    pub(super) unverified: Option<Finding>,
}

/// The parts of the rule's messages that depend on the source.
pub(super) struct Wording {
    /// What the lag is counted in.
    pub(super) unit: &'static str,
    /// Whom the source expects to hear from.
    pub(super) contact: &'static str,
    pub(super) contact_lost_id: &'static str,
    pub(super) no_contact_yet_id: &'static str,
}

impl SourceFacts {
    /// The facts of a source that is a client of the primary: a watch, or a ZooKeeper session.
    pub(super) fn of_client(readings: &Readings) -> Self {
        let view = &readings.source;
        // A watch can only be late, whereas some nodes of ZooKeeper cannot be written at all.
        let if_incomplete =
            if readings.traits.has_revisions { State::Behind } else { State::Differs };
        Self {
            wording: Wording {
                unit: "update",
                contact: "the primary",
                contact_lost_id: "no-primary-contact",
                no_contact_yet_id: "no-primary-contact-yet",
            },
            frozen_by: view.frozen_by,
            behind: view.behind_since.filter(|_| view.missing > 0).map(|since| readings.age(since)),
            behind_max: LAG_MAX,
            voter: None,
            needs_snapshot: None,
            error: view
                .error
                .clone()
                .map(|error| State::Disconnected.because(error.or_id("source-error"))),
            nothing_received: None,
            incomplete: view.not_in_sync.clone().map(|why| if_incomplete.because(why)),
            unverified: None,
        }
    }
}
