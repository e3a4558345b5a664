//! Formats an instance's status page as the text of `etcd-syncer status`: the headline, about ten
//! labelled lines, and last the evidence for "in sync". Pure.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::console::terminal::Screen;
use etcd_syncer_command::sites::table::site_table;
use etcd_syncer_replica::OUT_OF_REACH;
use etcd_syncer_status::{CheckPage, EventPage, Page, PhaseName, SnapshotPage, State};
use indicatif::{HumanBytes, HumanCount};
use itertools::Itertools as _;

use super::headline::{self, time};
use super::problem::{notes, warnings};

const INDENT: usize = 12;
/// Events and a source's details are shown only while the labelled rows have fewer lines.
const LINES_MAX: usize = 10;
const EVENTS_MAX: usize = 3;

/// A row without text is left out.
struct Row {
    label: &'static str,
    text: Option<Message>,
}

impl Row {
    fn new(label: &'static str, text: Option<impl Into<Message>>) -> Self {
        Self { label, text: text.map(Into::into) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Brief,
    /// Adds indexes, the headroom, the last check and events.
    Verbose,
}

/// Formats a status page as text. `own` are warnings that the command itself has found.
pub(super) fn of(page: &Page, own: &[Message], detail: Detail, screen: Screen) -> String {
    let sync_row = line(screen, "in sync", &sync_state(page, detail, screen));
    let room = LINES_MAX.saturating_sub(sync_row.lines().count());
    let mut lines = vec![headline::of(page, screen)];
    if !page.sites.is_empty() {
        lines.push(format!("\n{}\n", site_table(&page.sites)));
    }
    lines.extend(details(page, own, detail, screen, room));
    // A problem and its remedy follow the headline. The evidence for good news comes last.
    if page.not_in_sync.is_some() {
        lines.insert(1, sync_row);
    } else {
        lines.push(sync_row);
    }
    lines.join("\n")
}

/// The rows and the warnings, and as many optional rows as fit into `room` lines with them.
fn details(
    page: &Page,
    own: &[Message],
    detail: Detail,
    screen: Screen,
    room: usize,
) -> Vec<String> {
    let free_lines =
        |rows: &[String]| room.saturating_sub(rows.iter().map(|row| row.lines().count()).sum());
    let route = page.application_endpoint.as_ref();
    let mut lines: Vec<String> = rows(page, detail)
        .into_iter()
        .chain([Row::new("clients", route.map(|route| route.summary.clone()))])
        .chain([Row::new("TLS", certificates(page))])
        .filter_map(|row| Some(line(screen, row.label, &row.text?)))
        .collect();
    if is_replicating(page) {
        // The first rows of a source only describe its settings, so they give way first.
        let rows = page.source.rows.iter().filter(|row| !row.is_warning).tail(free_lines(&lines));
        lines.extend(rows.map(|row| line(screen, &row.label, &row.text)));
    }
    lines.extend(own.iter().chain(&warnings(page)).map(|warning| {
        let text = screen.wrapped(&warning.with_hint_lines(), INDENT);
        format!("{}     {text}", screen.warning("WARNING"))
    }));
    lines.extend(notes(page).iter().map(|note| line(screen, "NOTE", note)));
    if detail == Detail::Brief {
        return lines;
    }
    let events = page
        .events
        .iter()
        .filter(|event| !repeats_verdict(event, page))
        .take(free_lines(&lines).min(EVENTS_MAX));
    for (number, event) in events.enumerate() {
        let label = if number == 0 { "events" } else { "" };
        let text = screen.clipped(&event_line(event), INDENT);
        lines.push(format!("{label:INDENT$}{text}"));
    }
    lines
}

/// The labelled rows that depend on the instance's state.
fn rows(page: &Page, detail: Detail) -> Vec<Row> {
    let is_verbose = detail == Detail::Verbose;
    let headroom = Row::new("headroom", headroom(page).filter(|_| is_verbose));
    let has_differed = page.check.as_ref().is_some_and(|check| check.differed > 0);
    let stream = Row::new("stream", Some(stream(page)));
    let archive = Row::new("archive", page.archive.as_ref().map(|archive| archive.summary.clone()));
    if page.verdict.state == State::RolesUndecided {
        return vec![stream, archive];
    }
    if let Some(promotion) = &page.promotion {
        let old_primary = Row::new("old primary", Some(promotion.summary.clone()));
        return vec![stream, old_primary, archive];
    }
    if page.phase == PhaseName::Waiting {
        // Only the active instance has current figures.
        let is_at_risk = page.not_in_sync.is_some() && page.loss.unknown.is_none();
        let at_risk = Row::new("at risk", is_at_risk.then(|| loss(page)));
        return vec![stream, at_risk, Row::new("instance", instance(page)), archive];
    }
    if page.only_archive().is_some() {
        return vec![stream, archive, headroom];
    }
    vec![
        stream,
        Row::new("at risk", Some(loss(page))),
        headroom,
        Row::new("instance", instance(page)),
        Row::new("standby", standby(page)),
        Row::new("revisions", revisions(page)),
        Row::new("check", check(page).filter(|_| is_verbose || has_differed)),
        archive,
    ]
}

/// Formats a labelled row, with each hint on its own line.
fn line(screen: Screen, label: &str, text: &Message) -> String {
    let text = screen.wrapped(&text.with_hint_lines(), INDENT);
    format!("{label:INDENT$}{text}")
}

/// False while the figures about the primary may be outdated.
fn is_replicating(page: &Page) -> bool {
    page.known_lag().is_some()
}

fn sync_state(page: &Page, detail: Detail, screen: Screen) -> Message {
    let Some(why) = &page.not_in_sync else {
        let evidence = page.sync_evidence_with_warning(detail == Detail::Verbose);
        return message![screen.good("yes"), evidence];
    };
    if page.phase == PhaseName::Waiting && page.verdict.state == State::Unknown {
        return message!["unknown: ", why, hint = "query the active instance"];
    }
    // The row `stream` has the snapshot's progress.
    if page.not_in_sync_id.as_deref() == Some("snapshot-needed") {
        return message![screen.bad("no"), ": the standby needs a snapshot of the primary"];
    }
    message![screen.bad("no"), ": ", why]
}

fn active_snapshot(page: &Page) -> Option<&SnapshotPage> {
    page.snapshot.as_ref().filter(|snapshot| snapshot.is_under_way())
}

/// The stream's name and state.
fn stream(page: &Page) -> Message {
    let mut parts = vec![page.stream.clone()];
    let state = page.verdict.state;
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
    if is_replicating(page) && ordered.is_some_and(|ordered| ordered.fallback.is_none()) {
        parts.push("with ordered writes".to_owned());
    }
    // The verdict of a voter hides a halt.
    match page.halted.as_ref().filter(|_| state == State::Voter) {
        Some(halted) => message![parts.join(", "), ", halted: ", halted.reason],
        None => parts.join(", ").into(),
    }
}

fn progress(snapshot: &SnapshotPage) -> String {
    let stage = &snapshot.stage;
    let done = if snapshot.revisions_left > 0 {
        format!("{} to write", pluralize(count(snapshot.revisions_left), "revision"))
    } else if snapshot.is_replayed() {
        return format!("snapshot: {stage}");
    } else if snapshot.keys == 0 {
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
fn loss(page: &Page) -> Message {
    let loss = &page.loss;
    if let Some(why) = &loss.unknown {
        return why.clone();
    }
    let text = match (loss.entries, loss.seconds) {
        (Some(0), _) if page.not_in_sync.is_some() => {
            "no write was unreplicated at the last contact with the primary".to_owned()
        }
        (Some(0), _) => "nothing: no unreplicated writes".to_owned(),
        (Some(entries), seconds) => {
            let bytes = loss.bytes.map(|bytes| format!(" ({})", HumanBytes(bytes)));
            let age = seconds.map(|seconds| format!(", from the last {}", time(seconds)));
            format!(
                "up to {}{} not replicated yet{}",
                pluralize(HumanCount(entries), "entry"),
                bytes.unwrap_or_default(),
                age.unwrap_or_default()
            )
        }
        (None, Some(seconds)) => format!("any writes of the last {}", time(seconds)),
        (None, None) => "unknown".to_owned(),
    };
    text.into()
}

/// Describes how long this instance may be down before it needs a snapshot.
fn headroom(page: &Page) -> Option<String> {
    let headroom = page.headroom.as_ref().filter(|_| active_snapshot(page).is_none())?;
    if headroom.entries == 0 {
        return Some("none: resuming after a restart may need a snapshot".to_owned());
    }
    let entries = pluralize(HumanCount(headroom.entries), "log entry");
    let duration = headroom.seconds.map(time).map(|time| format!(" ({time} at this write rate)"));
    Some(format!("{entries}{}; a longer outage needs a snapshot", duration.unwrap_or_default()))
}

/// Describes whether this instance is active, and which instances could take over.
fn instance(page: &Page) -> Option<Message> {
    let url = &page.url;
    if page.phase == PhaseName::Waiting {
        let holder = page.waiting_for.clone().unwrap_or_default();
        return Some(match page.not_ready {
            None => message!["{url} is passive, and ready to take over; ", holder],
            Some(_) => message!["{url} is passive, and CANNOT take over; ", holder],
        });
    }
    // A halted instance may have lost the lock to one that replicates.
    if page.halted.is_some() {
        return Some(message!["{url} has halted; these figures ignore other instances"]);
    }
    // Only a learner's peer URLs tell which other instances exist.
    let learner = page.members.iter().find(|member| member.is_us)?;
    let urls = learner.peer_urls.iter().map(String::as_str);
    let others: Vec<&str> = urls.filter(|other| canonical(other) != canonical(url)).collect();
    let passive = match (others.join(", "), page.has_passive_instance) {
        (urls, _) if urls.is_empty() => "no passive instance is configured".to_owned(),
        (urls, true) => format!("passive: {urls}"),
        (urls, false) => format!("no passive instance was seen at {urls}"),
    };
    Some(message!["{url} is active; {passive}"])
}

const MAY_REFUSE: &str = "if a switchover cannot correct every key, it needs --clients-stopped or \
                          --accept-inexact-keys, which its --dry-run shows";

/// Describes whether the standby is aligned, and what that means for clients after a promotion.
fn revisions(page: &Page) -> Option<String> {
    let revision = &page.revision;
    if revision.standby == 0 || !page.source.traits().has_revisions {
        return None;
    }
    if revision.is_too_far_below {
        return Some(format!("not aligned, and far below the primary's: {OUT_OF_REACH}"));
    }
    if !revision.is_aligned {
        return Some(format!(
            "not aligned: after a move, clients must re-list and watch again; {MAY_REFUSE}"
        ));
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
        Some([_, last]) if last >= revision.primary_compact => {
            text += &format!(
                ": a move cancels watches that have not passed the merged revision {last}"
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
    if revision.merged.is_some() {
        text += &format!("; {MAY_REFUSE}");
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
    Some(if parts.is_empty() { cluster } else { format!("{cluster}: {}", parts.join(", ")) })
}

fn check(page: &Page) -> Option<String> {
    match (&page.check, page.check_every_seconds) {
        (None, _) if !is_replicating(page) => None,
        (None, None) => Some("disabled".to_owned()),
        (None, Some(_)) => Some("not finished yet".to_owned()),
        (Some(check), _) => Some(checked(check)),
    }
}

/// Describes the last periodic check for changes that other clients made to the standby.
fn checked(check: &CheckPage) -> String {
    let ago = time(check.seconds_ago);
    let keys = pluralize(count(check.keys), "key");
    let result = match (check.differed, check.left) {
        (0, _) => "no difference".to_owned(),
        (differed, 0) => format!("{differed} changed by other clients, all repaired"),
        (differed, left) => format!("{differed} changed by other clients, {left} not repaired"),
    };
    format!("{ago} ago: {keys}, {result}")
}

/// The day, in UTC, on which the first certificate of each kind of connection expires.
fn certificates(page: &Page) -> Option<String> {
    /// The end of the year 9999, after which a date cannot be formatted.
    const SECONDS_MAX: u64 = 253_402_300_799;
    let mut by_date = BTreeMap::<String, Vec<&str>>::new();
    for connection in &page.certificates {
        if let Some(seconds) = connection.expires {
            let expiry = UNIX_EPOCH + Duration::from_secs(seconds.min(SECONDS_MAX));
            let mut date = humantime::format_rfc3339_seconds(expiry).to_string();
            date.truncate("YYYY-MM-DD".len());
            by_date.entry(date).or_default().push(&connection.link);
        }
    }
    let dates =
        by_date.iter().map(|(date, links)| format!("{date} ({})", links.join(", "))).join(", ");
    let dated = page.certificates.iter().filter(|connection| connection.expires.is_some());
    let first = dated.min_by_key(|connection| connection.expires)?.first_to_expire.as_ref();
    let whose = first.map(|name| format!("; the first to expire is {name}"));
    Some(format!("certificate expiry: {dates}{}", whose.unwrap_or_default()))
}

/// True for the event that logged the problem which the verdict reports.
fn repeats_verdict(event: &EventPage, page: &Page) -> bool {
    page.halted
        .as_ref()
        .map(|halted| &halted.reason)
        .or(page.waiting_for.as_ref())
        .or(page.not_in_sync.as_ref())
        .is_some_and(|reason| event.text.contains(reason.cause()))
}

fn event_line(event: &EventPage) -> String {
    let times = match event.times {
        1 => String::new(),
        times => format!(" ({times} times)"),
    };
    let ago = time(event.seconds_ago);
    format!("{ago} ago{times}: {}", event.sentence.cause())
}

fn count(number: usize) -> String {
    HumanCount(u64::try_from(number).unwrap_or(u64::MAX)).to_string()
}

#[cfg(test)]
mod tests;
