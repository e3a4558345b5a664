//! Formats the summary that `promote` and `switch` print before they prompt for confirmation.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, ToMessage as _, by_cause, message};
use etcd_syncer_command::console::terminal::Screen;
use etcd_syncer_command::old_primary::primary_status::{MemberResponse, QueriedMember};
use etcd_syncer_model::ledger::checkpoint::{Promotion, PromotionStep};
use etcd_syncer_replica::unix_now;
use etcd_syncer_status::{Doubt, Proof, Writability};

use crate::{
    Assessment, Forecast, Handover, RecoveryOptions, RepeatedPuts, replay_unfinished,
    unguarded_warning,
};

pub(super) struct Summary<'a> {
    pub(super) assessment: &'a Assessment,
    pub(super) forecast: &'a Forecast,
    /// The users whose password was not replicated.
    pub(super) locked_out: &'a BTreeSet<String>,
    pub(super) recovery: &'a RecoveryOptions,
    pub(super) handover: &'a Handover,
    pub(super) connections: &'a Connections,
    pub(super) is_switchover: bool,
    /// List every member of the primary, and every effect on clients.
    pub(super) is_detailed: bool,
    /// Leave out the position, which differs between the streams of `--all-streams`.
    pub(super) is_one_of_several: bool,
}

const LABEL_WIDTH: usize = 12;

/// Prints a summary above the prompt, wrapped to the terminal's width.
pub(super) fn show(text: &str) -> io::Result<()> {
    let text = Screen::of_stderr().wrap_rows(text, LABEL_WIDTH);
    io::stderr().write_all(text.as_bytes())
}

/// Prints one row of a summary. A row with an empty label continues the previous row.
pub(super) fn row(out: &mut impl Write, label: &str, text: impl Display) -> io::Result<()> {
    let colon = if label.is_empty() { "" } else { ":" };
    writeln!(out, "{:<LABEL_WIDTH$}{text}", format!("{label}{colon}"))
}

impl Summary<'_> {
    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        self.print_standby(out)?;
        self.print_primary(out)?;
        let data_loss = self.connections.rename_options(&self.data_loss().into());
        row(out, "Data loss", data_loss)?;
        if !self.is_switchover && self.assessment.promotion.is_none() {
            self.print_recovery(out)?;
        }
        self.print_clients(out)?;
        if let Some(seconds) = self.forecast.pause_seconds {
            row(out, "Pause", format!("up to about {seconds:.1} s without writes"))?;
        }
        let incoming = self.forecast.incoming_streams.iter();
        for stream in incoming.filter(|stream| stream.follows_moves) {
            let name = stream.name.in_quotes();
            let text =
                format!("stream {name} writes into the primary; its instances follow the move");
            row(out, "Incoming", text)?;
        }
        if let Some(hook) = &self.handover.on_open {
            row(out, "On open", hook.shown())?;
        }
        for warning in self.warnings() {
            writeln!(out, "WARNING: {}", warning.with_hint_lines())?;
        }
        Ok(())
    }

    fn print_standby(&self, out: &mut impl Write) -> io::Result<()> {
        let cluster = self.connections.standby.name(self.assessment.cluster);
        let checkpoint = &self.assessment.checkpoint;
        if self.is_one_of_several {
            row(out, "Standby", cluster)?;
            return match &self.assessment.promotion {
                Some(stored) if stored.record.is_open() => row(out, "", "already promoted"),
                Some(_) => row(out, "", "promotion not finished"),
                None => Ok(()),
            };
        }
        let index = if self.is_detailed && checkpoint.source.traits().has_raft_index {
            format!("index {}, ", checkpoint.index)
        } else {
            String::new()
        };
        let revision = checkpoint.revision;
        let written = ago(checkpoint.time);
        let text = if checkpoint.is_rejoining() {
            format!(
                "{cluster} has NOT FINISHED ITS REJOIN, and may lack EVERY WRITE since it was \
                 last the primary"
            )
        } else {
            format!("{cluster}, replicated up to revision {revision} ({index}last write {written})")
        };
        row(out, "Standby", text)?;
        let Some(stored) = &self.assessment.promotion else {
            return Ok(());
        };
        let promotion = &stored.record;
        let state = if promotion.is_open() {
            "is complete: the standby is open for clients"
        } else {
            "is not finished"
        };
        row(out, "", format!("its promotion started {} and {state}", ago(promotion.time)))
    }

    fn print_primary(&self, out: &mut impl Write) -> io::Result<()> {
        let primary = &self.assessment.primary;
        let state = match primary.writability() {
            Writability::Unknown(Doubt::NotQueried) => {
                "NOT CHECKED: --primary-endpoints was not set to this cluster"
            }
            Writability::Unknown(Doubt::Silent) => {
                "NOT CHECKED: no member responds, as in a network partition or with outdated URLs"
            }
            Writability::Unknown(Doubt::Minority) => {
                "NOT CHECKED: the members that respond have no quorum, but the others may have one"
            }
            Writability::Unknown(Doubt::Unverifiable) => {
                "NOT CHECKED: a server is running there, and may accept writes"
            }
            Writability::Writable if self.assessment.moves_stopped_keys => {
                "keeps serving its other keys; the moved keys are equal in both clusters"
            }
            Writability::Writable if self.is_switchover => {
                "accepts writes; the switchover freezes it"
            }
            Writability::Writable if self.fences_primary() => {
                "accepts writes; the failover freezes it, for all keys"
            }
            Writability::Writable => "accepts writes",
            Writability::Unable(Proof::Frozen) => "frozen",
            Writability::Unable(Proof::NoQuorum) => "no quorum",
        };
        let cluster = self.connections.primary.name(self.assessment.checkpoint.primary);
        row(out, "Primary", format!("{cluster}, {state}"))?;
        let members = primary.members.iter().filter_map(|QueriedMember { endpoint, response }| {
            let text = match response {
                Ok(member) if member.status.is_some() && !self.is_detailed => return None,
                Ok(member) => describe_member(member).into(),
                Err(error) => error.to_message(),
            };
            Some((endpoint.as_str(), self.connections.rename_options(&text)))
        });
        for shared in by_cause(members) {
            row(out, "", format!("{}: {}", shared.urls, shared.error))?;
        }
        Ok(())
    }

    fn data_loss(&self) -> String {
        let promotion = &self.assessment.promotion;
        if self.assessment.has_every_write() || (self.is_switchover && promotion.is_none()) {
            let is_granted = |promotion: &Promotion| promotion.step > PromotionStep::Fenced;
            return match promotion {
                _ if self.has_loss_warnings() => "the keys in the warnings below",
                Some(stored) if is_granted(&stored.record) => {
                    "only keys whose leases have expired since"
                }
                Some(_) | None => "none",
            }
            .to_owned();
        }
        if promotion.is_some() {
            return match self.assessment.backlog() {
                Some(backlog) => format!("unknown, at least {}", pluralize(backlog, "entry")),
                None => "unknown".to_owned(),
            };
        }
        if self.has_loss_warnings() {
            let writes = self.lost_writes();
            return format!("the keys in the warnings below; of the others, {writes}");
        }
        self.lost_writes()
    }

    fn has_loss_warnings(&self) -> bool {
        self.forecast.caveats.iter().any(|caveat| caveat.is_loss)
    }

    /// The writes that a new failover loses.
    fn lost_writes(&self) -> String {
        let Assessment { checkpoint, primary, .. } = self.assessment;
        let denies_access = |member: &MemberResponse| member.status.is_none();
        let intact = primary.furthest_intact();
        let recoverable = intact.and_then(|member| member.status.ahead_of(checkpoint));
        match self.assessment.missing() {
            Some(0) if primary.accepts_writes() => "every later write to the primary".to_owned(),
            Some(0) if !checkpoint.source.traits().has_raft_index => {
                "no revision that a surviving member knows of".to_owned()
            }
            Some(0) => "none that a surviving member knows of".to_owned(),
            Some(missing) if self.recovery.accepts_loss || primary.accepts_writes() => format!(
                "at least {} that a surviving member has WILL BE LOST",
                pluralize(missing, "entry")
            ),
            Some(missing) if recoverable < Some(missing) => format!(
                "{} that only a corrupt member has WILL BE LOST",
                pluralize(missing - recoverable.unwrap_or_default(), "entry")
            ),
            Some(missing) => format!(
                "none that a surviving member knows of: at least {} will be recovered first, from \
                 its database of {} bytes (to skip this, pass --accept-loss)",
                pluralize(missing, "entry"),
                intact.map_or(0, |member| member.status.database_bytes)
            ),
            None if primary.responses().any(denies_access) => {
                "unknown: a member denies access to its status, and none accepts a password \
                 without a quorum. Log in with a certificate (--primary-cert), or pass data \
                 directories of stopped members (--data-dir)"
                    .to_owned()
            }
            None => "unknown".to_owned(),
        }
    }

    /// Prints the sources from which a failover can recover unreplicated entries.
    fn print_recovery(&self, out: &mut impl Write) -> io::Result<()> {
        let checkpoint = &self.assessment.checkpoint;
        if !self.recovery.data_dirs.is_empty() && !self.assessment.has_every_write() {
            row(out, "", "unreplicated entries in --data-dir are recovered first")?;
        }
        if let Some(end) = self.forecast.archive {
            let bound = if end.is_exact { "" } else { " at most" };
            let fate = if self.recovery.accepts_loss {
                "are NOT RECOVERED, because --accept-loss is set"
            } else {
                "are recovered first, if they continue the standby's history"
            };
            let text = format!("writes up to revision {}{bound} {fate}", end.revision);
            row(out, "Archive", text)?;
        }
        let Some(backlog) = self.assessment.backlog() else {
            return Ok(());
        };
        let text = format!(
            "the primary was at least {} ahead. A running etcd-syncer first writes the entries \
             that it has buffered; the data directory of a stopped member may have all of them \
             (--data-dir)",
            pluralize(backlog, "entry")
        );
        row(out, "Backlog", text)?;
        if self.assessment.has_unfinished_snapshot() {
            let text = format!(
                "if etcd-syncer has exited or restarted, and the primary was etcd 3.5 or later, \
                 first run this in etcd-syncer's --data-dir: {}",
                self.connections.complete(&replay_unfinished(checkpoint.primary))
            );
            row(out, "Snapshot", text)?;
        }
        Ok(())
    }

    fn print_clients(&self, out: &mut impl Write) -> io::Result<()> {
        let Some(clients) = self.forecast.clients else {
            return Ok(());
        };
        row(out, "Clients", clients.summary_with_logins(self.forecast.tokens_hang))?;
        let mut lines = Vec::from_iter(clients.exceptions().iter().map(ToString::to_string));
        lines.extend(self.assessment.lost_contact.duration().map(|time| {
            format!("the primary may have accepted writes for {time} since the standby was in sync")
        }));
        lines.extend(self.forecast.repeated_puts.into_iter().flat_map(RepeatedPuts::describe));
        if self.is_detailed {
            lines.extend(clients.advice().into_iter().map(str::to_owned));
        }
        for line in lines {
            row(out, "", format!("- {line}"))?;
        }
        Ok(())
    }

    fn fences_primary(&self) -> bool {
        self.handover.fencing.applies_to(&self.assessment.checkpoint.scope)
    }

    fn warnings(&self) -> Vec<Message> {
        let primary = &self.assessment.primary;
        let is_frozen_later = self.is_switchover || self.fences_primary();
        let split_brain = match primary.writability() {
            Writability::Unknown(Doubt::Minority) => Some(
                "if the primary's other members are running behind a network partition, both \
                 clusters will accept writes (split brain)",
            ),
            Writability::Unknown(_) => Some(
                "if the primary is still running, both clusters will accept writes (split brain)",
            ),
            Writability::Writable if !is_frozen_later && !self.assessment.moves_stopped_keys => {
                Some(
                    "both clusters will accept writes (split brain), and later writes to the primary \
                 are lost",
                )
            }
            Writability::Writable | Writability::Unable(_) => None,
        };
        let caveats = self
            .forecast
            .caveats
            .iter()
            .map(|caveat| self.connections.rename_options(&caveat.text));
        let locked_out = self.locked_out.iter().map(|user| {
            let user = user.in_quotes();
            message!["user {user} cannot log in to the standby until it gets a new password"]
        });
        let unguarded =
            (self.assessment.is_unguarded && !self.is_switchover).then(unguarded_warning);
        let split_brain = split_brain.into_iter().map(Message::plain).chain(unguarded);
        split_brain.chain(caveats).chain(locked_out).collect()
    }
}

fn describe_member(member: &MemberResponse) -> String {
    let state = match (member.has_quorum, member.is_frozen()) {
        (_, true) => "frozen",
        (true, false) => "accepts writes",
        (false, false) => "no quorum",
    };
    match &member.status {
        Some(status) => format!("index {}, revision {}, {state}", status.index, status.revision),
        None => format!(
            "denies access to its status (--primary-user, --primary-password-file), {state}"
        ),
    }
}

/// Formats the age of a Unix timestamp in seconds.
fn ago(time: u64) -> String {
    if time == 0 {
        return "at an unknown time".to_owned();
    }
    let age = Duration::from_secs(unix_now().saturating_sub(time));
    format!("{} ago", humantime::format_duration(age))
}
