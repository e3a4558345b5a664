//! Tests the text that `promote` and `switch` print.

use std::collections::BTreeSet;

use super::progress::Progress;
use super::report_text::{print_headline, print_outcome};
use super::summary::Summary;
use crate::command::primary_status::{MemberResponse, PrimaryStatus, Status};
use crate::command::switchover::step_timings::{FinishedStep, StepKind};
use crate::command::switchover::{
    Assessment, ClientImpact, Forecast, Handover, PromotionReport, RecoveryOptions,
};
use crate::etcd::command_hints::{ConnectionFlags, Connections};
use crate::etcd::ids::{ClusterId, RaftIndex, Revision};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::scope::Scope;
use crate::replica::Attached;

const PRIMARY: ClusterId = ClusterId(0xa);
const STANDBY: ClusterId = ClusterId(0xb);

fn text(print: impl FnOnce(&mut Vec<u8>) -> std::io::Result<()>) -> String {
    let mut out = Vec::new();
    print(&mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// The summary for a primary with this many healthy members at `--primary-endpoints`.
fn summary(
    members: usize,
    clients: ClientImpact,
    is_switchover: bool,
    is_detailed: bool,
) -> String {
    let status = Status {
        cluster: PRIMARY,
        index: RaftIndex(10),
        revision: 4,
        version: "3.6.0".to_owned(),
        database_bytes: 0,
        frozen_by: Vec::new(),
    };
    let member = MemberResponse {
        status: Some(status),
        has_quorum: true,
    };
    let assessment = Assessment {
        cluster: STANDBY,
        checkpoint: Checkpoint {
            index: RaftIndex(10),
            revision: Revision(4),
            ..Checkpoint::initial(PRIMARY, [0; 32], Scope::all().prefixes().clone())
        },
        promotion: None,
        primary: PrimaryStatus {
            members: vec![("http://a".to_owned(), Ok(member)); members],
        },
    };
    let summary = Summary {
        assessment: &assessment,
        forecast: &Forecast {
            clients: Some(clients),
            missing_at_least: None,
            missing_about: None,
            caveats: Vec::new(),
            is_primary_checked: members > 0,
        },
        locked_out: &BTreeSet::new(),
        recovery: &RecoveryOptions::default(),
        handover: &Handover::default(),
        connections: &Connections::default(),
        is_one_of_several: false,
        is_switchover,
        is_detailed,
    };
    text(|out| summary.print(out))
}

fn switchover_report() -> PromotionReport {
    PromotionReport {
        stream: "default".to_owned(),
        standby: STANDBY,
        primary: PRIMARY,
        index: 10,
        revision: 4,
        written_at: 0,
        brought_over: 0,
        missing_at_least: None,
        missing_about: None,
        leases: Attached::default(),
        users_without_password: Vec::new(),
        alarms: Vec::new(),
        user: None,
        is_open_to_anybody: false,
        has_auth: false,
        has_leases: false,
        elevated_user: None,
        is_primary_checked: true,
        is_primary_fenced: true,
        on_open: None,
        standby_revision: 4,
        clients: ClientImpact::Same,
        told_up_to: None,
        is_planned: true,
        seconds_without_writes: Some(0.2),
        steps: Vec::new(),
    }
}

fn result(report: &PromotionReport) -> String {
    text(|out| {
        print_headline(std::slice::from_ref(report), None, out)?;
        print_outcome(report, &ConnectionFlags::default(), false, out)
    })
}

#[test]
fn an_ordinary_switchover_prints_a_few_lines() {
    let summary = summary(3, ClientImpact::Same, true, false);
    let labels = Vec::from_iter(summary.lines().map(|line| line.split_at(12).0.trim_end()));
    assert_eq!(labels, ["Standby:", "Primary:", "Data loss:", "Clients:"]);
    assert!(summary.contains("Data loss:  none\n"), "{summary}");
    let result = result(&switchover_report());
    assert!(result.trim().lines().count() <= 7, "{result}");
    assert!(result.contains(&format!("Cluster {STANDBY} now accepts writes.")));
    for words in ["Data loss: none.", "disarms alarms", "stale reads"] {
        assert!(result.contains(words), "{result}");
    }
}

#[test]
fn a_dry_run_lists_every_effect_on_clients() {
    let summary = summary(3, ClientImpact::Merged, true, true);
    for line in ClientImpact::Merged.advice(true, true) {
        assert!(summary.contains(line), "{summary}");
    }
}

#[test]
fn a_failover_warns_of_split_brain_if_the_primary_may_accept_writes() {
    for members in [0, 3] {
        let summary = summary(members, ClientImpact::Beyond, false, false);
        assert!(summary.contains("(split brain)"), "{summary}");
        assert_eq!(summary.contains("NOT CHECKED"), members == 0, "{summary}");
    }
}

#[test]
fn the_result_has_every_warning_that_applies() {
    let result = result(&PromotionReport {
        users_without_password: vec!["alice".to_owned()],
        alarms: vec!["Nospace on member 7".to_owned()],
        is_open_to_anybody: true,
        is_planned: false,
        is_primary_fenced: false,
        clients: ClientImpact::Below,
        ..switchover_report()
    });
    for words in [
        "Data loss: unknown",
        "AUTH IS DISABLED",
        "\"alice\" needs a new password",
        "ALARM Nospace",
        "RESTART EVERY CLIENT",
        "split brain",
    ] {
        assert_eq!(result.matches(words).count(), 1, "{words}: {result}");
    }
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
    let print = |is_verbose| {
        let mut progress = Progress::new(is_verbose);
        text(|out| {
            steps.iter().try_for_each(|&(what, seconds, kind)| {
                let what = what.to_owned();
                progress.print(
                    &FinishedStep {
                        what,
                        seconds,
                        kind,
                    },
                    out,
                )
            })
        })
    };
    assert_eq!(
        print(false),
        "   1.00 s  b\n   3.00 s  d\n   0.00 s  WARNING: e\n"
    );
    assert_eq!(print(true).lines().count(), steps.len());
}
