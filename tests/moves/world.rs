//! The state of one run that all its parts share: the clusters, the faults in effect, and the
//! record of what happened.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer::pipeline::reserved;
use etcd_syncer::text::Side;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clients::Lock;
use crate::fake_etcd::FakeEtcd;
use crate::network::{CallKind, Cut, Role};
use crate::scenario::{Scenario, Verb};

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) started: Instant,
    pub(crate) primary: FakeEtcd,
    pub(crate) standby: FakeEtcd,
    pub(crate) second_operator: UnboundedSender<Verb>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// Set once an operator fails over from a running primary that the command could not reach. The
    /// command has warned of split brain then, and nothing more is promised.
    pub(crate) is_unchecked: bool,
    /// Set if a command of the second operator has failed.
    pub(crate) is_left_unfinished: bool,
    /// True while calls are numbered, and can trigger faults.
    pub(crate) is_counting: bool,
    pub(crate) command_calls: Vec<CallKind>,
    /// How often commands have sent each request, by the last finished step and the method.
    pub(crate) sent: BTreeMap<(&'static str, String, Bytes), usize>,
    pub(crate) instance_calls: usize,
    /// Set once the primary's URL leads to the standby.
    pub(crate) is_redirected: bool,
    pub(crate) cuts: Vec<Cut>,
    /// The number of faults that have happened.
    pub(crate) faults: usize,
    /// When the last of them ends.
    pub(crate) healed_at: Option<Instant>,
    /// Cancelling a token kills the process.
    pub(crate) processes: Vec<(Role, CancellationToken)>,
    /// The number of commands that have started, and of those that have ended.
    pub(crate) commands: (usize, usize),
    /// The id of the last step that a command has finished.
    pub(crate) last_step: &'static str,
    /// When the primary stopped accepting writes, and when it accepted them again.
    pub(crate) pause: (Option<Instant>, Option<Instant>),
    /// Set once replication could resume only from a snapshot, which the fake does not have.
    pub(crate) needs_snapshot: bool,
    /// The keys whose put the primary has acknowledged. Each is written once.
    pub(crate) acknowledged: Vec<String>,
    pub(crate) locks: Vec<Lock>,
    /// The warnings of all commands, and the keys that any status has listed as expired.
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) violations: Vec<String>,
}

impl World {
    pub(crate) fn new(scenario: Scenario, second_operator: UnboundedSender<Verb>) -> Arc<Self> {
        Arc::new(Self {
            primary: FakeEtcd::start(0xa, scenario.version),
            standby: FakeEtcd::start(0xb, scenario.version),
            scenario,
            started: Instant::now(),
            second_operator,
            state: Mutex::default(),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn cluster(&self, side: Side) -> &FakeEtcd {
        match side {
            Side::Primary => &self.primary,
            Side::Standby => &self.standby,
        }
    }

    /// The tenants that have a stream, which has the tenant's name.
    pub(crate) fn streams(&self) -> &'static [&'static str] {
        &["blue", "green", "red"][..self.scenario.streams]
    }

    /// The revision at which the standby was opened for a stream's clients.
    pub(crate) fn opened_in(&self, stream: &str) -> Option<i64> {
        let standby = self.standby.lock();
        let key = standby.store.keys.get(&*reserved::open_key(stream));
        key.map(|key| key.create_revision)
    }

    /// The number of streams for which the standby is open.
    pub(crate) fn open_streams(&self) -> usize {
        let streams = self.streams().iter();
        streams.filter_map(|it| self.opened_in(it)).count()
    }

    /// Records a violation of the named property, unless it `holds`.
    pub(crate) fn require(&self, holds: bool, property: &str, detail: impl FnOnce() -> String) {
        if !holds && !self.state().is_unchecked {
            let violation = format!("{property}: {}", detail());
            tracing::error!("VIOLATION: {violation}");
            self.state().violations.push(violation);
        }
    }

    /// Records that a fault is in effect for this long.
    pub(crate) fn heal_after(&self, time: Duration) {
        let mut state = self.state();
        state.healed_at = state.healed_at.max(Some(Instant::now() + time));
    }

    /// Lets the next command meet the current faults too, and then ends them. Simulating the rest
    /// of a long outage would only take time.
    pub(crate) fn shorten_faults(&self) {
        let (mut state, end) = (self.state(), Instant::now() + Duration::from_secs(25));
        if state.commands.0 == state.commands.1 {
            state
                .cuts
                .iter_mut()
                .for_each(|cut| cut.until = cut.until.min(end));
            state.healed_at = state.healed_at.map(|at| at.min(end));
        }
    }

    pub(crate) fn is_healed(&self) -> bool {
        let state = self.state();
        let (started, ended) = state.commands;
        started == ended && state.healed_at.is_none_or(|at| at <= Instant::now())
    }
}
