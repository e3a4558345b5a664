//! What has really happened since the current move began. The checks derive their expectations from
//! this record and from the clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_syncer_fakes::fake_etcd::store::Keys;
use tokio::time::Instant;

use crate::checks::contents::{TenantKeys, of_tenant};
use crate::clients::StrayWrite;
use crate::faults::Incident;
use crate::scenario::{Afterwards, Verb};

#[derive(Default)]
pub(crate) struct History {
    pub(crate) incidents: Vec<Incident>,
    /// The commands that have started.
    pub(crate) commands: Vec<Verb>,
    /// Set if a command of the second operator has failed.
    pub(crate) is_left_unfinished: bool,
    /// Set if a delayed request has raised an alarm.
    pub(crate) has_late_alarm: bool,
    /// When a call first made the primary reject writes.
    pub(crate) frozen_at: Option<Instant>,
    /// How long it took from then until either cluster accepted writes.
    pub(crate) pause: Option<Duration>,
    /// Set once the primary has been stopped or frozen.
    pub(crate) was_primary_interrupted: bool,
    /// When the scenario last made the primary writable. `None` if a process has done so since.
    pub(crate) revived_at: Option<Instant>,
    pub(crate) strays: Vec<StrayWrite>,
    /// By stream.
    pub(crate) openings: BTreeMap<&'static str, Opening>,
    pub(crate) afterwards: Option<Afterwards>,
    pub(crate) is_failing_back: bool,
    /// The old primary's unreplicated keys when the operator confirmed the failback.
    pub(crate) lost_keys: BTreeSet<String>,
    /// The warnings of all commands, and the keys that any status has listed as expired.
    pub(crate) warnings: BTreeSet<String>,
}

/// The moment at which the standby was opened for a stream's clients.
#[derive(Clone)]
pub(crate) struct Opening {
    pub(crate) at: Instant,
    pub(crate) verb: Verb,
    pub(crate) process: usize,
    /// Of the standby.
    pub(crate) revision: i64,
    pub(crate) primary_keys: Keys,
    /// True if the primary accepted writes, and the command had no way to know.
    pub(crate) is_blind: bool,
    /// The keys that still have a stray write from after the fence.
    pub(crate) kept_strays: BTreeSet<String>,
}

impl History {
    /// Forgets the faults of the move, which are over.
    pub(crate) fn begin_failback(&mut self) {
        self.is_failing_back = true;
        self.incidents.clear();
        self.is_left_unfinished = false;
        self.has_late_alarm = false;
    }

    /// True if the operator was promised that the old primary of this stream stays frozen.
    pub(crate) fn must_stay_frozen(&self, stream: &str) -> bool {
        self.openings.get(stream).is_some_and(|opening| freezes(opening.verb))
    }

    /// True if any command has permitted that.
    pub(crate) fn may_be_frozen(&self) -> bool {
        self.commands.iter().copied().any(freezes)
    }

    pub(crate) fn has_warned_of(&self, key: &str) -> bool {
        self.warnings.iter().any(|warning| warning.contains(key))
    }

    pub(crate) fn has_kept_stray(&self, key: &str) -> bool {
        self.openings.values().any(|opening| opening.kept_strays.contains(key))
    }

    pub(crate) fn is_primary_replaced(&self) -> bool {
        self.afterwards.is_some_and(Afterwards::replaces_primary)
    }

    pub(crate) fn were_instances_hindered(&self) -> bool {
        self.incidents.iter().any(Incident::hinders_instances)
    }
}

fn freezes(verb: Verb) -> bool {
    matches!(verb, Verb::Switch | Verb::Promote { fence: true, .. })
}

impl Opening {
    /// Those of a stream's keys that no stray write has taken over.
    pub(crate) fn replicated_keys(&self, keys: &Keys, stream: &str) -> TenantKeys {
        let mut keys = of_tenant(keys, stream);
        keys.retain(|key, _| !self.kept_strays.contains(key));
        keys
    }

    pub(crate) fn relies_on_freeze(&self) -> bool {
        !self.is_blind && !matches!(self.verb, Verb::Promote { force: true, .. })
    }
}
