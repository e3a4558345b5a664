//! Formats the first line of an instance's status: the verdict, the direction and the lag. Pure.

use std::time::Duration;

use etcd_syncer_base::text::printable;
use etcd_syncer_command::console::terminal::Screen;
use etcd_syncer_status::{Page, PhaseName, Severity, State};
use indicatif::HumanDuration;

pub(super) fn of(page: &Page, screen: Screen) -> String {
    let headline = &page.verdict.headline;
    let text = match details(page) {
        Some(details) => format!("{headline}: {details}"),
        None => headline.clone(),
    };
    let text = screen.wrapped(&printable(&text), 0);
    match page.verdict.severity {
        Severity::Good => screen.good(&text),
        Severity::Busy => screen.warning(&text),
        Severity::Bad => screen.bad(&text),
    }
}

/// `None` if the roles are in doubt, so that any direction could be wrong.
fn details(page: &Page) -> Option<String> {
    let state = page.verdict.state;
    if matches!(state, State::SplitBrain | State::RolesUndecided) {
        return None;
    }
    let primary = primary_name(page);
    let standby =
        page.standby_host.as_deref().or(page.standby_cluster_id.as_deref()).unwrap_or("standby");
    if state == State::Promoted || page.phase == PhaseName::Promoted {
        if page.sites.is_empty() {
            return Some(format!("replication from {primary} to {standby} has ended"));
        }
        let site = page.sites.iter().find(|site| site.role == "primary")?;
        return Some(format!("{} is the primary", site.name));
    }
    // The unreadable site may have replaced the other one.
    if let [first, second] = &page.sites[..]
        && first.role == "presumed"
        && state != State::InSync
    {
        return Some(format!(
            "cannot read {}, so {} is only the presumed primary",
            second.name, first.name
        ));
    }
    if let Some(archive) = page.only_archive() {
        return Some(format!("{primary} → {}", archive.url));
    }
    // Only an instance that writes the standby measures the lag.
    if matches!(page.phase, PhaseName::Waiting | PhaseName::Promoting) {
        return Some(format!("{primary} → {standby}"));
    }
    Some(format!("{primary} → {standby}, lag {}", lag(page)))
}

fn primary_name(page: &Page) -> &str {
    // A source without revisions is no etcd cluster, and its cluster ID is a constant.
    if !page.source.traits().has_revisions {
        return &page.source.name;
    }
    page.primary_host.as_deref().or(page.primary_cluster_id.as_deref()).unwrap_or("primary")
}

fn lag(page: &Page) -> String {
    match page.known_lag() {
        None => "unknown".to_owned(),
        Some(lag) if lag.entries == 0 && lag.seconds <= 0.0 => "0 s".to_owned(),
        Some(lag) => time(lag.seconds),
    }
}

/// Formats seconds as a human-readable duration.
pub(super) fn time(seconds: f64) -> String {
    let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    if time < Duration::from_secs(2) {
        return format!("{seconds:.1} s");
    }
    HumanDuration(time).to_string()
}
