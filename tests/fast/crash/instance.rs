//! A simulated instance for the crash tests. It runs the real `Replica` from first contact on, but
//! the test supplies the entries and snapshots instead of a primary.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_fakes::auth_model::SYNCER_USER;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_model::pipeline::resolve::{DigestKey, ResolverSettings, Rules, Version};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::pipeline::{ApplyRules, CommittedEntry, HistoryPolicy};
use etcd_syncer_replica::install::SnapshotFile;
use etcd_syncer_replica::standby::{Auth, Leases, Standby};
use etcd_syncer_replica::{
    Claimable, ClaimedPrimary, FILES_REPLAY_LIMIT, FollowEnd, Input, ReplayLimit, Replica,
    ReplicaControl, ReplicaOptions, ReplicaStatus, RevisionMode,
};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::connection::FaultyConnection;

pub(crate) const STREAM: &str = "s";
pub(crate) const PRIMARY: ClusterId = ClusterId(1);
pub(crate) const MEMBER: MemberId = MemberId(9);

/// The settings of an instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) sizes: LedgerSizes,
    /// How many entries arrive at once. The next ones arrive when these are durable.
    pub(crate) at_a_time: usize,
    pub(crate) revisions: RevisionMode,
}

/// An instance that has claimed the standby, and waits for the test to supply entries or a
/// snapshot.
pub(crate) struct Process<S = FaultyConnection> {
    setup: Setup,
    pub(crate) replica: Replica<S>,
    pub(crate) shown: ReplicaStatus,
    pub(crate) control: ReplicaControl,
}

pub(crate) fn rules() -> Rules {
    Rules::of(Version::new(3, 6, 14)).unwrap()
}

pub(crate) fn settings(digest_key: DigestKey, voters: usize) -> ResolverSettings {
    ResolverSettings { digest_key, lease_ttl_min: 2, rules: rules(), voters }
}

/// Claims the standby as a starting instance does, and returns the `Replica`.
pub(crate) async fn claim_standby<S: Standby + Leases>(standby: S) -> Result<Replica<S>, Fatal> {
    take_with(standby, options(RevisionMode::Any), Default::default()).await
}

/// Like `take`, but keeps an aligned standby aligned, as a promotion does.
pub(crate) async fn claim_keeping_alignment<S: Standby + Leases>(
    standby: S,
) -> Result<Replica<S>, Fatal> {
    take_with(standby, options(RevisionMode::Same), Default::default()).await
}

fn options(revisions: RevisionMode) -> ReplicaOptions {
    ReplicaOptions {
        site: None,
        stream: STREAM.to_owned(),
        scope: Arc::new(Scope::all()),
        history: HistoryPolicy::Keep,
        batch_ops_max: 100,
        batch_bytes_max: 1 << 20,
        compaction: CompactionPolicy::Follow,
        users: None,
        is_configured: false,
        revisions,
        exact_replay_max: FILES_REPLAY_LIMIT,
        check_every: None,
        stray_file: None,
        obeys_resync: true,
        user: SYNCER_USER.to_owned(),
        access: StandbyLogin::Password,
        is_primary_login: false,
    }
}

async fn take_with<S: Standby + Leases>(
    standby: S,
    options: ReplicaOptions,
    (shown, control): (ReplicaStatus, ReplicaControl),
) -> Result<Replica<S>, Fatal> {
    let stop = CancellationToken::new();
    let primary = ClaimedPrimary { cluster: PRIMARY, rules: rules() };
    let searching = Claimable::inspect(standby, options, primary, &stop, |_| {});
    let found = searching.await?.unwrap().of_member(MEMBER);
    let found = found.controlled_by(control);
    Ok(found.take(shown, &stop).await?.unwrap())
}

impl<S: Standby + Auth + Leases> Process<S> {
    pub(crate) async fn begin(standby: S, setup: Setup) -> Self {
        Self::begin_with(standby, setup, options(setup.revisions)).await
    }

    /// Starts an instance that compares the standby's keys with the ledger on request.
    pub(crate) async fn begin_checking(standby: S, setup: Setup) -> Self {
        let options = ReplicaOptions {
            check_every: Some(Duration::from_secs(3600)),
            ..options(setup.revisions)
        };
        Self::begin_with(standby, setup, options).await
    }

    /// Starts an instance that merges a backlog whose exact replay would take longer than `after`.
    pub(crate) async fn begin_merging(standby: S, setup: Setup, after: Duration) -> Self {
        Self::begin_with_limit(standby, setup, ReplayLimit::Fixed(after)).await
    }

    pub(crate) async fn begin_with_limit(standby: S, setup: Setup, limit: ReplayLimit) -> Self {
        let options = ReplicaOptions { exact_replay_max: limit, ..options(setup.revisions) };
        Self::begin_with(standby, setup, options).await
    }

    async fn begin_with(standby: S, setup: Setup, options: ReplicaOptions) -> Self {
        let shown = ReplicaStatus::default();
        let control = ReplicaControl::default();
        let channels = (shown.clone(), control.clone());
        let mut replica = Box::pin(take_with(standby, options, channels)).await.unwrap();
        replica.set_ledger_sizes(setup.sizes);
        Self { setup, replica, shown, control }
    }

    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        self.replica.checkpoint()
    }

    /// Applies the entries, and returns when the standby has all of them.
    pub(crate) async fn stream(&mut self, entries: Vec<CommittedEntry>) {
        let (entries_in, entries_out) = mpsc::unbounded_channel();
        let (durable, seen) = watch::channel(self.checkpoint().index);
        tokio::spawn(feed(entries, self.setup.at_a_time, entries_in, seen));
        let never = CancellationToken::new();
        let end = Box::pin(self.follow(entries_out, durable, &never)).await;
        assert!(matches!(end, FollowEnd::Closed), "{end}");
    }

    /// Applies entries that all arrive at once, followed by the end of the input.
    pub(crate) async fn stream_last(&mut self, entries: Vec<CommittedEntry>) {
        let (entries_in, entries_out) = mpsc::unbounded_channel();
        entries_in.send(entries).unwrap();
        drop(entries_in);
        let durable = watch::Sender::new(self.checkpoint().index);
        let never = CancellationToken::new();
        let end = self.follow(entries_out, durable, &never).await;
        assert!(matches!(end, FollowEnd::Closed), "{end}");
    }

    /// Applies entries that all arrive at once, with the input left open, until `stopping`
    /// completes.
    pub(crate) async fn stream_until(
        &mut self,
        entries: Vec<CommittedEntry>,
        stopping: impl Future<Output = ()>,
    ) -> FollowEnd {
        let (entries_in, entries_out) = mpsc::unbounded_channel();
        entries_in.send(entries).unwrap();
        let durable = watch::Sender::new(self.checkpoint().index);
        let stop = CancellationToken::new();
        let stopping = async {
            stopping.await;
            stop.cancel();
        };
        let following = self.follow(entries_out, durable, &stop);
        tokio::join!(following, stopping).0
    }

    async fn follow(
        &mut self,
        entries: mpsc::UnboundedReceiver<Vec<CommittedEntry>>,
        durable: watch::Sender<RaftIndex>,
        stop: &CancellationToken,
    ) -> FollowEnd {
        let (_rules, apply_rules) = watch::channel(Ok(ApplyRules::Fixed(rules())));
        let input = Input {
            entries,
            durable,
            primary: None,
            apply_rules,
            hurry: None,
            interrupted: CancellationToken::new(),
        };
        Box::pin(self.replica.follow(input, stop)).await
    }

    /// Installs a snapshot.
    pub(crate) async fn install(&mut self, target: SnapshotFile) {
        tokio::select! {
            biased;
            installed = self.replica.install(target, rules()) => installed.unwrap(),
            () = tick() => unreachable!("the clock runs forever"),
        };
    }
}

/// Advances the paused clock while a blocking thread reads a snapshot. Tokio does not auto-advance
/// during blocking tasks.
async fn tick() {
    loop {
        std::thread::sleep(Duration::from_micros(200));
        tokio::time::advance(Duration::from_millis(20)).await;
    }
}

/// Sends `at_a_time` entries at once, and waits until they are durable before sending more.
async fn feed(
    entries: Vec<CommittedEntry>,
    at_a_time: usize,
    entries_in: mpsc::UnboundedSender<Vec<CommittedEntry>>,
    mut durable: watch::Receiver<RaftIndex>,
) {
    for some in entries.chunks(at_a_time) {
        let last = some[some.len() - 1].entry.index;
        if entries_in.send(some.to_vec()).is_err() {
            return;
        }
        if durable.wait_for(|index| *index >= last).await.is_err() {
            return;
        }
    }
}
