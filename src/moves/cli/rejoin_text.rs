//! Formats the findings and the result of `rejoin` as text.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, printable};

use super::summary::row;
use crate::rejoin::{Findings, LostWrites, RejoinReport, Stage};

/// The number of keys shown for each kind of change, except in a dry run. `--json` lists all.
pub(super) const SHOWN: usize = 10;

const OTHER_INSTANCES: &str = "Neither site lists the peer URLs of other instances. If other hosts \
                               run one, run this on each:";

pub(super) fn describe(
    found: &Findings,
    connections: &Connections,
    shown: usize,
    out: &mut impl Write,
) -> io::Result<()> {
    let old = connections.standby.name(found.old);
    let new = connections.primary.name(found.new);
    let old_revision = found.old_revision;
    let new_revision = found.new_revision;
    row(out, "Standby", format!("{old}, the old primary, at revision {old_revision}"))?;
    row(out, "Primary", format!("{new}, the new primary, at revision {new_revision}"))?;
    let LostWrites { written, deleted, expired, users } = &found.lost_writes;
    let loss = match found.stage {
        Stage::Standby => "none: the old primary is already a standby",
        Stage::Claimed | Stage::Installing => {
            "not checked again: writes since the first run are overwritten"
        }
        Stage::Replaced if found.lost_writes.is_empty() && found.has_lost_evidence => {
            "unknown: the old primary was emptied or restored, so it cannot show what the failover \
             has lost. The rejoin itself loses nothing"
        }
        Stage::Replaced if found.lost_writes.is_empty() => {
            "none: the old primary has no unreplicated writes"
        }
        Stage::Replaced => "these unreplicated writes will be saved to a file, and overwritten:",
    };
    row(out, "Data loss", loss)?;
    for (names, what) in
        [(written, "written key"), (deleted, "deleted key"), (users, "user or role change")]
    {
        if !names.is_empty() {
            let examples: Vec<&str> = names.iter().take(shown).map(String::as_str).collect();
            let more = if names.len() > shown { ", .." } else { "" };
            let count = pluralize(names.len(), what);
            let examples = printable(&examples.join(", "));
            row(out, "", format!("{count}: {examples}{more}"))?;
        }
    }
    if *expired > 0 {
        let expired = pluralize(expired, "leased key");
        row(out, "", format!("{expired} expired on the old primary"))?;
    }
    Ok(())
}

pub(super) fn print(
    report: &RejoinReport,
    connections: &Connections,
    out: &mut impl Write,
) -> io::Result<()> {
    writeln!(
        out,
        "\nCluster {} is now the standby of {}, at index {}, revision {}.",
        connections.standby.name(report.standby),
        connections.primary.name(report.primary),
        report.index,
        report.revision
    )?;
    if report.has_other_writers {
        writeln!(
            out,
            "WARNING: ANOTHER CLIENT IS WRITING TO THIS STANDBY, and its writes will be lost. Find \
             the clients that were not moved to the new primary."
        )?;
    }
    for user in &report.users_without_password {
        writeln!(out, "WARNING: the password of user {} was not replicated.", user.in_quotes())?;
    }
    writeln!(
        out,
        "{}",
        if report.is_aligned {
            "It preserves the primary's revisions from here on."
        } else {
            "It has its own revisions: when clients are moved back, they must restart their \
             watches and acquire their locks again."
        }
    )?;
    if report.may_lack_instances {
        let attach = connections.complete(&Command::syncer("attach"));
        writeln!(out, "{OTHER_INSTANCES} {attach}")?;
    }
    if report.is_replicating {
        writeln!(out, "Replication is running.")
    } else {
        writeln!(
            out,
            "WARNING: NO INSTANCE REPLICATES YET. Start the service, or check its status."
        )
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};
    use etcd_syncer_harness::report_wording::{Cases, printed, strings};

    use super::*;

    fn findings(lost_writes: LostWrites) -> Findings {
        Findings {
            stream: "default".to_owned(),
            old: ClusterId(0xa),
            new: ClusterId(0xb),
            old_revision: 40,
            new_revision: 50,
            stage: Stage::Replaced,
            lost_writes,
            has_lost_evidence: false,
        }
    }

    #[test]
    fn summary_of_a_failback() {
        let lost = LostWrites {
            written: (0..=SHOWN).map(|number| format!("k{number}")).collect(),
            deleted: strings(&["gone"]),
            expired: 2,
            users: strings(&["alice"]),
        };
        let found = findings(lost.clone());
        let dry_run = printed(|out| describe(&found, &Connections::default(), usize::MAX, out));
        let mut cases = Cases::default();
        cases.add("a dry run lists every key", &dry_run);
        for (heading, lost) in [
            ("no unreplicated writes", LostWrites::default()),
            ("11 written, 1 deleted, 2 expired, 1 user", lost),
        ] {
            let found = findings(lost);
            cases.add(
                heading,
                &printed(|out| describe(&found, &Connections::default(), SHOWN, out)),
            );
        }
        cases.assert("failback_summary");
    }

    #[test]
    fn result_of_a_failback() {
        let aligned = RejoinReport {
            standby: ClusterId(0xa),
            primary: ClusterId(0xb),
            index: RaftIndex(90),
            revision: Revision(40),
            is_aligned: true,
            is_replicating: true,
            ..RejoinReport::default()
        };
        let unaligned = RejoinReport {
            is_aligned: false,
            is_replicating: false,
            has_other_writers: true,
            users_without_password: strings(&["alice"]),
            ..aligned.clone()
        };
        let mut cases = Cases::default();
        let mut case = |heading, report| {
            cases.add(heading, &printed(|out| print(&report, &Connections::default(), out)))
        };
        case("a becomes an aligned standby of b", aligned);
        case("not aligned; another writer; alice has no password; no instance", unaligned);
        cases.assert("failback_result");
    }
}
