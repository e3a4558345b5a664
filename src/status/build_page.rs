//! Builds the status page from the board's readings and their health, converting times to ages.

use std::collections::BTreeMap;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::text::Message;
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::Tally;
use etcd_syncer_net::peer::stats::Channel;
use etcd_syncer_net::peer::{Stats, Transport};
use etcd_syncer_replica::RAISED_MAX;
use etcd_syncer_replica::standby::PeerPort;
use etcd_syncer_replica::{AuditResult, BatchStats, ReplicationProgress, RevisionVerifier};
use etcd_syncer_roles::{Roles, Survey};
use itertools::Itertools as _;
use strum::IntoEnumIterator as _;
use tokio::time::Instant;

use super::facts::board::Board;
use super::facts::checks::FormerPrimary;
use super::facts::instance_facts::{Joined, latest};
use super::facts::learner::LearnerStatus;
use super::facts::readings::Readings;
use super::health::Health;
use super::health::role_verdict::replaced_by_archive;
use super::page::application_endpoint::ApplicationEndpointPage;
use super::page::certificates::CertificatesPage;
use super::page::json_schema::{
    BatchPage, BatchesPage, CheckPage, HaltedPage, LagPage, LossPage, Page, ProofPage, RaftPage,
    RevisionPage, StatePage, TransportPage,
};
use super::page::members::{MemberPage, members};
use super::page::phase::Phase;
use super::page::promotion::PromotionPage;
use super::page::scope_keys::KeysPage;
use super::page::sites::SitePage;
use super::page::source::{SourcePage, SourceRow, SourceView};
use super::page::state::{State, Verdict};
use super::page::users::UsersPage;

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
    fn of(audit: AuditResult, now: Instant) -> Option<Self> {
        audit.finished.map(|finished| Self {
            keys: audit.keys,
            differed: audit.differed,
            left: audit.left,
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
            is_too_far_below: !view.is_aligned
                && view.standby_revision > 0
                && view.primary_revision.0 - view.standby_revision > RAISED_MAX,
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

impl Page {
    pub fn of(board: &Board, now: Instant) -> Self {
        let readings = Readings::of(&board.facts, now);
        let health = Health::decide(&readings);
        let mut page = Self::of_figures(board, &readings, health.lag.clone());
        page.add_health(&health, &readings);
        page.estimate_loss_and_headroom(&readings, &health, &board.write_rate.lock());
        if let Some(promotion) = &readings.promotion {
            page.add_promotion(promotion);
        } else if !readings.traits.has_learner {
            page.add_source_figures(&readings.source);
        }
        if readings.only_archive().is_some() {
            page.is_frozen |= readings.checks.former_primary == Some(FormerPrimary::Frozen);
            // Without a standby, a snapshot is not installed.
            page.snapshot.take_if(|snapshot| snapshot.index <= readings.durable);
        }
        if let Some(counts) = &readings.other_writers {
            page.source.add_other_writers(counts);
        }
        if let Some(upstream) = &readings.checks.upstream {
            let text = message![
                "this stream is part of a chain: ",
                upstream.describe(),
                ", so a switchover is refused"
            ];
            page.source.rows.push(SourceRow::limit("chain", text));
        }
        page.verdict = page.present_verdict(&health, &readings);
        if page.not_in_sync.is_none() && matches!(readings.phase, Phase::Streaming) {
            for site in &mut page.sites {
                site.advance_to(page.revision.primary, page.revision.standby);
            }
        }
        page.complete_commands(&board.facts.connections);
        page
    }

    /// A page that has no conclusions yet.
    fn of_figures(board: &Board, readings: &Readings, lag: LagPage) -> Self {
        let Readings { joined, progress, learner, proof, phase, .. } = readings;
        let now = readings.now;
        let others = &readings.checks.others;
        let write_error = readings.write_error.as_ref().map(|error| &error.message);
        let named_sites = readings.sites.as_ref().filter(|survey| survey.topology.is_pair());
        let peer_transport = joined.as_ref().map(|joined| &joined.transport);
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            stream: board.facts.stream.clone(),
            verdict: Verdict::default(),
            failover_risks: Vec::new(),
            application_endpoint: None,
            primary_host: board.facts.connections.primary.host(),
            standby_host: board.facts.connections.standby.host(),
            endpoints: board.facts.connections.endpoints(),
            has_passive_instance: others.can_take_over || others.cannot_take_over,
            source: SourcePage::of(board.facts.source_name, &readings.source),
            scope: board.scope.clone(),
            scope_keys: KeysPage::of(progress.scope_keys, &phase.name()),
            phase: phase.name(),
            waiting_for: phase.waiting_for().cloned(),
            waiting_for_id: phase.waiting_for().and_then(id_of),
            halted: halted(phase),
            promotion: None,
            sites: named_sites.map(SitePage::both).unwrap_or_default(),
            not_ready: None,
            not_in_sync: None,
            not_in_sync_id: None,
            proof: proof.as_ref().and_then(|proof| ProofPage::of(proof, now)),
            primary_login_error: readings.primary_login_error.clone(),
            certificates: board.tls_configs.iter().map(CertificatesPage::of).collect(),
            unix_time: readings.unix_time,
            uptime_seconds: age(board.facts.started, now),
            primary_cluster_id: joined.as_ref().map(|joined| joined.primary.to_string()),
            standby_cluster_id: latest(&board.facts.standby).map(|standby| standby.to_string()),
            primary_releases: joined.as_ref().map_or_else(Vec::new, primary_versions),
            member_id: joined.as_ref().map(|joined| joined.member.to_string()),
            url: board.url.clone(),
            members: member_pages(joined.as_ref(), learner),
            is_voter: learner.is_voter,
            is_frozen: progress.frozen_by.is_some(),
            raft: raft(readings),
            lag,
            loss: LossPage::default(),
            headroom: None,
            standby_space: latest(&board.standby_space),
            revision: RevisionPage::of(progress),
            batches: BatchesPage::of(progress),
            entries: tallies(progress),
            disagreements: progress.disagreements.iter().map(|index| index.0).collect(),
            check: CheckPage::of(progress.last_audit, now),
            check_every_seconds: board.check_every.map(|every| every.as_secs_f64()),
            stray_writes: readings.strays.clone(),
            primary_state: StatePage::of(progress),
            snapshot: readings.snapshot.clone(),
            transport: transport(peer_transport, learner),
            standby_trouble: write_error.cloned(),
            standby_trouble_id: write_error.and_then(id_of),
            ordered_writes: board.peer_port.as_ref().and_then(PeerPort::reported_status),
            needs_ordered_writes: progress.needs_ordered_writes,
            standby_users: latest(&board.facts.replica.auth).map(UsersPage::from),
            archive: readings.archive.clone(),
            changed_settings: latest(&board.changed_settings),
            commands: Vec::new(),
            events: board.events.pages(now),
        }
    }

    fn add_health(&mut self, health: &Health, readings: &Readings) {
        self.not_ready.clone_from(&health.not_ready);
        self.not_in_sync = health.finding().map(|finding| finding.why.clone());
        self.not_in_sync_id = self.not_in_sync.as_ref().and_then(id_of);
        if let (Some(survey), Some(old)) = (&readings.sites, replaced_by_archive(readings)) {
            self.sites.iter_mut().for_each(|site| site.note_replaced(&survey[old.end].name));
        }
        let route = readings.checks.application_route.as_ref();
        self.application_endpoint =
            route.map(|route| ApplicationEndpointPage::of(route, &self.sites, &self.phase));
        if readings.promotion.is_none() {
            let state = State::of(health.by_replication.as_ref());
            self.failover_risks = self.find_risks(state, &readings.checks, readings.now);
        }
    }

    fn add_promotion(&mut self, promotion: &PromotionPage) {
        self.check_every_seconds = None;
        self.ordered_writes = None;
        self.needs_ordered_writes = false;
        self.promotion = Some(PromotionPage {
            summary: promotion.summarize(),
            warnings: promotion.warn(),
            ..promotion.clone()
        });
    }

    /// Fills in the fields that a learner would provide.
    fn add_source_figures(&mut self, view: &SourceView) {
        self.primary_cluster_id = view.primary.map(|primary| primary.to_string());
        // The alert for a stalled stream compares these two fields.
        self.raft.leader_commit = self.raft.durable + view.missing;
        self.is_frozen = view.frozen_by.is_some();
        self.transport.held_bytes = view.held_bytes;
        self.transport.received_bytes = [(self.source.name.clone(), view.received_bytes)].into();
    }

    fn present_verdict(&self, health: &Health, readings: &Readings) -> Verdict {
        let state = State::of(health.finding());
        let is_by_roles = health.by_roles.is_some();
        let has_warnings = match &self.promotion {
            Some(promotion) => !promotion.warnings.is_empty(),
            None => !is_by_roles && !self.failover_risks.is_empty(),
        };
        let mut verdict = Verdict::new(state, has_warnings, self.archive.as_ref());
        let roles = readings.sites.as_ref().map(Survey::roles);
        if is_by_roles && state == State::Promoted && matches!(roles, Some(Roles::Protected(_))) {
            "Not replicated by this instance".clone_into(&mut verdict.headline);
        }
        verdict
    }

    /// Adds connection options to the commands in all messages, and lists those commands.
    fn complete_commands(&mut self, connections: &Connections) {
        let messages = [
            self.halted.as_mut().map(|halted| &mut halted.reason),
            self.waiting_for.as_mut(),
            self.not_ready.as_mut(),
            self.not_in_sync.as_mut(),
            self.standby_trouble.as_mut(),
            self.lag.unknown.as_mut(),
            self.loss.unknown.as_mut(),
            self.archive.as_mut().and_then(|archive| archive.problem.as_mut()),
        ];
        let mut commands = Vec::new();
        let risks = self.failover_risks.iter_mut().map(|risk| &mut risk.text);
        let of_guard = self
            .promotion
            .iter_mut()
            .flat_map(|promotion| promotion.warnings.iter_mut().chain([&mut promotion.summary]));
        let alarms =
            self.certificates.iter_mut().filter_map(|connection| connection.alarm.as_mut());
        let warnings = risks.chain(of_guard).chain(alarms);
        for message in messages.into_iter().flatten().chain(warnings) {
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
    progress.tallies.iter().map(|(kind, tally)| ((*kind).to_owned(), *tally)).collect()
}

/// Seconds from `at` to `now`.
fn age(at: Instant, now: Instant) -> f64 {
    now.saturating_duration_since(at).as_secs_f64()
}

fn id_of(reason: &Message) -> Option<String> {
    reason.id().map(str::to_owned)
}

fn halted(phase: &Phase) -> Option<HaltedPage> {
    let Phase::Halted(halt) = phase else {
        return None;
    };
    Some(HaltedPage {
        id: id_of(&halt.reason),
        reason: halt.reason.clone(),
        exit_code: halt.cause.exit_code(),
    })
}

fn raft(readings: &Readings) -> RaftPage {
    let Readings { learner, progress, .. } = readings;
    RaftPage {
        received: learner.received.0,
        committed: learner.committed.0,
        leader_commit: learner.leader_commit.0,
        applied: progress.resolved.0.max(progress.durable.0),
        durable: readings.durable,
        covered: readings.covered,
        acknowledged: learner.acknowledged.0,
        term: learner.term.0,
        leader: learner.leader.map(|leader| leader.to_string()),
        last_heard_seconds: readings.last_heard.map(|at| age(at, readings.now)),
        primary_index: readings
            .proof
            .as_ref()
            .and_then(|proof| proof.committed)
            .map(|index| index.0),
    }
}

fn member_pages(joined: Option<&Joined>, learner: &LearnerStatus) -> Vec<MemberPage> {
    joined.map_or_else(Vec::new, |joined| members(&joined.transport, joined.member, learner.leader))
}

fn primary_versions(joined: &Joined) -> Vec<String> {
    let versions = joined.transport.voter_versions();
    versions.iter().map(ToString::to_string).collect()
}

fn transport(transport: Option<&Transport>, learner: &LearnerStatus) -> TransportPage {
    let stats = transport.map(Transport::stats);
    let value = |counter: fn(&Stats) -> u64| stats.map(counter).unwrap_or_default();
    let received = |channel| stats.map_or(0, |stats| stats.bytes_received(channel));
    let received_bytes = Channel::iter().map(|channel| (channel.to_string(), received(channel)));
    TransportPage {
        held_bytes: learner.held_bytes,
        received_bytes: received_bytes.collect(),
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

    use etcd_syncer_base::command_hints::{ConfigFile, NamedSite};

    use super::*;

    #[test]
    fn the_guards_warnings_name_the_options_of_a_site() {
        let mut board = Board::new("test", String::new(), Vec::new());
        board.facts.connections.standby.site = Some(NamedSite {
            topology: etcd_syncer_base::topology::Topology::Pair,
            name: "berlin".to_owned(),
            file: ConfigFile::default(),
        });
        let mut page = Page::of(&board, Instant::now());
        page.add_promotion(&PromotionPage {
            error: Some("check --standby-user".into()),
            ..PromotionPage::default()
        });
        page.complete_commands(&board.facts.connections);
        let warnings = page.promotion.unwrap().warnings;
        assert!(warnings[0].ends_with("sites.berlin.user"), "{warnings:?}");
    }

    /// A watch channel blocks new readers while a writer waits, so a reader that takes a second
    /// guard of the same channel deadlocks with that writer.
    #[test]
    fn a_page_is_built_while_the_board_is_written() {
        for source_name in ["raft", "watch"] {
            let mut board = Board::new("test", String::new(), Vec::new());
            board.facts.source_name = source_name;
            let board = Arc::new(board);
            let (done, is_done) = mpsc::channel();
            let written = Arc::downgrade(&board);
            thread::spawn(move || {
                while let Some(board) = written.upgrade() {
                    board.clear();
                    board.sample(Instant::now());
                    board.facts.takeover_blocker.send_replace(None);
                    board.facts.primary_login_error.send_replace(None);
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
