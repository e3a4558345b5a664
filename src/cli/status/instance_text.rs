//! Formats an instance's status page as the text of `etcd-syncer status`: at most ten lines, the
//! verdict first. Only problems that need an operator make it longer. Pure.

use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration};
use itertools::Itertools as _;

use crate::cli::terminal::Screen;
use crate::etcd::plural::pluralize;
use crate::etcd::url::canonical;
use crate::status::{CheckPage, EventPage, Page, PhaseName, SnapshotPage, State};
use crate::text::{Escape as _, with_hint_lines, without_hints};

const INDENT: usize = 12;
const LINES_MAX: usize = 10;
const EVENTS_MAX: usize = 3;

/// Formats a status page as text.
pub(super) fn of(page: &Page, screen: Screen) -> String {
    let mut lines = vec![line(screen, "in sync", &verdict(page, screen))];
    let rows = rows(page).into_iter();
    lines.extend(rows.filter_map(|(label, text)| Some(line(screen, label, &text?))));
    if is_replicating(page) {
        // The first rows of a source only describe its settings, so they give way first.
        let rows = page.source.rows.iter().filter(|row| !row.is_warning);
        let rows = rows.tail(free_lines(&lines));
        lines.extend(rows.map(|row| line(screen, &row.label, &row.text)));
    }
    lines.extend(warnings(page).iter().map(|warning| {
        let text = screen.wrapped(&with_hint_lines(warning), INDENT);
        format!("{}     {text}", screen.warning("WARNING"))
    }));
    let room = free_lines(&lines).min(EVENTS_MAX);
    let events = page.events.iter().filter(|it| !repeats_verdict(it, page));
    for (number, event) in events.take(room).enumerate() {
        let label = if number == 0 { "events" } else { "" };
        let text = screen.clipped(&event_line(event), INDENT);
        lines.push(format!("{label:INDENT$}{text}"));
    }
    if !page.sites.is_empty() {
        lines.push(format!("\n{}", crate::cli::site_table::of(&page.sites)));
    }
    lines.join("\n")
}

fn free_lines(rows: &[String]) -> usize {
    LINES_MAX.saturating_sub(rows.iter().map(|row| row.lines().count()).sum())
}

/// The labelled rows after the verdict. A row without text is left out.
fn rows(page: &Page) -> Vec<(&'static str, Option<String>)> {
    let stream = ("stream", Some(stream(page)));
    let archive = (
        "archive",
        page.archive.as_ref().map(|it| it.summary.clone()),
    );
    if page.verdict.state == State::RolesUndecided {
        return vec![stream, archive];
    }
    if let Some(promotion) = &page.promotion {
        return vec![
            stream,
            ("old primary", Some(promotion.summary.clone())),
            archive,
        ];
    }
    if page.phase == PhaseName::Waiting {
        // Only the active instance has current figures.
        let is_at_risk = page.not_in_sync.is_some() && page.loss.unknown.is_none();
        let at_risk = ("at risk", is_at_risk.then(|| loss(page)));
        return vec![stream, at_risk, ("instance", instance(page))];
    }
    if page.only_archive().is_some() {
        return vec![stream, archive, ("headroom", headroom(page))];
    }
    vec![
        stream,
        ("at risk", Some(loss(page))),
        ("headroom", headroom(page)),
        ("instance", instance(page)),
        ("standby", standby(page)),
        ("revisions", revisions(page)),
        ("check", check(page)),
        archive,
    ]
}

/// Formats a labelled row, with each hint on its own line.
fn line(screen: Screen, label: &str, text: &str) -> String {
    let text = screen.wrapped(&with_hint_lines(text), INDENT);
    format!("{label:INDENT$}{text}")
}

/// False while the figures about the primary may be outdated.
fn is_replicating(page: &Page) -> bool {
    page.lag.as_ref().is_some_and(|lag| lag.unknown.is_none())
}

fn verdict(page: &Page, screen: Screen) -> String {
    let Some(why) = &page.not_in_sync else {
        return screen.good("yes") + &page.sync_evidence_with_warning();
    };
    if page.phase == PhaseName::Waiting && page.verdict.state == State::Unknown {
        return format!("unknown: {why}; hint: query the active instance");
    }
    let why = match page.not_in_sync_id.as_deref() {
        // The row "stream" shows the progress.
        Some("snapshot-needed") => "the standby needs a snapshot of the primary",
        _ => why,
    };
    format!("{}: {why}", screen.bad("no"))
}

fn active_snapshot(page: &Page) -> Option<&SnapshotPage> {
    page.snapshot.as_ref().filter(|it| it.is_under_way())
}

/// The stream's name and state.
fn stream(page: &Page) -> String {
    let (mut parts, state) = (vec![page.stream.clone()], page.verdict.state);
    if !page.source.traits().has_learner {
        parts.push(format!("{} source", page.source.name));
    }
    match (active_snapshot(page), state) {
        (Some(snapshot), _) => parts.push(progress(snapshot)),
        (None, State::InSync) => parts.push(PhaseName::Streaming.to_string()),
        (None, State::Promoted) => parts.push(page.verdict.headline.to_lowercase()),
        (None, State::Unknown) => parts.push(page.phase.to_string()),
        (None, _) => parts.push(state.headline().to_lowercase()),
    }
    let ordered = page.ordered_writes.as_ref();
    if is_replicating(page) && ordered.is_some_and(|it| it.fallback.is_none()) {
        parts.push("with ordered writes".to_owned());
    }
    // The verdict of a voter hides a halt.
    match page.halted.as_ref().filter(|_| state == State::Voter) {
        Some(halted) => format!("{}, halted: {}", parts.join(", "), halted.reason),
        None => parts.join(", "),
    }
}

fn progress(snapshot: &SnapshotPage) -> String {
    let stage = &snapshot.stage;
    if snapshot.is_replayed() {
        return format!("snapshot: {stage}");
    }
    let done = if snapshot.keys == 0 {
        let rate = HumanBytes(snapshot.received_bytes_per_second);
        format!("{}, {rate}/s", HumanBytes(snapshot.received_bytes))
    } else {
        let keys = pluralize(count(snapshot.keys), "key");
        format!("{} of {keys}", count(snapshot.keys_compared))
    };
    let left = snapshot.seconds_left;
    let left = left.map(|seconds| format!(", {} left", time(seconds)));
    format!("snapshot: {stage} ({done}{})", left.unwrap_or_default())
}

/// Describes the data that would be lost if the primary failed now.
fn loss(page: &Page) -> String {
    let loss = &page.loss;
    if let Some(why) = &loss.unknown {
        return why.to_string();
    }
    match (loss.entries, loss.seconds) {
        (Some(0), _) if page.not_in_sync.is_some() => {
            "no write was unreplicated at the last contact with the primary".to_owned()
        }
        (Some(0), _) => "nothing: no unreplicated writes".to_owned(),
        (Some(entries), seconds) => {
            let bytes = loss.bytes.map(|bytes| format!(" ({})", HumanBytes(bytes)));
            format!(
                "up to {}{} not replicated yet, from the last {}",
                pluralize(HumanCount(entries), "entry"),
                bytes.unwrap_or_default(),
                time(seconds.unwrap_or_default())
            )
        }
        (None, Some(seconds)) => format!("any writes of the last {}", time(seconds)),
        (None, None) => "unknown".to_owned(),
    }
}

/// Describes how long this instance may be down before it needs a snapshot.
fn headroom(page: &Page) -> Option<String> {
    let headroom = page.headroom.as_ref();
    let headroom = headroom.filter(|_| active_snapshot(page).is_none())?;
    if headroom.entries == 0 {
        return Some("none: resuming after a restart may need a snapshot".to_owned());
    }
    let noun = if headroom.entries == 1 {
        "entry"
    } else {
        "entries"
    };
    let duration = headroom.seconds.map(time);
    let duration = duration.map(|time| format!(" ({time} at this write rate)"));
    Some(format!(
        "{} log {noun}{}; a longer outage needs a snapshot",
        HumanCount(headroom.entries),
        duration.unwrap_or_default()
    ))
}

/// Describes whether this instance is active, and which instances could take over.
fn instance(page: &Page) -> Option<String> {
    let url = &page.url;
    if page.phase == PhaseName::Waiting {
        let holder = page.waiting_for.as_deref().unwrap_or_default();
        return Some(match page.not_ready {
            None => format!("{url} is passive, and ready to take over; {holder}"),
            Some(_) => format!("{url} is passive, and CANNOT take over; {holder}"),
        });
    }
    // A halted instance may have lost the lock to one that replicates.
    if page.halted.is_some() {
        return Some(format!(
            "{url} has halted; these figures ignore other instances"
        ));
    }
    // Only a learner's peer URLs tell which other instances exist.
    let learner = page.members.iter().find(|member| member.is_us)?;
    let urls = learner.peer_urls.iter().map(String::as_str);
    let others: Vec<&str> = urls.filter(|it| canonical(it) != canonical(url)).collect();
    let passive = match (others.join(", "), page.has_passive_instance) {
        (urls, _) if urls.is_empty() => "no passive instance is configured".to_owned(),
        (urls, true) => format!("passive: {urls}"),
        (urls, false) => format!("no passive instance was seen at {urls}"),
    };
    Some(format!("{url} is active; {passive}"))
}

/// Describes whether the standby is aligned, and what that means for clients after a promotion.
fn revisions(page: &Page) -> Option<String> {
    let revision = &page.revision;
    if revision.standby == 0 || !page.source.traits().has_revisions {
        return None;
    }
    if !revision.is_aligned {
        return Some("not aligned: after a move, clients must re-list and watch again".to_owned());
    }
    let mut text = "aligned".to_owned();
    if !is_replicating(page) {
        text += &format!(" up to revision {}", revision.primary);
    }
    let behind = revision.primary - revision.standby;
    if behind > 0 {
        text += &format!(", {} still to write", pluralize(behind, "padding revision"));
    }
    match revision.merged {
        Some([first, last]) if last >= revision.primary_compact => {
            text += &format!(
                ", merged from {first} to {last}: after a move, watches and reads up to at least \
                 {last} fail as compacted"
            );
        }
        Some(_) => text += ": watches survive a move; keys of merged revisions get a new revision",
        // Do not promise a seamless move while the standby is behind or the scope has no keys.
        None if behind > 0 || page.scope_keys.is_empty_scope() || !is_replicating(page) => {}
        None if behind < 0 => {
            text += &format!(", but {} ahead: the next revisions will be merged", -behind);
        }
        None => text += ": a switchover keeps watches and locks",
    }
    if revision.strayed_keys > 0 {
        let keys = revision.strayed_keys;
        text += &format!("; locks or elections that would be lost: up to {keys}");
    } else if revision.merged.is_some() && page.check.is_none() {
        text += "; locks have not been checked";
    }
    Some(text)
}

fn standby(page: &Page) -> Option<String> {
    let mut cluster = page.standby_cluster_id.clone()?;
    cluster.extend(page.standby_host.iter().map(|host| format!(" ({host})")));
    let mut parts = Vec::new();
    if let Some(keys) = page.scope_keys.standby {
        parts.push(format!("{} in scope", pluralize(HumanCount(keys), "key")));
    }
    if page.source.traits().has_revisions && is_replicating(page) {
        parts.push(pluralize(count(page.primary_state.leases), "lease"));
    }
    Some(match parts.is_empty() {
        true => cluster,
        false => format!("{cluster}: {}", parts.join(", ")),
    })
}

fn check(page: &Page) -> Option<String> {
    match (&page.check, page.check_every_seconds) {
        (None, _) if !is_replicating(page) => None,
        (None, None) => Some("disabled".to_owned()),
        (check, _) => Some(checked(check.as_ref())),
    }
}

/// Describes the last periodic check for changes that other clients made to the standby.
fn checked(check: Option<&CheckPage>) -> String {
    let Some(check) = check else {
        return "not finished yet".to_owned();
    };
    let (ago, keys) = (time(check.seconds_ago), pluralize(count(check.keys), "key"));
    let result = match (check.differed, check.left) {
        (0, _) => "no difference".to_owned(),
        (differed, 0) => format!("{differed} changed by other clients, all repaired"),
        (differed, left) => format!("{differed} changed by other clients, {left} not repaired"),
    };
    format!("{ago} ago: {keys}, {result}")
}

/// True for the log record of the state that the verdict reports.
fn repeats_verdict(event: &EventPage, page: &Page) -> bool {
    let reason = page.halted.as_ref().map(|halted| &halted.reason);
    let reason = reason.or(page.waiting_for.as_ref());
    match reason.or(page.not_in_sync.as_ref()) {
        Some(reason) => event.text.contains(without_hints(reason)),
        None => event.text.starts_with("the standby is in sync"),
    }
}

fn event_line(event: &EventPage) -> String {
    let times = match event.times {
        1 => String::new(),
        times => format!(" ({times} times)"),
    };
    let ago = time(event.seconds_ago);
    format!("{ago} ago{times}: {}", without_hints(&event.text))
}

/// The problems that need an operator, and that the verdict does not report.
fn warnings(page: &Page) -> Vec<String> {
    let rows = page.source.rows.iter().filter(|row| row.is_warning);
    let mut warnings: Vec<String> = rows
        .map(|row| format!("{}: {}", row.label, row.text))
        .collect();
    warnings.extend(page.promotion.iter().flat_map(|it| it.warnings.clone()));
    warnings.extend(page.failover_risks.iter().map(|it| it.text.to_string()));
    let archive = page.archive.as_ref().and_then(|it| it.problem.as_deref());
    warnings.extend(
        archive
            .filter(|it| page.not_in_sync.as_deref() != Some(it))
            .map(str::to_owned),
    );
    let other_history = page
        .archive
        .as_ref()
        .and_then(|archive| archive.warning.as_deref());
    warnings.extend(other_history.map(str::to_owned));
    let ordered = page.ordered_writes.as_ref();
    if let Some(why) = ordered.and_then(|it| it.fallback.as_ref()) {
        warnings.push(format!(
            "ordered writes fell back to the client API, and will be retried: {why}"
        ));
    }
    for connection in &page.certificates {
        let name = &connection.link;
        if !connection.is_verified && name != "status" {
            warnings.push(format!(
                "certificate verification is disabled for {name} connections"
            ));
        }
        let alarm = connection.alarm.clone();
        warnings.extend(alarm.filter(|alarm| !warnings.contains(alarm)));
    }
    let Some(users) = &page.standby_users else {
        return warnings;
    };
    if let Some(why) = &users.enable_pending {
        warnings.push(format!("auth is not enabled on the standby: {why}"));
    }
    for user in &users.not_carried {
        let (name, why) = (user.user.in_quotes(), &user.why);
        warnings.push(format!("user {name} cannot log in to the standby: {why}"));
    }
    for lost in &users.permissions_not_carried {
        warnings.push(format!(
            "the permission of role {} for \"{}\" to \"{}\" is not replicated",
            lost.role.in_quotes(),
            lost.key,
            lost.range_end
        ));
    }
    warnings.extend(users.ownership_warnings.iter().cloned());
    if users.our_name_is_taken {
        let text = "a user of the primary has the name of etcd-syncer's own, and is not replicated";
        warnings.push(text.into());
    }
    warnings
}

fn count(number: usize) -> String {
    HumanCount(u64::try_from(number).unwrap_or(u64::MAX)).to_string()
}

/// Formats seconds as a human-readable duration.
fn time(seconds: f64) -> String {
    let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    if time < Duration::from_secs(2) {
        return format!("{seconds:.1} s");
    }
    HumanDuration(time).to_string()
}

#[cfg(test)]
mod tests {

    use serde_json::{Value, json};
    use tokio::time::Instant;

    use super::*;
    use crate::cli::wording::Cases;
    use crate::etcd::ids::{ClusterId, RaftIndex};
    use crate::exit::{Cause, Halt};
    use crate::source::zookeeper::ZooKeeperView;
    use crate::status::{Board, HeadroomPage, OldPrimaryState, Phase, SourceRow, SourceView};

    /// The page of a busy stream, `silent` seconds after the last contact with the primary.
    fn page(source: &'static str, phase: Phase, silent: u64) -> Page {
        page_with(source, phase, silent, |_| ())
    }

    fn page_with(source: &'static str, phase: Phase, silent: u64, change: fn(&Board)) -> Page {
        let now = Instant::now();
        let mut board = Board::new("orders", String::new(), Vec::new());
        (board.source_name, board.url) = (source, "https://10.1.0.8:2390".to_owned());
        board.set_phase(phase);
        board.standby.send_replace(Some(ClusterId(u64::MAX)));
        board.learner.send_modify(|it| it.last_heard = Some(now));
        let follow = &board.replica.follow;
        follow.send_modify(|view| view.durable = RaftIndex(7));
        let mut view = SourceView::default();
        match source {
            "zookeeper" => view.rows = SourceView::from(&ZooKeeperView::default()).rows,
            "watch" => view.rows = vec![SourceRow::new("keys", "watched".into(), false); 3],
            _ => {}
        }
        (view.last_heard, view.evidence) = (Some(now), "the source's evidence".to_owned());
        board.source.send_replace(view);
        change(&board);
        let mut page = Page::of(&board, now + Duration::from_secs(silent));
        (page.scope_keys.primary, page.scope_keys.standby) = (Some(4_187_700), Some(4_187_698));
        (page.revision.primary, page.revision.standby) = (604_311, 604_311);
        (page.revision.is_aligned, page.primary_state.leases) = (true, 312);
        if let Some(headroom) = &mut page.headroom {
            (headroom.entries, headroom.seconds) = (100_000, Some(3_000.0));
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
            text,
            times: 2,
        };
        page.events = vec![event("a long record ".repeat(20)); 5];
        page.events[0] = event("halted reason=entry 7 is new".to_owned());
        page
    }

    fn halted() -> Phase {
        Phase::Halted(Halt::new(Cause::Halted, &"entry 7 is new; hint: upgrade"))
    }

    #[test]
    fn every_ordinary_state_fits_ten_lines_and_starts_with_the_verdict() {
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
                let text = of(&page(source, phase, silent), Screen::default());
                assert!(
                    text.starts_with(&format!("in sync     {verdict}")),
                    "{text}"
                );
                assert!(text.lines().count() <= 10, "{text}");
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
            board
                .takeover_blocker
                .send_replace(Some("the reason".into()));
        });
        case("passive, with an obstacle to a takeover", blocked);
        let in_sync = page_with("raft", waiting(), 60, |board| {
            let checks = &board.checks;
            checks.send_modify(|it| it.others.state = Some(State::InSync));
        });
        case("passive; the active instance is in sync", in_sync);
        let voter = page_with("raft", Phase::Streaming, 0, |board| {
            board.learner.send_modify(|it| it.is_voter = true);
        });
        case("the learner is a voter", voter);
        case("promoting", raft(Phase::Promoting, 0));
        let promoted = page_with("raft", Phase::Promoted, 0, |board| {
            board
                .promotion
                .send_modify(|it| it.old_primary = OldPrimaryState::Writable);
        });
        case("promoted; the old primary accepts writes", promoted);
        let replaying = crate::replica::install::Stage::Replaying.name();
        for (heading, stage, keys, left) in [
            ("receiving a snapshot", "receiving", 0, None),
            (
                "installing a snapshot",
                "writing the differences",
                9_000,
                Some(90),
            ),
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
        cases.add(
            "halted, with the event of the halt and four long events",
            &events,
        );
        cases.assert("status_phases");
    }

    #[test]
    fn status_while_streaming() {
        let check = |differed, left| json!({"keys": 30, "differed": differed, "left": left, "seconds_ago": 120});
        let variants = json!([
            ["verified, with ordered writes; a check found nothing", {
                "/ordered_writes": {"fallbacks": 0, "proposed": 1}, "/check": check(0, 0),
            }],
            ["1 entry is unreplicated; 1 entry of headroom at an unknown rate", {
                "/loss": {"entries": 1, "bytes": 2048, "seconds": 0.5},
                "/headroom": {"entries": 1},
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
                    {"link": "standby", "is_verified": false},
                    {"link": "status", "is_verified": false, "alarm": "a certificate expires"},
                ],
                "/standby_users": {
                    "auth_enabled": false, "enable_pending": "the reason", "users": 2, "roles": 1,
                    "not_carried": [{"user": "alice", "why": "the reason"}],
                    "permissions_not_carried": [{"role": "reader", "key": "b", "range_end": "a"}],
                    "our_name_is_taken": true,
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
    fn web_page_uses_the_same_labels_and_phrases() {
        let web = concat!(
            include_str!("../../status/web/verdict.js"),
            include_str!("../../status/web/page.js"),
        );
        let web = web.to_lowercase();
        let mut page = page("raft", Phase::Streaming, 0);
        page.loss.entries = Some(1);
        page.headroom = Some(HeadroomPage {
            entries: 1,
            seconds: None,
            entries_per_second: None,
        });
        page.check = Some(CheckPage {
            keys: 1,
            differed: 1,
            left: 1,
            seconds_ago: 0.0,
        });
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
    fn durations_are_human_readable() {
        for (seconds, expected) in [(0.04, "0.0 s"), (1.5, "1.5 s"), (90.0, "2 minutes")] {
            assert_eq!(time(seconds), expected);
        }
        assert!(!time(f64::INFINITY).is_empty());
    }
}
