//! Tests the result that `promote`, `switch` and `drill` print.

use clap::{Args as _, FromArgMatches as _};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_harness::report_wording::{Cases, changed, printed, strings};
use etcd_syncer_replica::Attached;

use super::{Common, print_result, report_text, several};
use crate::cli::options;
use crate::{ClientImpact, HookReport, PromotionReport, RepeatedPuts, Streams};

/// Standby b was promoted with the data of primary a, which was neither checked nor fenced.
fn failover() -> PromotionReport {
    PromotionReport {
        stream: "default".to_owned(),
        standby: ClusterId(0xb),
        primary: ClusterId(0xa),
        index: 90,
        revision: 40,
        written_at: 0,
        brought_over: 0,
        missing_at_least: None,
        missing_about: None,
        leases: Attached::default(),
        lost_keys: Vec::new(),
        lost_locks: None,
        ownership_warnings: Vec::new(),
        client_warnings: Vec::new(),
        clients_left_behind: None,
        are_keys_checked: true,
        users_without_password: Vec::new(),
        alarms: Vec::new(),
        user: None,
        is_open_to_anybody: false,
        tokens_hang: false,
        application_endpoint: None,
        is_primary_needed: false,
        are_moved_keys_equal: false,
        can_rejoin: true,
        source_option: None,
        is_primary_checked: false,
        is_primary_fenced: false,
        on_open: None,
        standby_revision: 40,
        clients: ClientImpact::Below,
        repeated_puts: RepeatedPuts::default(),
        told_up_to: None,
        is_planned: false,
        seconds_without_writes: None,
        steps: Vec::new(),
    }
}

fn switchover() -> PromotionReport {
    PromotionReport {
        is_primary_checked: true,
        is_primary_fenced: true,
        clients: ClientImpact::Same,
        is_planned: true,
        seconds_without_writes: Some(0.2),
        ..failover()
    }
}

fn hook(error: Option<&str>, output: &str) -> Option<HookReport> {
    Some(HookReport {
        exit_code: Some(i32::from(error.is_some())),
        error: error.map(str::to_owned),
        output: output.to_owned(),
        seconds: 0.5,
    })
}

/// `others` are the streams that were not promoted.
fn result(flags: &[&str], reports: Vec<PromotionReport>, others: &[&str]) -> String {
    let words = [&["switch", "--standby-endpoints=http://s1:2379"], flags].concat();
    let matches = Common::augment_args(clap::Command::new("switch")).try_get_matches_from(words);
    let args = Common::from_arg_matches(&matches.unwrap()).unwrap();
    let mut clusters = options(&args).unwrap();
    // With auth enabled, the command has logged in with a password.
    clusters.standby.connection_flags.user = reports[0].user.as_ref().map(|_| "etcd-syncer".into());
    let streams = Streams::example(vec![clusters; reports.len()], strings(others));
    let reports = several::with_common_figures(reports);
    printed(|out| print_result(&args, &streams, &reports, out))
}

/// Returns a function that adds the case of one stream whose report differs from `base`.
fn variants_of(
    base: PromotionReport,
    cases: &mut Cases,
) -> impl FnMut(&str, &dyn Fn(&mut PromotionReport)) {
    move |heading, change| {
        let report = changed(base.clone(), change);
        cases.add(heading, &result(&[], vec![report], &[]));
    }
}

#[test]
fn result_of_a_failover() {
    let mut cases = Cases::default();
    let mut case = variants_of(failover(), &mut cases);
    case("the primary was not checked; impact Below", &|_| ());
    case("no survivor is ahead; impact Ahead", &|report| {
        report.is_primary_checked = true;
        report.missing_at_least = Some(0);
        report.clients = ClientImpact::Ahead;
        report.told_up_to = Some(5_038);
    });
    case("3 entries are lost; impact Beyond; fenced", &|report| {
        report.is_primary_checked = true;
        report.missing_at_least = Some(3);
        report.clients = ClientImpact::Beyond;
        report.told_up_to = Some(5_038);
        report.is_primary_fenced = true;
    });
    case("a part of the keys leaves a running primary", &|report| {
        report.is_primary_needed = true;
    });
    case("auth is enabled; alice has no password; an alarm", &|report| {
        report.user = Some("etcd-syncer-promoted".to_owned());
        report.users_without_password = strings(&["alice"]);
        report.alarms = strings(&["Nospace on member 7"]);
    });
    case("auth is enabled; root has no password", &|report| {
        report.user = Some("etcd-syncer-promoted".to_owned());
        report.users_without_password = strings(&["root"]);
    });
    case("auth could not be enabled; alice has no password", &|report| {
        report.is_open_to_anybody = true;
        report.users_without_password = strings(&["alice"]);
    });
    drop(case);
    let copy = changed(failover(), |report| {
        report.clients = ClientImpact::Beyond;
        report.told_up_to = Some(5_038);
        report.leases.missing = 1;
    });
    let drill = printed(|out| report_text::print_drill(&copy, out));
    cases.add("drill: impact Beyond; 1 leased key has expired", &drill);
    cases.assert("failover_result");
}

#[test]
fn result_of_a_switchover() {
    use ClientImpact::{Ahead, Below, Merged, MergedButLocks, SameButLocks};
    let mut cases = Cases::default();
    let mut case = variants_of(switchover(), &mut cases);
    case("impact Same, without leases and auth", &|_| ());
    case("impact Same, with leases, and tokens that hang", &|report| {
        report.repeated_puts.leased_keys = 3;
        report.tokens_hang = true;
    });
    for error in [None, Some("still leads to the old primary")] {
        case("with --application-endpoint", &|report| {
            report.application_endpoint = Some(crate::RouteReport {
                url: "https://etcd.example.com:2379".to_owned(),
                error: error.map(str::to_owned),
                seconds: 0.6,
            });
        });
    }
    case("impact Merged, with leased and merged keys", &|report| {
        report.clients = Merged;
        report.repeated_puts.leased_keys = 1;
        report.repeated_puts.merged_keys = 51;
    });
    for (clients, cancelled) in [
        (SameButLocks, None),
        (Merged, Some(30)),
        (MergedButLocks, Some(40)),
        (Ahead, Some(5_038)),
        (Below, None),
    ] {
        let heading = format!("impact {clients:?}; watches are cancelled up to {cancelled:?}");
        case(&heading, &|report| {
            report.clients = clients;
            report.told_up_to = cancelled;
        });
    }
    case("2 leased keys have expired", &|report| report.leases.missing = 2);
    case("no stream replicates some keys", &|report| {
        report.lost_keys = vec!["NO STREAM REPLICATES 1 key (/red/k)".into()];
    });
    case("an earlier command opened a standby with leases", &|report| {
        report.are_keys_checked = false;
        report.seconds_without_writes = None;
    });
    case("repeated after the guard was released", &|report| {
        report.is_primary_fenced = false;
        report.seconds_without_writes = None;
    });
    case("--on-open succeeded, with a control character", &|report| {
        report.on_open = hook(None, "moved\n\u{1b}[2Jdone\n");
    });
    case("--on-open failed", &|report| {
        report.on_open = hook(Some("failed with exit status: 1"), "no such host\n");
    });
    drop(case);
    let verbose = result(&["--verbose"], vec![switchover()], &[]);
    cases.add("--verbose", &verbose);
    let partial = result(&[], vec![switchover()], &["orders"]);
    cases.add("stream orders was not promoted", &partial);
    let first = changed(switchover(), |report| {
        report.stream = "first".to_owned();
        report.on_open = hook(None, "");
    });
    let second = changed(switchover(), |report| {
        report.stream = "second".to_owned();
        report.seconds_without_writes = Some(0.7);
        report.repeated_puts.leased_keys = 2;
        report.leases.missing = 1;
    });
    cases.add(
        "--all-streams: first took 0.2 s and ran --on-open; second took 0.7 s and lost a key",
        &result(&["--all-streams"], vec![first, second], &[]),
    );
    cases.assert("switchover_result");
}
