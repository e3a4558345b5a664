//! Tests the result that `promote`, `switch` and `drill` print.

use clap::{Args as _, FromArgMatches as _};

use super::{Common, print_result, report_text, several};
use crate::cli::switchover::options;
use crate::cli::wording::{Cases, changed, printed, strings};
use crate::command::switchover::{
    ClientImpact, ElevatedUser, HookReport, PromotionReport, Streams,
};
use crate::etcd::ids::ClusterId;
use crate::replica::Attached;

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
        are_keys_checked: true,
        users_without_password: Vec::new(),
        alarms: Vec::new(),
        user: None,
        is_open_to_anybody: false,
        has_auth: false,
        has_leases: false,
        is_primary_needed: false,
        can_fail_back: true,
        elevated_user: None,
        is_primary_checked: false,
        is_primary_fenced: false,
        on_open: None,
        standby_revision: 40,
        clients: ClientImpact::Below,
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
    printed(|out| print_result(&args, None, &streams, &reports, out))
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
    case("no survivor is ahead; impact Ahead", &|it| {
        (it.is_primary_checked, it.missing_at_least) = (true, Some(0));
        (it.clients, it.told_up_to) = (ClientImpact::Ahead, Some(5_038));
    });
    case("3 entries are lost; impact Beyond; fenced", &|it| {
        (it.is_primary_checked, it.missing_at_least) = (true, Some(3));
        (it.clients, it.told_up_to) = (ClientImpact::Beyond, Some(5_038));
        it.is_primary_fenced = true;
    });
    case("a part of the keys leaves a running primary", &|it| {
        it.is_primary_needed = true;
    });
    case("auth is enabled; alice has no password; an alarm", &|it| {
        (it.has_auth, it.user) = (true, Some("etcd-syncer-promoted".to_owned()));
        it.users_without_password = strings(&["alice"]);
        it.alarms = strings(&["Nospace on member 7"]);
    });
    case("auth is enabled; root has no password", &|it| {
        (it.has_auth, it.user) = (true, Some("etcd-syncer-promoted".to_owned()));
        it.users_without_password = strings(&["root"]);
    });
    case("auth could not be enabled; alice has no password", &|it| {
        (it.has_auth, it.is_open_to_anybody) = (true, true);
        it.users_without_password = strings(&["alice"]);
    });
    case("--standby-cert names bob, who has role reader", &|it| {
        let (name, roles) = ("bob".to_owned(), strings(&["reader"]));
        it.elevated_user = Some(ElevatedUser { name, roles });
    });
    drop(case);
    let copy = changed(failover(), |it| {
        (it.clients, it.told_up_to) = (ClientImpact::Beyond, Some(5_038));
        it.leases.missing = 1;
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
    case("impact Same, with leases and auth", &|it| {
        (it.has_leases, it.has_auth) = (true, true);
    });
    for (clients, cancelled) in [
        (SameButLocks, None),
        (Merged, Some(30)),
        (MergedButLocks, Some(40)),
        (Ahead, Some(5_038)),
        (Below, None),
    ] {
        let heading = format!("impact {clients:?}; watches are cancelled up to {cancelled:?}");
        case(&heading, &|it| {
            (it.clients, it.told_up_to) = (clients, cancelled);
        });
    }
    case("2 leased keys have expired", &|it| it.leases.missing = 2);
    case("no stream replicates some keys", &|it| {
        it.lost_keys = strings(&["NO STREAM REPLICATES 1 key (/red/k)"]);
    });
    case("an earlier command opened a standby with leases", &|it| {
        (it.are_keys_checked, it.seconds_without_writes) = (false, None);
    });
    case("repeated after the guard was released", &|it| {
        (it.is_primary_fenced, it.seconds_without_writes) = (false, None);
    });
    case("--on-open succeeded, with a control character", &|it| {
        it.on_open = hook(None, "moved\n\u{1b}[2Jdone\n");
    });
    case("--on-open failed", &|it| {
        it.on_open = hook(Some("failed with exit status: 1"), "no such host\n");
    });
    drop(case);
    let verbose = result(&["--verbose"], vec![switchover()], &[]);
    cases.add("--verbose", &verbose);
    let partial = result(&[], vec![switchover()], &["orders"]);
    cases.add("stream orders was not promoted", &partial);
    let first = changed(switchover(), |it| {
        (it.stream, it.on_open) = ("first".to_owned(), hook(None, ""));
    });
    let second = changed(switchover(), |it| {
        (it.stream, it.seconds_without_writes) = ("second".to_owned(), Some(0.7));
        (it.has_leases, it.leases.missing) = (true, 1);
    });
    cases.add(
        "--all-streams: first took 0.2 s and ran --on-open; second took 0.7 s and lost a key",
        &result(&["--all-streams"], vec![first, second], &[]),
    );
    cases.assert("switchover_result");
}
