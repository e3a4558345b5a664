//! Formats an instance's status page as the text of `etcd-syncer status`: about ten lines, plus one
//! for each problem that needs an operator. Pure.

use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration};

use crate::cli::terminal::Screen;
use crate::etcd::plural::pluralize;
use crate::etcd::url::canonical;
use crate::status::{CheckPage, EventPage, KeysPage, Page, PhaseName, SnapshotPage};
use crate::text::Escape as _;

const INDENT: usize = 12;
const EVENTS: usize = 3;

/// Formats a status page as text.
pub(super) fn of(page: &Page, screen: Screen) -> String {
    let line = |label, text: &str| line(screen, label, text);
    let mut lines = match &page.promotion {
        Some(promotion) => vec![
            line("in sync", &in_sync(page, screen)),
            line("stream", &phase(page)),
            line("old primary", &promotion.summary),
        ],
        None => replication(page, screen),
    };
    lines.extend(alarms(page).iter().map(|alarm| {
        let text = screen.wrapped(alarm, INDENT);
        format!("{}     {text}", screen.warning("WARNING"))
    }));
    for (number, event) in page.events.iter().take(EVENTS).enumerate() {
        let label = if number == 0 { "events" } else { "" };
        lines.push(line(label, &event_line(event)));
    }
    lines.join("\n")
}

fn replication(page: &Page, screen: Screen) -> Vec<String> {
    let line = |label, text: &str| line(screen, label, text);
    let mut lines = vec![
        line("in sync", &in_sync(page, screen)),
        line("stream", &phase(page)),
        line("at risk", &loss(page)),
        match page.source.traits().has_learner {
            true => line("log", &headroom(page)),
            false => line("source", &page.source.name),
        },
        line("replicas", &replicas(page)),
        line("standby", &standby(page)),
        line("check", &checked(page.check.as_ref())),
    ];
    if page
        .ordered_writes
        .as_ref()
        .is_some_and(|it| it.fallback.is_none())
    {
        lines.push(line("writes", "ordered, through the standby's peer port"));
    }
    let rows = page.source.rows.iter().filter(|row| !row.is_warning);
    lines.extend(rows.map(|row| line(&row.label, &row.text)));
    lines
}

pub(super) fn line(screen: Screen, label: &str, text: &str) -> String {
    format!("{label:INDENT$}{}", screen.wrapped(text, INDENT))
}

fn in_sync(page: &Page, screen: Screen) -> String {
    let text = page.sync_summary_with_warning();
    match (text.strip_prefix("yes"), text.strip_prefix("no")) {
        (Some(rest), _) => screen.good("yes") + rest,
        (None, Some(rest)) => screen.bad("no") + rest,
        (None, None) => text,
    }
}

fn phase(page: &Page) -> String {
    let mut text = format!("{}, {}", page.stream, page.phase);
    if let Some(halted) = &page.halted {
        text += &format!(": {}", halted.reason);
    }
    if let Some(what) = &page.waiting_for {
        text += &format!(": {what}");
    }
    match page.snapshot.as_ref().filter(|one| one.is_under_way()) {
        Some(snapshot) => text + &progress(snapshot),
        None => text,
    }
}

fn progress(snapshot: &SnapshotPage) -> String {
    if snapshot.is_replayed() {
        return format!(", snapshot {}", snapshot.stage);
    }
    let done = if snapshot.keys == 0 {
        let bytes = HumanBytes(snapshot.received_bytes);
        format!(
            "{bytes}, {}/s",
            HumanBytes(snapshot.received_bytes_per_second)
        )
    } else {
        format!(
            "{} of {}",
            count(snapshot.keys_compared),
            pluralize(count(snapshot.keys), "key")
        )
    };
    let left = snapshot
        .seconds_left
        .map(|seconds| format!(", {} left", time(seconds)));
    format!(
        ", snapshot {}: {done}{}",
        snapshot.stage,
        left.unwrap_or_default()
    )
}

/// Describes the data that would be lost if the primary failed now.
fn loss(page: &Page) -> String {
    let loss = &page.loss;
    if let Some(why) = &loss.unknown {
        return format!("if the primary were lost now, {why}");
    }
    match (loss.entries, loss.seconds) {
        (Some(0), _) => "nothing would be lost with the primary".to_owned(),
        (Some(entries), seconds) => {
            let bytes = loss.bytes.map(|bytes| format!(", {}", HumanBytes(bytes)));
            format!(
                "{} would be lost with the primary{}, written in the last {}, unless this \
                 process has received them and keeps running",
                pluralize(HumanCount(entries), "entry"),
                bytes.unwrap_or_default(),
                time(seconds.unwrap_or_default())
            )
        }
        (None, Some(seconds)) => format!(
            "everything that was written in the last {} would be lost with the primary",
            time(seconds)
        ),
        (None, None) => "it is not known what would be lost with the primary".to_owned(),
    }
}

/// Describes how long this instance may be down before it needs a snapshot.
fn headroom(page: &Page) -> String {
    let Some(headroom) = &page.headroom else {
        return "it is not known how long the primary's would wait for this process".to_owned();
    };
    if headroom.entries == 0 {
        return "the primary's may not reach back to the standby any more: a process that starts now \
                may need a snapshot"
            .to_owned();
    }
    let entries = pluralize(HumanCount(headroom.entries), "entry");
    match headroom.seconds {
        Some(seconds) => format!(
            "the primary's would wait {} for this process, or {entries}",
            time(seconds)
        ),
        None => format!("the primary's would wait {entries} for this process"),
    }
}

/// Describes which instance is active, and which could take over.
fn replicas(page: &Page) -> String {
    let us = page.members.iter().find(|member| member.is_us);
    let others = us.map_or(&[][..], |us| us.peer_urls.as_slice());
    let others = others
        .iter()
        .filter(|url| canonical(url) != canonical(&page.url));
    let others: Vec<&str> = others.map(String::as_str).collect();
    if page.phase == PhaseName::Waiting {
        return match &page.not_ready {
            None => format!("{} could take over", page.url),
            Some(why) => format!("{} COULD NOT take over: {why}", page.url),
        };
    }
    if !page.source.traits().has_learner {
        return format!("{} writes", page.url);
    }
    if us.is_none() {
        return format!("{} has not joined the primary yet", page.url);
    }
    if others.is_empty() {
        return format!("{} writes, and there is no other", page.url);
    }
    format!(
        "{} writes, and {} takes over if it runs",
        page.url,
        others.join(" or ")
    )
}

/// Describes whether the standby is aligned, and what that means for clients after a promotion.
fn revisions(page: &Page) -> String {
    let revision = &page.revision;
    if revision.standby == 0 {
        return "revisions not known yet".to_owned();
    }
    if !revision.is_aligned {
        return "with revisions of its own: clients read anew when they are moved".to_owned();
    }
    let mut text = "with the primary's revisions".to_owned();
    let owed = revision.primary - revision.standby;
    if owed > 0 {
        text += &format!(", of which it owes {owed}");
    }
    match revision.merged {
        Some([first, last]) if last >= revision.primary_compact => {
            text += &format!(
                ", merged between {first} and {last}: after a move, watches and reads at least up to there are \
                 told \"compacted\""
            );
        }
        Some(_) => text += ": watches go on after a move; keys of merged revisions get a new one",
        // Do not promise a seamless move while the standby is behind or the scope has no keys.
        None if owed > 0 || page.scope_keys.is_empty_scope() => {}
        None if owed < 0 && !page.is_frozen => {
            text += &format!(", and {} ahead: the next ones will be merged", -owed)
        }
        None => text += ": clients can be moved without noticing",
    }
    if revision.strayed_keys > 0 {
        text += &format!(
            "; locks or elections that would be lost: up to {}",
            revision.strayed_keys
        );
    } else if revision.merged.is_some() && page.check.is_none() {
        text += "; locks are not checked yet";
    }
    text
}

fn standby(page: &Page) -> String {
    let state = &page.primary_state;
    let Some(cluster) = &page.standby_cluster_id else {
        return "not asked yet".to_owned();
    };
    let revisions = revisions(page);
    let counts = page.scope_keys.primary.zip(page.scope_keys.standby);
    let age = match counts.is_some_and(|(primary, standby)| primary != standby) {
        true => " (counted once a minute)",
        false => "",
    };
    let keys = match page.scope_keys {
        KeysPage {
            primary: Some(primary),
            standby: Some(standby),
        } => format!(
            "{} in scope, {} on the primary",
            pluralize(HumanCount(standby), "key"),
            HumanCount(primary)
        ),
        KeysPage {
            standby: Some(standby),
            ..
        } => format!("{} in scope", pluralize(HumanCount(standby), "key")),
        KeysPage { standby: None, .. } => {
            format!("{} of the primary", pluralize(count(state.keys), "key"))
        }
    };
    if !page.source.traits().has_revisions {
        return format!("{cluster}: {keys} (counted once a minute)");
    }
    format!(
        "{cluster}: {keys}{age}, {}, {revisions}",
        pluralize(count(state.leases), "lease")
    )
}

/// Describes the last periodic check for changes that other clients made to the standby.
pub(super) fn checked(check: Option<&CheckPage>) -> String {
    let Some(check) = check else {
        return "not finished yet".to_owned();
    };
    let (ago, keys) = (time(check.seconds_ago), pluralize(count(check.keys), "key"));
    match (check.differed, check.left) {
        (0, _) => format!("{ago} ago: {keys}, no difference"),
        (differed, 0) => {
            format!("{ago} ago: {keys}, {differed} changed by others, and mended")
        }
        (differed, left) => {
            format!("{ago} ago: {keys}, {differed} changed by others, and {left} not mended")
        }
    }
}

fn event_line(event: &EventPage) -> String {
    let clock = event.time.split_once('T').map_or("", |(_, clock)| clock);
    let times = match event.times {
        1 => String::new(),
        times => format!(" ({times} times)"),
    };
    format!("{clock} {}{times}", event.text)
}

/// The problems that need an operator.
fn alarms(page: &Page) -> Vec<String> {
    let warnings = page.source.rows.iter().filter(|row| row.is_warning);
    let mut alarms: Vec<String> = warnings
        .map(|row| format!("{}: {}", row.label, row.text))
        .collect();
    alarms.extend(page.promotion.iter().flat_map(|it| it.warnings.clone()));
    let fallback = page
        .ordered_writes
        .as_ref()
        .and_then(|it| it.fallback.as_ref());
    if let Some(why) = fallback {
        alarms.push(format!(
            "ordered writes fell back to the client API, and are retried: {why}"
        ));
    }
    if page.is_voter {
        alarms.push(
            "this learner was promoted to a voter: remove it from the primary, and add it again"
                .into(),
        );
    }
    for link in &page.certificates {
        let name = &link.link;
        if !link.is_verified && name != "status" {
            alarms.push(format!(
                "anybody is believed at the other end of the {name} link"
            ));
        }
        alarms.extend(link.alarm.clone());
    }
    let Some(users) = &page.standby_users else {
        return alarms;
    };
    if let Some(why) = &users.enable_pending {
        alarms.push(format!("auth is not enabled on the standby: {why}"));
    }
    for user in &users.not_carried {
        alarms.push(format!(
            "no login for {}: {}",
            user.user.in_quotes(),
            user.why
        ));
    }
    for lost in &users.permissions_not_carried {
        alarms.push(format!(
            "role {} lacks the permission for \"{}\" to \"{}\"",
            lost.role.in_quotes(),
            lost.key,
            lost.range_end
        ));
    }
    if users.our_name_is_taken {
        alarms.push("the primary's user with the name of our own is left out".into());
    }
    alarms
}

fn count(number: usize) -> String {
    HumanCount(u64::try_from(number).unwrap_or(u64::MAX)).to_string()
}

/// Formats seconds as a human-readable duration.
pub(super) fn time(seconds: f64) -> String {
    let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    if time < Duration::from_secs(2) {
        return format!("{seconds:.1} s");
    }
    HumanDuration(time).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::exit::{Exit, Halt};
    use crate::status::{Board, Phase};

    #[test]
    fn status_has_ten_lines_and_starts_with_the_sync_state() {
        let board = Board::new("test", String::new(), Vec::new());
        let page = |phase| {
            board.phase.send_replace(phase);
            let mut page = Page::of(&board, Instant::now());
            let event = EventPage {
                time: "2026-01-31T03:12:09Z".to_owned(),
                seconds_ago: 1.0,
                level: "info".to_owned(),
                text: "following a leader".to_owned(),
                times: 2,
            };
            page.events = vec![event; 5];
            of(&page, Screen::default())
        };
        let text = page(Phase::Joining("x".into()));
        assert_eq!(text.lines().count(), 10, "{text}");
        assert!(text.starts_with("in sync     no: joining: x\nstream      test, joining: x\n"));
        assert!(text.ends_with("\n            03:12:09Z following a leader (2 times)"));
        let text = page(Phase::Halted(Halt::new(Exit::Halted, &"entry 7 is new")));
        assert!(
            text.starts_with("in sync     no: halted: entry 7 is new\n"),
            "{text}"
        );
    }

    #[test]
    fn web_page_uses_the_same_labels_and_phrases() {
        let web = concat!(
            include_str!("../../status/web/verdict.js"),
            include_str!("../../status/web/page.js"),
            include_str!("../../status/web/page.html"),
        );
        let web = web.to_lowercase();
        let mut page = Page::of(
            &Board::new("test", String::new(), Vec::new()),
            Instant::now(),
        );
        page.loss = crate::status::LossPage {
            entries: Some(1),
            ..Default::default()
        };
        page.check = Some(CheckPage {
            keys: 1,
            differed: 1,
            left: 1,
            seconds_ago: 0.0,
        });
        let text = of(&page, Screen::default());
        assert!(
            text.contains("1 entry would") && text.contains("1 key,"),
            "{text}"
        );
        for label in ["in sync", "at risk", "log", "replicas", "standby", "check"] {
            assert!(text.lines().any(|line| line.starts_with(label)), "{label}");
            assert!(web.contains(&format!("\"{label}\"")), "{label}");
        }
        for words in [
            "would be lost with the primary",
            "the primary's would wait",
            "changed by others",
            "not mended",
        ] {
            assert!(text.contains(words) && web.contains(words), "{words}");
        }
    }

    #[test]
    fn durations_are_human_readable() {
        for (seconds, said) in [(0.04, "0.0 s"), (1.5, "1.5 s"), (90.0, "2 minutes")] {
            assert_eq!(time(seconds), said);
        }
        assert!(!time(f64::INFINITY).is_empty());
    }
}
