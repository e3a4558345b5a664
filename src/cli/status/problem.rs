//! Sorts what the verdict does not report into warnings, which make `status` fail, and notes, which
//! do not. Pure.

use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_status::Page;

/// The reason to fail although the stream is in sync.
pub(super) fn of(page: &Page) -> Option<Message> {
    let of_archive = page.archive.as_ref().and_then(|archive| archive.problem.as_ref());
    of_archive
        .map(|problem| message!["the standby is in sync, but the archive is not: ", problem])
        .filter(|_| page.not_in_sync.is_none())
        .or_else(|| warnings(page).into_iter().next())
}

/// The warning that applications reach another cluster than the primary.
pub(super) fn wrong_route(page: &Page) -> Option<Message> {
    let route = page.application_endpoint.as_ref();
    route.filter(|route| route.leads_to == "wrong_cluster")?.warning.clone()
}

/// The problems that need an operator.
pub(super) fn warnings(page: &Page) -> Vec<Message> {
    let mut warnings = source_warnings(page, false);
    if let Some(promotion) = &page.promotion {
        warnings.extend_from_slice(&promotion.warnings);
    }
    if let Some(endpoint) = &page.application_endpoint {
        warnings.extend(endpoint.warning.clone());
    }
    warnings.extend(stray_writes(page));
    warnings.extend(page.changed_settings.clone());
    warnings.extend(page.failover_risks.iter().map(|risk| risk.text.clone()));
    if let Some(archive) = &page.archive {
        if archive.problem.as_deref() != page.not_in_sync.as_deref() {
            warnings.extend(archive.problem.clone());
        }
        warnings.extend(archive.warnings().cloned());
    }
    if page.needs_ordered_writes {
        warnings.push(message![
            "the standby is behind because its transactions must keep their order, and are sent \
             one at a time without ordered writes",
            hint = "open the standby's peer port to this instance, or run it nearer to the standby"
        ]);
    }
    for connection in &page.certificates {
        let alarm = connection.alarm.clone();
        warnings.extend(alarm.filter(|alarm| !warnings.contains(alarm)));
    }
    let Some(users) = &page.standby_users else {
        return warnings;
    };
    for user in &users.not_carried {
        let name = user.user.in_quotes();
        warnings.push(message!["user {name} cannot log in to the standby: ", user.why]);
    }
    warnings.extend(users.ownership_warnings.iter().cloned());
    if users.our_name_is_taken {
        warnings.push(message![
            "a user of the primary has the name of etcd-syncer's own, and is not replicated",
            hint = "log in to the standby as another user, which needs role root there"
        ]);
    }
    warnings
}

/// The limits of the chosen set-up, and what affects only the speed.
pub(super) fn notes(page: &Page) -> Vec<Message> {
    let mut notes = source_warnings(page, true);
    let ordered = page.ordered_writes.as_ref();
    if let Some(why) = ordered.and_then(|ordered| ordered.fallback.as_ref()) {
        notes.push(message![
            "ordered writes fell back to the client API, and will be retried: ",
            why
        ]);
    }
    for lost in page.standby_users.iter().flat_map(|users| &users.permissions_not_carried) {
        let role = lost.role.in_quotes();
        let (key, end) = (&lost.key, &lost.range_end);
        notes.push(message![
            "the permission of role {role} for \"{key}\" to \"{end}\" is not replicated"
        ]);
    }
    let unverified = page.certificates.iter().filter(|connection| !connection.is_verified);
    for name in unverified.map(|connection| &connection.link).filter(|name| *name != "status") {
        notes.push(message!["certificate verification is disabled for {name} connections"]);
    }
    notes
}

fn source_warnings(page: &Page, is_limit: bool) -> Vec<Message> {
    let rows = page.source.rows.iter().filter(|row| row.is_warning && row.is_limit == is_limit);
    rows.map(|row| message![row.label, ": ", row.text]).collect()
}

/// A repair does not move the client that has written, nor return its writes to it.
fn stray_writes(page: &Page) -> Option<Message> {
    let file = page.stray_writes.unreviewed_file.as_ref()?;
    let warning = message![
        "a client has written to the standby, and its writes were undone",
        hint = "they are saved in {file}: move that client to the primary, then move the file away \
                (runbook split-brain.md)"
    ];
    Some(warning.with_id("stray-writes-undone"))
}
