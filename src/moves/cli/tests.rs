//! Tests the summary and the progress that `promote` and `switch` print.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::command_hints::{ConfigFile, Connections, NamedSite};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::text::message;
use etcd_syncer_command::old_primary::primary_status::{
    MemberResponse, PrimaryStatus, QueriedMember, QueryError, Status,
};
use etcd_syncer_config::Fencing;
use etcd_syncer_config::Hook;
use etcd_syncer_harness::report_wording::{Cases, changed, printed};
use etcd_syncer_model::ledger::checkpoint::{
    Basis, Checkpoint, Phase, Promotion, PromotionStep, RecordedSource,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::standby::Guard;
use etcd_syncer_replica::{StoredRecord, unix_now};

use super::progress::StepPrinter;
use super::several;
use super::summary::Summary;
use crate::step_timings::{FinishedStep, StepKind};
use crate::{Assessment, Caveat, ClientImpact, Forecast, Handover, LostContact, RecoveryOptions};

const PRIMARY: ClusterId = ClusterId(0xa);
const FREEZE: MemberId = MemberId(0xf);

/// The input of a summary. Standby b has replicated primary a up to index 10, revision 4.
struct Input {
    assessment: Assessment,
    clients: Option<ClientImpact>,
    caveats: Vec<Caveat>,
    locked_out: BTreeSet<String>,
    recovery: RecoveryOptions,
    handover: Handover,
    is_switchover: bool,
    is_detailed: bool,
    is_one_of_several: bool,
}

type Response = Result<MemberResponse, QueryError>;

/// A member that has this many entries beyond the standby, each with a revision.
fn member(ahead: u8, has_quorum: bool, frozen_by: &[MemberId]) -> Response {
    let status = Some(Status {
        cluster: PRIMARY,
        member: MemberId(1),
        has_leader: has_quorum,
        index: RaftIndex(10 + u64::from(ahead)),
        revision: 4 + i64::from(ahead),
        version: "3.6.0".to_owned(),
        database_bytes: 20_480,
        frozen_by: frozen_by.to_vec(),
    });
    Ok(MemberResponse { status, has_quorum, voters: vec![MemberId(1), MemberId(2)] })
}

fn healthy(ahead: u8) -> Response {
    member(ahead, true, &[])
}

fn without_quorum(ahead: u8) -> Response {
    member(ahead, false, &[])
}

fn down() -> Response {
    Err(QueryError::Silent("no response".into()))
}

fn failover(members: &[Response]) -> Input {
    let members = members.iter().cloned().zip(1..).map(|(response, number)| QueriedMember {
        endpoint: format!("http://p{number}"),
        response,
    });
    let assessment = Assessment {
        chosen_at: 0,
        lost_contact: LostContact::default(),
        repeats_blindly: false,
        has_leftover_freeze: false,
        is_unguarded: false,
        moves_stopped_keys: false,
        are_survivors_frozen: false,
        cluster: ClusterId(0xb),
        checkpoint: Checkpoint {
            index: RaftIndex(10),
            revision: Revision(4),
            time: unix_now() - 5,
            ..Checkpoint::initial(PRIMARY, [0; 32], Scope::all().prefixes().clone())
        },
        promotion: None,
        primary: PrimaryStatus { members: members.collect() },
    };
    Input {
        assessment,
        clients: Some(ClientImpact::Beyond),
        caveats: Vec::new(),
        locked_out: BTreeSet::new(),
        recovery: RecoveryOptions::default(),
        handover: Handover::default(),
        is_switchover: false,
        is_detailed: false,
        is_one_of_several: false,
    }
}

fn switchover(clients: ClientImpact) -> Input {
    Input { clients: Some(clients), is_switchover: true, ..failover(&[healthy(0)]) }
}

impl Input {
    /// An earlier run of the command has reached `step`.
    fn resumed(mut self, step: PromotionStep) -> Self {
        if self.is_switchover {
            self.assessment.checkpoint.frozen = Some(FREEZE);
            self.assessment.primary.members[0].response = member(0, true, &[FREEZE]);
        }
        let promotion = Promotion {
            checkpoint: self.assessment.checkpoint.clone(),
            time: unix_now() - 2,
            step,
            fenced_at: 4,
            user: String::new(),
            raised_to: 0,
            strayed_keys: 0,
            rewritten_keys: 0,
        };
        self.assessment.promotion =
            Some(StoredRecord { record: promotion, guard: Guard::WrittenAt(4) });
        self.clients = None;
        self
    }

    fn with(self, change: impl FnOnce(&mut Self)) -> Self {
        changed(self, change)
    }

    fn text(self) -> String {
        let connections = changed(Connections::default(), |connections| {
            connections.standby.endpoints = vec!["http://s1".to_owned()];
            connections.stream = "default".to_owned();
        });
        let summary = Summary {
            assessment: &self.assessment,
            forecast: &Forecast {
                incoming_streams: Vec::new(),
                tokens_hang: false,
                repeated_puts: None,
                clients: self.clients,
                missing_at_least: self.assessment.missing(),
                missing_about: self.assessment.backlog(),
                caveats: self.caveats,
                is_primary_checked: self.assessment.primary.writability().is_known(),
                pause_seconds: None,
                archive: None,
            },
            locked_out: &self.locked_out,
            recovery: &self.recovery,
            handover: &self.handover,
            connections: &connections,
            is_switchover: self.is_switchover,
            is_detailed: self.is_detailed,
            is_one_of_several: self.is_one_of_several,
        };
        printed(|out| summary.print(out))
    }
}

#[test]
fn summary_of_a_failover() {
    let mut cases = Cases::default();
    let mut case = |heading, input: Input| cases.add(heading, &input.text());
    case("no --primary-endpoints", failover(&[]));
    case("no member responds", failover(&[down()]));
    let equal = || failover(&[without_quorum(0), down()]);
    case("a survivor without quorum is not ahead", equal());
    let watched = equal().with(|input| {
        input.assessment.checkpoint.source = RecordedSource::Watch(None);
        input.is_detailed = true;
    });
    case("the same for a watch source, with --dry-run", watched);
    let ahead = || failover(&[without_quorum(3)]);
    case("a survivor is 3 entries ahead", ahead());
    let accepted = ahead().with(|input| input.recovery.accepts_loss = true);
    case("the same with --accept-loss", accepted);
    let no_login = Ok(MemberResponse { status: None, has_quorum: false, voters: Vec::new() });
    case("a survivor refuses the login", failover(&[no_login]));
    let live = || failover(&[healthy(1)]);
    case("--force: the primary is healthy, 1 entry ahead", live());
    let fenced = live().with(|input| input.handover.fencing = Fencing::IfAllClients);
    case("the same with the default of --fence-primary", fenced);
    let frozen = failover(&[member(0, true, &[FREEZE])]).with(|input| {
        input.assessment.checkpoint.frozen = Some(FREEZE);
        input.assessment.are_survivors_frozen = true;
        input.clients = Some(ClientImpact::Same);
        input.is_detailed = true;
    });
    case("the standby has replicated a freeze; --dry-run", frozen);
    let from_files = failover(&[]).with(|input| {
        input.recovery.data_dirs = vec!["/mnt/etcd".into()];
        input.assessment.checkpoint.time = 0;
    });
    case("--data-dir; the checkpoint has no time", from_files);
    let behind = || failover(&[]).with(|input| input.assessment.checkpoint.backlog = 70);
    case("the checkpoint records a backlog of 70 entries", behind());
    let installing = behind().with(|input| {
        input.assessment.checkpoint.phase =
            Phase::Installing { index: RaftIndex(80), term: Term(2), basis: Basis::Revisions };
    });
    case("the same during a snapshot installation", installing);
    let interrupted = behind().resumed(PromotionStep::Fenced);
    case("repeated after an interruption; backlog of 70", interrupted);
    let finished = failover(&[]).resumed(PromotionStep::Open);
    case("repeated after it has finished", finished);
    cases.assert("failover_summary");
}

#[test]
fn summary_of_a_switchover() {
    use ClientImpact::{Ahead, Below, Merged, MergedButLocks, Same, SameButLocks};
    let mut cases = Cases::default();
    cases.add("a healthy primary", &switchover(Same).text());
    for clients in [Same, SameButLocks, Merged, MergedButLocks, Ahead, Below] {
        let input = switchover(clients).with(|input| input.is_detailed = true);
        cases.add(&format!("--dry-run, impact {clients:?}"), &input.text());
    }
    let warned = switchover(Same).with(|input| {
        input.handover.on_open = Some(Hook {
            command: "move-clients --token=hunter2".to_owned(),
            timeout: Duration::from_secs(60),
        });
        input.locked_out.insert("alice".to_owned());
        let subject = "keys";
        let text = message!["a caveat", hint = "its remedy"];
        input.caveats.push(Caveat::new(subject, text));
    });
    let heading = "--on-open with a token, a caveat, a password is not replicated";
    cases.add(heading, &warned.text());
    let interrupted = || switchover(Same).resumed(PromotionStep::Granted);
    cases.add("repeated after an interruption", &interrupted().text());
    let streams = [
        ("new", switchover(Same)),
        ("merged", switchover(Merged)),
        ("interrupted", interrupted()),
        ("open", switchover(Same).resumed(PromotionStep::Open)),
    ];
    let texts = streams.map(|(stream, input)| {
        let text = input.with(|input| input.is_one_of_several = true).text();
        (stream, text.into_bytes())
    });
    let heading = "--all-streams: each stream is named after its state";
    cases.add(heading, &several::merge(texts));
    cases.assert("switchover_summary");
}

#[test]
fn internal_steps_are_printed_only_if_verbose_or_slow() {
    let steps = [
        ("a", 0.5, StepKind::Detail),
        ("b", 0.5, StepKind::Progress),
        ("c", 1.5, StepKind::Detail),
        ("d", 1.5, StepKind::Detail),
        ("e", 0.0, StepKind::Warning),
    ];
    let steps = steps.map(|(what, seconds, kind)| FinishedStep {
        id: "step",
        what: what.into(),
        seconds,
        kind,
    });
    let print = |is_verbose| {
        let mut progress = StepPrinter::new(is_verbose, &Connections::default());
        printed(|out| steps.iter().try_for_each(|step| progress.print(step, out)))
    };
    assert_eq!(print(false), "   1.00 s  b\n   3.00 s  d\n   0.00 s  WARNING: e\n");
    assert_eq!(print(true).matches(" [step]\n").count(), steps.len());
}

#[test]
fn with_sites_a_step_names_the_options_of_the_file() {
    let mut connections = Connections::default();
    connections.primary.site = Some(NamedSite {
        topology: etcd_syncer_base::topology::Topology::Pair,
        name: "paris".to_owned(),
        file: ConfigFile::default(),
    });
    let step = FinishedStep {
        id: "step",
        what: "check --primary-user".into(),
        seconds: 0.0,
        kind: StepKind::Warning,
    };
    let line = printed(|out| StepPrinter::new(false, &connections).print(&step, out));
    assert_eq!(line, "   0.00 s  WARNING: check sites.paris.user\n");
}
