//! Builds the status page from the board's current values, converting times to ages. Its only IO is
//! reading the system clock.

use std::collections::BTreeMap;
use std::time::SystemTime;

use itertools::Itertools as _;
use tokio::time::Instant;

use super::archive::ArchivePage;
use super::board::{Board, Joined, Phase, latest};
use super::certificates::CertificatesPage;
use super::json_schema::{
    BatchPage, BatchesPage, CheckPage, HaltedPage, LossPage, Page, ProofPage, RaftPage,
    RevisionPage, StatePage, TransportPage,
};
use super::learner::LearnerStatus;
use super::legacy_leases::LeasesPage;
use super::members::{MemberPage, members};
use super::phase_name::PhaseName;
use super::scope_keys::KeysPage;
use super::snapshot::SnapshotPage;
use super::source::{SourcePage, SourceView};
use super::state::Verdict;
use super::users::UsersPage;
use super::verdict::Finding;
use crate::etcd::command_hints::Connections;
use crate::etcd::ids::RaftIndex;
use crate::peer::stats::Channel;
use crate::peer::{Stats, Transport};
use crate::pipeline::Tally;
use crate::replica::{AuditResult, BatchStats, ReplicationProgress, RevisionVerifier};
use crate::standby::PeerPort;
use crate::text::Message;

impl ProofPage {
    fn of(proof: &RevisionVerifier, now: Instant) -> Option<Self> {
        proof.last.map(|last| Self {
            index: last.index.0,
            revision: last.revision.0,
            member: last.member.to_string(),
            seconds_ago: age(last.at, now),
        })
    }
}

impl CheckPage {
    fn of(checked: AuditResult, now: Instant) -> Option<Self> {
        checked.finished.map(|finished| Self {
            keys: checked.keys,
            differed: checked.differed,
            left: checked.left,
            seconds_ago: age(finished, now),
        })
    }
}

impl RevisionPage {
    fn of(view: &ReplicationProgress) -> Self {
        Self {
            primary: view.primary_revision.0,
            primary_compact: view.compact_revision.0,
            standby: view.standby_revision,
            // A standby that has replicated nothing yet has no revision in common with the primary.
            is_aligned: view.is_aligned && view.durable > RaftIndex(0),
            strayed_keys: view.misaligned_leased_keys,
            merged: view.merged.map(|merged| [merged.first.0, merged.last.0]),
            standby_compact: view.compacted,
        }
    }
}

impl BatchesPage {
    fn of(progress: &ReplicationProgress) -> Self {
        Self {
            written: progress.batches,
            attempts: progress.attempts,
            last: (&progress.last_batch).into(),
            largest: (&progress.largest_batch).into(),
        }
    }
}

impl StatePage {
    fn of(progress: &ReplicationProgress) -> Self {
        Self {
            keys: progress.keys,
            leases: progress.leases,
            queued_entries: progress.queued,
            ledger_bytes: progress.ledger_bytes,
        }
    }
}

impl LeasesPage {
    /// Derives the figures from other fields of the page.
    fn of(page: &Page) -> Self {
        let changed = |kind| page.entries.get(kind).map_or(0, |tally| tally.with_effect);
        Self {
            held: page.primary_state.leases,
            granted: changed("lease_grant"),
            revoked: changed("lease_revoke"),
            compacted: page.revision.standby_compact,
            ..Self::default()
        }
    }
}

impl Page {
    #[must_use]
    pub fn of(board: &Board, now: Instant) -> Self {
        let (joined, apply) = (latest(&board.joined), latest(&board.replica.follow));
        let (learner, proof) = (latest(&board.learner), latest(&board.proof));
        let source = latest(&board.source);
        let (name, waiting_for, halted) = phase_fields(board.phase.borrow().clone());
        let peer_transport = joined.as_ref().map(|joined| &joined.transport);
        let mut page = Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            stream: board.stream.clone(),
            verdict: Verdict::default(),
            failover_risks: Vec::new(),
            primary_host: board.connections.primary.host(),
            standby_host: board.connections.standby.host(),
            has_passive_instance: false,
            source: SourcePage::of(board.source_name, &source),
            scope: board.scope.clone(),
            scope_keys: KeysPage::of(apply.scope_keys, &name),
            phase: name,
            waiting_for,
            waiting_for_id: None,
            halted,
            promotion: None,
            sites: Vec::new(),
            not_ready: latest(&board.takeover_blocker),
            not_in_sync: None,
            not_in_sync_id: None,
            proof: proof.as_ref().and_then(|proof| ProofPage::of(proof, now)),
            primary_login_error: latest(&board.primary_login_error),
            certificates: board.tls_configs.iter().map(CertificatesPage::of).collect(),
            unix_time: since_1970(SystemTime::now()),
            uptime_seconds: age(board.started, now),
            primary_cluster_id: joined.as_ref().map(|joined| joined.primary.to_string()),
            standby_cluster_id: latest(&board.standby).map(|standby| standby.to_string()),
            primary_releases: joined.as_ref().map_or_else(Vec::new, primary_versions),
            member_id: joined.as_ref().map(|joined| joined.member.to_string()),
            url: board.url.clone(),
            members: member_pages(joined.as_ref(), &learner),
            is_voter: learner.is_voter,
            is_frozen: apply.is_frozen,
            raft: raft(board, &learner, &apply, proof.as_ref(), now),
            lag: None,
            loss: LossPage::default(),
            headroom: None,
            standby_space: latest(&board.standby_space),
            revision: RevisionPage::of(&apply),
            batches: BatchesPage::of(&apply),
            entries: tallies(&apply),
            disagreements: apply.disagreements.iter().map(|index| index.0).collect(),
            check: CheckPage::of(apply.last_audit, now),
            check_every_seconds: board.check_every.map(|every| every.as_secs_f64()),
            stray_writes: latest(&board.replica.strays),
            primary_state: StatePage::of(&apply),
            leases: LeasesPage::default(),
            snapshot: SnapshotPage::of(peer_transport, &board.replica, now),
            transport: transport(peer_transport, &learner),
            standby_trouble: latest(&board.replica.write_error),
            standby_trouble_id: None,
            ordered_writes: board.peer_port.as_ref().map(PeerPort::status),
            standby_users: latest(&board.replica.auth).map(UsersPage::from),
            archive: None,
            commands: Vec::new(),
            events: board.events.pages(now),
        };
        page.derive_health(board, proof.as_ref(), (&learner, &source), now);
        page
    }

    /// Derives readiness, sync state, lag and potential loss from the raw figures.
    fn derive_health(
        &mut self,
        board: &Board,
        proof: Option<&RevisionVerifier>,
        (learner, source): (&LearnerStatus, &SourceView),
        now: Instant,
    ) {
        let (archive, is_passive) = (latest(&board.archive), self.phase == PhaseName::Waiting);
        self.archive = (board.archive_setup.as_ref())
            .map(|it| ArchivePage::of(it, &archive, is_passive, self.unix_time));
        let mut own = if matches!(self.phase, PhaseName::Promoting | PhaseName::Promoted) {
            Some(self.derive_promotion_health(latest(&board.promotion)))
        } else if self.source.traits().has_learner {
            self.derive_raft_health(board, proof, learner, now)
        } else {
            self.derive_source_health(source, now)
        };
        if let Some(archive) = self.only_archive() {
            let seconds = archive
                .restorable_until
                .map(|it| (self.unix_time - it).max(0.0));
            self.loss = LossPage {
                seconds,
                ..LossPage::default()
            };
            // Nothing is installed.
            self.snapshot.take_if(|it| it.index <= self.raft.durable);
        }
        if let Some(counted) = &latest(&board.replica.other_writers.counted) {
            own = own.or(self.add_neighbours(counted));
        }
        let checks = latest(&board.checks);
        self.has_passive_instance = checks.others.can_take_over || checks.others.cannot_take_over;
        self.derive_verdict(own, &checks, now);
        if let Some(survey) = latest(&board.sites) {
            self.add_roles(&survey);
        }
        self.leases = LeasesPage::of(self);
        self.complete_commands(&board.connections);
        let id = |reason: &Option<Message>| reason.as_ref()?.id().map(str::to_owned);
        self.waiting_for_id = id(&self.waiting_for);
        self.not_in_sync_id = id(&self.not_in_sync);
        self.standby_trouble_id = id(&self.standby_trouble);
    }

    fn derive_raft_health(
        &mut self,
        board: &Board,
        proof: Option<&RevisionVerifier>,
        learner: &LearnerStatus,
        now: Instant,
    ) -> Option<Finding> {
        let age_now = |at: Option<Instant>| at.map(|at| age(at, now));
        let missing = board.committed().saturating_sub(self.raft.covered);
        let ages = [learner.behind_since, learner.following_since].map(age_now);
        let own = self.derive_sync_state(proof, missing, ages);
        // While the standby rejects writes, the learner stops responding, so the leader's commit
        // index is not kept up to date here.
        let has_contact = self.known_lag().is_some() && self.standby_trouble.is_none();
        let is_lag_known = self.raft.primary_index.is_some() || has_contact;
        let since = learner.behind_since.or(learner.last_heard);
        self.estimate_loss_and_headroom(
            &board.pace(),
            is_lag_known.then_some(missing),
            age_now(since),
        );
        own
    }

    /// Adds connection options to the commands in all messages, and lists those commands.
    fn complete_commands(&mut self, connections: &Connections) {
        let messages = [
            self.halted.as_mut().map(|halted| &mut halted.reason),
            self.waiting_for.as_mut(),
            self.not_ready.as_mut(),
            self.not_in_sync.as_mut(),
            self.standby_trouble.as_mut(),
            self.lag.as_mut().and_then(|lag| lag.unknown.as_mut()),
            self.loss.unknown.as_mut(),
            self.archive.as_mut().and_then(|it| it.problem.as_mut()),
        ];
        let mut commands = Vec::new();
        let risks = self.failover_risks.iter_mut().map(|it| &mut it.text);
        for message in messages.into_iter().flatten().chain(risks) {
            *message = connections.complete(message);
            commands.extend(message.commands().map(ToString::to_string));
        }
        self.commands = commands.into_iter().unique().collect();
    }
}

impl From<&BatchStats> for BatchPage {
    fn from(batch: &BatchStats) -> Self {
        Self {
            entries: batch.entries,
            ops: batch.ops,
            bytes: batch.bytes,
            txn_seconds: batch.took.as_secs_f64(),
        }
    }
}

fn tallies(progress: &ReplicationProgress) -> BTreeMap<String, Tally> {
    let tallies = progress.tallies.iter();
    tallies.map(|(kind, t)| ((*kind).to_owned(), *t)).collect()
}

/// Seconds from `at` to `now`.
fn age(at: Instant, now: Instant) -> f64 {
    now.saturating_duration_since(at).as_secs_f64()
}

/// Seconds since the Unix epoch.
pub(super) fn since_1970(time: SystemTime) -> f64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_secs_f64()
}

/// Splits a phase into its name, the reason for waiting, and the reason for halting.
fn phase_fields(phase: Phase) -> (PhaseName, Option<Message>, Option<HaltedPage>) {
    match phase {
        Phase::Waiting(what) => (PhaseName::Waiting, Some(what), None),
        Phase::Joining(what) => (PhaseName::Joining, Some(what), None),
        Phase::Contacting(what) => (PhaseName::Contacting, Some(what), None),
        Phase::Streaming => (PhaseName::Streaming, None, None),
        Phase::Installing(waiting_for) => (PhaseName::Installing, waiting_for, None),
        Phase::Promoting => (PhaseName::Promoting, None, None),
        Phase::Promoted => (PhaseName::Promoted, None, None),
        Phase::Halted(halt) => {
            let exit_code = halt.cause.exit_code();
            (
                PhaseName::Halted,
                None,
                Some(HaltedPage {
                    id: halt.reason.id().map(str::to_owned),
                    reason: halt.reason,
                    exit_code,
                }),
            )
        }
    }
}

fn raft(
    board: &Board,
    learner: &LearnerStatus,
    apply: &ReplicationProgress,
    proof: Option<&RevisionVerifier>,
    now: Instant,
) -> RaftPage {
    let durable = learner.durable.0.max(apply.durable.0);
    RaftPage {
        received: learner.received.0,
        committed: learner.committed.0,
        leader_commit: learner.leader_commit.0,
        applied: apply.resolved.0.max(apply.durable.0),
        durable,
        covered: durable.max(board.covered().0),
        acknowledged: learner.acknowledged.0,
        term: learner.term.0,
        leader: learner.leader.map(|leader| leader.to_string()),
        last_heard_seconds: board.last_heard().map(|at| age(at, now)),
        primary_index: proof.and_then(|it| it.committed).map(|index| index.0),
    }
}

fn member_pages(joined: Option<&Joined>, learner: &LearnerStatus) -> Vec<MemberPage> {
    joined.map_or_else(Vec::new, |joined| {
        members(&joined.transport, joined.member, learner.leader)
    })
}

fn primary_versions(joined: &Joined) -> Vec<String> {
    let versions = joined.transport.voter_versions();
    versions.iter().map(ToString::to_string).collect()
}

fn transport(transport: Option<&Transport>, learner: &LearnerStatus) -> TransportPage {
    let stats = transport.map(Transport::stats);
    let value = |counter: fn(&Stats) -> u64| stats.map(counter).unwrap_or_default();
    let received_bytes = Channel::ALL
        .into_iter()
        .map(|channel| {
            let bytes = stats.map_or(0, |stats| stats.bytes_received(channel));
            (channel.name().to_owned(), bytes)
        })
        .collect();
    TransportPage {
        held_bytes: learner.held_bytes,
        received_bytes,
        streams_dialled: value(|stats| stats.streams_dialled.value()),
        streams_served: value(|stats| stats.streams_served.value()),
        rejects_sent: value(|stats| stats.rejects_sent.value()),
        appends_dropped: learner.counts.dropped,
        messages_stale: learner.counts.stale,
        messages_malformed: learner.counts.malformed,
        messages_refused: value(|stats| stats.refused.value()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::thread;
    use std::time::Duration;

    use super::*;

    /// A watch channel blocks new readers while a writer waits, so a reader that takes a second
    /// guard of the same channel deadlocks with that writer.
    #[test]
    fn a_page_is_built_while_the_board_is_written() {
        for source_name in ["raft", "watch"] {
            let mut board = Board::new("test", String::new(), Vec::new());
            board.source_name = source_name;
            let (board, (done, is_done)) = (Arc::new(board), mpsc::channel());
            let written = Arc::downgrade(&board);
            thread::spawn(move || {
                while let Some(board) = written.upgrade() {
                    board.clear();
                    board.sample(Instant::now());
                    board.takeover_blocker.send_replace(None);
                    board.primary_login_error.send_replace(None);
                }
            });
            thread::spawn(move || {
                let pages = (0..20_000).map(|_| Page::of(&board, Instant::now()));
                done.send(pages.filter(|page| page.stream == "test").count())
            });
            let built = is_done.recv_timeout(Duration::from_secs(60));
            assert_eq!(built, Ok(20_000), "deadlock with the source {source_name}");
        }
    }
}
