//! Tests the text of an instance's status.

use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex};
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_harness::report_wording::Cases;
use etcd_syncer_source::zookeeper::ZooKeeperView;
use etcd_syncer_status::{Board, HeadroomPage, OldPrimaryState, Phase, SourceRow, SourceView};
use itertools::Itertools as _;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;

fn of(page: &Page, screen: Screen) -> String {
    super::of(page, &[], Detail::Verbose, screen)
}

#[test]
fn the_brief_status_has_no_indexes_or_events() {
    let mut page = page("raft", Phase::Streaming, 0);
    page.changed_settings = Some("a changed file".into());
    let brief = super::of(&page, &["a note".into()], Detail::Brief, Screen::default());
    for word in ["index", "headroom", "events"] {
        assert!(!brief.contains(word), "{brief}");
    }
    for warning in ["a note", "a changed file"] {
        assert!(brief.contains(&format!("WARNING     {warning}")), "{brief}");
    }
}

#[test]
fn every_warning_fails_the_status_and_no_note_does() {
    let route = |leads_to| json!({"url": "", "leads_to": leads_to, "summary": "", "warning": "a"});
    let archive = |field: &str| {
        let mut archive = only_archive();
        archive[field] = json!("a");
        archive
    };
    let unverified = json!({"link": "standby", "is_verified": false, "is_renewal_faulty": false});
    for (field, value, expected) in [
        ("failover_risks", json!([]), false),
        ("certificates", json!([unverified]), false),
        ("application_endpoint", route("wrong_cluster"), true),
        ("archive", archive("warning"), true),
        ("application_endpoint", route("nowhere"), true),
        ("archive", archive("problem"), true),
        ("archive", archive("lost_history"), true),
        ("failover_risks", json!([{"check": "space", "text": "a"}]), true),
        ("changed_settings", json!("a"), true),
        ("ordered_writes", json!({"fallback": "a", "fallbacks": 1, "proposed": 0}), false),
    ] {
        let mut fields = json!(page("raft", Phase::Streaming, 0));
        fields[field] = value.clone();
        let page: Page = serde_json::from_value(fields).unwrap();
        let fails = super::super::problem::of(&page).is_some();
        assert_eq!(fails, expected, "{field}: {value}");
    }
}

/// The archive of an instance without a standby.
fn only_archive() -> Value {
    json!({
        "url": "s3://b", "has_standby": false, "summary": "range", "spool_bytes": 0,
        "is_starting": false, "notices": [], "keys": [],
    })
}

/// The page of a busy stream, `silent` seconds after the last contact with the primary.
fn page(source: &'static str, phase: Phase, silent: u64) -> Page {
    page_with(source, phase, silent, |_| ())
}

fn page_with(source: &'static str, phase: Phase, silent: u64, change: fn(&Board)) -> Page {
    let now = Instant::now();
    let mut board = Board::new("orders", String::new(), Vec::new());
    board.facts.source_name = source;
    board.url = "https://10.1.0.8:2390".to_owned();
    board.facts.set_phase(phase);
    board.facts.standby.send_replace(Some(ClusterId(u64::MAX)));
    board.facts.learner.send_modify(|learner| learner.last_heard = Some(now));
    board.facts.last_in_sync.send_replace(Some(now));
    let follow = &board.facts.replica.follow;
    follow.send_modify(|view| view.durable = RaftIndex(7));
    let mut view = SourceView::default();
    match source {
        "zookeeper" => view.rows = SourceView::from(&ZooKeeperView::default()).rows,
        "watch" => view.rows = vec![SourceRow::new("keys", "watched", false); 3],
        _ => {}
    }
    view.last_heard = Some(now);
    view.evidence = "the source's evidence".to_owned();
    board.facts.source.send_replace(view);
    change(&board);
    let mut page = Page::of(&board, now + Duration::from_secs(silent));
    page.primary_host = Some("paris".to_owned());
    page.scope_keys.primary = Some(4_187_700);
    page.scope_keys.standby = Some(4_187_698);
    page.revision.primary = 604_311;
    page.revision.standby = 604_311;
    page.revision.is_aligned = true;
    page.primary_state.leases = 312;
    if let Some(headroom) = &mut page.headroom {
        headroom.entries = 100_000;
        headroom.seconds = Some(3_000.0);
    }
    let learner = json!([{
        "id": "a", "name": "", "peer_urls": [page.url, "https://10.1.0.9:2390"],
        "is_learner": true, "is_leader": false, "is_us": true,
        "reaches_us": true, "is_reached": true,
    }]);
    if source == "raft" {
        page.members = serde_json::from_value(learner).unwrap();
    }
    let event = |text: String| EventPage {
        time: "2026-01-31T03:12:09Z".to_owned(),
        seconds_ago: 1.0,
        level: "info".to_owned(),
        text: text.clone().into(),
        sentence: text.into(),
        times: 2,
    };
    page.events = vec![event("a long record ".repeat(20)); 5];
    page.events[0] = event("halted reason=entry 7 is new".to_owned());
    page
}

fn halted() -> Phase {
    Phase::Halted(Halt::new(Cause::Halted, &message!["entry 7 is new", hint = "upgrade"]))
}

#[test]
fn every_ordinary_state_has_a_headline_and_at_most_ten_more_lines() {
    for source in ["raft", "watch", "zookeeper"] {
        for (phase, silent, verdict) in [
            (Phase::Streaming, 0, "yes"),
            (Phase::Streaming, 60, "no"),
            (Phase::Joining("starting".into()), 0, "no"),
            (Phase::Contacting("loading".into()), 0, "no"),
            (Phase::Installing(None), 0, "no"),
            (Phase::Waiting("locked".into()), 0, "unknown"),
            (halted(), 60, "no"),
            (Phase::Promoting, 0, "no"),
            (Phase::Promoted, 0, "no"),
        ] {
            let page = page(source, phase, silent);
            let text = of(&page, Screen::default());
            assert!(text.starts_with(&page.verdict.headline), "{text}");
            let mut rows = text.lines().skip(1).filter(|line| !line.starts_with(' '));
            let sync_row = if verdict == "yes" { rows.last() } else { rows.next() };
            assert!(sync_row.unwrap().starts_with(&format!("in sync     {verdict}")), "{text}");
            assert!(text.lines().skip(1).count() <= 10, "{text}");
            assert!(text.lines().all(|line| line.len() <= 100), "{text}");
        }
    }
}

/// Formats a page without its events, after replacing the fields at these JSON pointers.
fn text(page: Page, fields: Value) -> String {
    let mut page = json!(page);
    page["events"] = json!([]);
    for (pointer, value) in fields.as_object().unwrap() {
        *page.pointer_mut(pointer).unwrap() = value.clone();
    }
    of(&serde_json::from_value(page).unwrap(), Screen::default())
}

#[test]
fn status_in_each_phase() {
    let mut cases = Cases::default();
    let mut case = |heading, page| cases.add(heading, &text(page, json!({})));
    let raft = |phase, silent| page("raft", phase, silent);
    let waiting = || Phase::Waiting("locked".into());
    case("streaming, unverified", raft(Phase::Streaming, 0));
    case("a watch source", page("watch", Phase::Streaming, 0));
    case("a ZooKeeper source", page("zookeeper", Phase::Streaming, 0));
    case("no contact for 60 s", raft(Phase::Streaming, 60));
    case("joining", raft(Phase::Joining("starting".into()), 60));
    case("halted, no contact for 60 s", raft(halted(), 60));
    case("passive", raft(waiting(), 60));
    let blocked = page_with("raft", waiting(), 60, |board| {
        board.facts.takeover_blocker.send_replace(Some("the reason".into()));
    });
    case("passive, with an obstacle to a takeover", blocked);
    let in_sync = page_with("raft", waiting(), 60, |board| {
        let checks = &board.facts.checks;
        checks.send_modify(|checks| checks.others.state = Some(State::InSync));
    });
    case("passive; the active instance is in sync", in_sync);
    let voter = page_with("raft", Phase::Streaming, 0, |board| {
        board.facts.learner.send_modify(|learner| learner.is_voter = true);
    });
    case("the learner is a voter", voter);
    case("promoting", raft(Phase::Promoting, 0));
    let promoted = page_with("raft", Phase::Promoted, 0, |board| {
        board
            .facts
            .promotion
            .send_modify(|promotion| promotion.old_primary = OldPrimaryState::Writable);
    });
    case("promoted; the old primary accepts writes", promoted);
    let replaying = etcd_syncer_replica::install::Stage::Replaying.name();
    for (heading, stage, keys, left) in [
        ("receiving a snapshot", "receiving", 0, None),
        ("installing a snapshot", "writing the differences", 9_000, Some(90)),
        ("replaying a snapshot's history", replaying, 9_000, None),
    ] {
        let why = format!("the standby needs a snapshot of the primary ({stage})");
        let loss = "the reason why the loss is unknown";
        let id = "snapshot-needed";
        let fields = json!({"/not_in_sync": why, "/not_in_sync_id": id, "/loss/unknown": loss,
            "/snapshot": {
            "index": 80, "stage": stage, "received_bytes": 3 << 20, "seconds": 3,
            "received_bytes_per_second": 1 << 20, "keys": keys, "keys_compared": keys / 3,
            "puts": 0, "deletes": 0, "same_value": 0, "value_bytes": 0, "seconds_left": left,
        }});
        cases.add(heading, &text(raft(Phase::Installing(None), 0), fields));
    }
    let events = of(&raft(halted(), 60), Screen::default());
    cases.add("halted, with the event of the halt and four long events", &events);
    cases.assert("status_phases");
}

#[test]
fn status_while_streaming() {
    let check = |differed, left| CheckPage { keys: 30, differed, left, seconds_ago: 120.0 };
    let variants = json!([
        ["verified, with ordered writes; a check found nothing", {
            "/ordered_writes": {"fallbacks": 0, "proposed": 1}, "/check": check(0, 0),
        }],
        ["1 entry is unreplicated; 1 entry of headroom at an unknown rate", {
            "/loss": {"entries": 1, "bytes": 2048, "seconds": 0.5, "is_everything": false},
            "/headroom": {"entries": 1}, "/lag": {"entries": 1, "seconds": 0.5},
        }],
        ["no headroom; one instance; the primary's keys are not counted; no check yet", {
            "/headroom/entries": 0, "/members/0/peer_urls": ["https://10.1.0.8:2390"],
            "/scope_keys/primary": null, "/check_every_seconds": 3600,
        }],
        ["not aligned; a check repaired 2 keys", {
            "/revision/is_aligned": false, "/check": check(2, 0),
        }],
        ["a check could not repair 1 of 2 keys", {
            "/not_in_sync": "the reason", "/check": check(2, 1),
            "/verdict/state": "differs", "/verdict/headline": "Standby differs",
        }],
        ["the standby is 11 revisions behind", {"/revision/standby": 604_300}],
        ["the standby is 2 revisions ahead", {"/revision/standby": 604_313}],
        ["no key is in scope", {"/scope_keys": {"primary": 0, "standby": 0}}],
        ["revisions 50 to 60 were merged", {"/revision/merged": [50, 60]}],
        ["the primary has compacted the merged revisions; 3 leased keys are misaligned", {
            "/revision/merged": [50, 60], "/revision/primary_compact": 70,
            "/revision/strayed_keys": 3,
        }],
        ["every warning", {
            "/source/rows": [{"label": "label", "text": "a source's", "is_warning": true}],
            "/failover_risks": [{"check": "space", "text": "a risk; hint: its remedy"}],
            "/ordered_writes": {"fallback": "the reason", "fallbacks": 1, "proposed": 0},
            "/certificates": [
                {"link": "standby", "is_verified": false, "is_renewal_faulty": false},
                {
                    "link": "status", "is_verified": false, "alarm": "a certificate expires",
                    "is_renewal_faulty": false,
                },
            ],
            "/standby_users": {
                "auth_enabled": false, "enable_pending": "the reason", "users": 2, "roles": 1,
                "not_carried": [{"user": "alice", "why": "the reason"}],
                "permissions_not_carried": [{"role": "reader", "key": "b", "range_end": "a"}],
                "our_name_is_taken": true, "ownership_warnings": [],
            },
        }],
    ]);
    let mut cases = Cases::default();
    let variants: Vec<(String, Value)> = serde_json::from_value(variants).unwrap();
    let proof = json!({"index": 7, "revision": 604_311, "member": "c", "seconds_ago": 0.5});
    for (heading, mut fields) in variants {
        fields["/proof"] = proof.clone();
        cases.add(&heading, &text(page("raft", Phase::Streaming, 0), fields));
    }
    cases.assert("status_streaming");
}

#[test]
fn the_headline_shows_a_direction_only_while_the_roles_are_clear() {
    let site = |name, role| json!({"name": name, "role": role, "state": "unreachable"});
    for (state, [paris, berlin], expected) in [
        (State::InSync, ["primary", "standby"], "In sync: paris → berlin, lag 0 s"),
        (State::Promoted, ["replaced", "primary"], "No standby: berlin is the primary"),
        (
            State::StandbyUnavailable,
            ["presumed", "unknown"],
            "Standby unavailable: cannot read berlin, so paris is only the presumed primary",
        ),
        (State::SplitBrain, ["replaced", "primary"], "Split brain"),
        (State::RolesUndecided, ["undecided"; 2], "Roles undecided"),
    ] {
        let fields = json!({
            "/sites": [site("paris", paris), site("berlin", berlin)], "/standby_host": "berlin",
            "/verdict/state": state, "/verdict/headline": state.headline(),
        });
        let text = text(page("raft", Phase::Streaming, 0), fields);
        assert!(text.starts_with(&format!("{expected}\n\nsite ")), "{text}");
    }
}

#[test]
fn an_instance_of_the_previous_release_is_shown() {
    let recorded = include_str!("../../../../fixtures/previous-status.json");
    let text = of(&serde_json::from_str(recorded).unwrap(), Screen::default());
    assert!(text.starts_with("In sync: paris → berlin, lag 0 s\n"), "{text}");
}

#[test]
fn an_archive_shows_its_range_and_certificates_their_expiry() {
    let link = |name, expires: u64| {
        let whose = format!("{name}.crt");
        json!({
            "link": name, "is_verified": true, "expires": expires, "first_to_expire": whose,
            "is_renewal_faulty": false,
        })
    };
    let fields = json!({
        "/verdict/headline": "Archiving",
        "/archive": only_archive(),
        "/certificates": [link("status", u64::MAX), link("peer", 86_400), link("primary", 86_401)],
    });
    let text = text(page("raft", Phase::Streaming, 0), fields);
    assert!(text.starts_with("Archiving: paris → s3://b\n"), "{text}");
    assert!(text.contains("\narchive     range\n"), "{text}");
    let words = text.split_whitespace().join(" ");
    let dates = "expiry: 1970-01-02 (peer, primary), 9999-12-31 (status)";
    assert!(words.contains(&format!("{dates}; the first to expire is peer.crt ")), "{text}");
}

#[test]
fn web_page_uses_the_same_labels_and_phrases() {
    let web = concat!(
        include_str!("../../../status/web/verdict.js"),
        include_str!("../../../status/web/page.js"),
    )
    .to_lowercase();
    let mut page = page("raft", Phase::Streaming, 0);
    page.loss.entries = Some(1);
    page.headroom = Some(HeadroomPage { entries: 1, seconds: None, entries_per_second: None });
    page.check = Some(CheckPage { keys: 1, differed: 1, left: 1, seconds_ago: 0.0 });
    let text = of(&page, Screen::default());
    for label in ["at risk", "headroom", "standby", "revisions", "check"] {
        assert!(text.lines().any(|line| line.starts_with(label)), "{label}");
        assert!(web.contains(&format!("\"{label}\"")), "{label}");
    }
    for words in [
        "not replicated yet",
        "a longer outage needs a snapshot",
        "changed by other clients",
        "not repaired",
    ] {
        assert!(text.contains(words) && web.contains(words), "{words}");
    }
}

#[test]
fn an_unknown_age_of_unreplicated_writes_is_omitted() {
    let mut page = page("raft", halted(), 0);
    page.loss.entries = Some(1);
    page.loss.seconds = None;
    let text = loss(&page);
    assert!(text.ends_with("not replicated yet"), "{text}");
}

#[test]
fn durations_are_human_readable() {
    for (seconds, expected) in [(0.04, "0.0 s"), (1.5, "1.5 s"), (90.0, "2 minutes")] {
        assert_eq!(time(seconds), expected);
    }
    assert!(!time(f64::INFINITY).is_empty());
}
