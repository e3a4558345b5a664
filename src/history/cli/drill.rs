//! The part of `etcd-syncer drill` that rehearses a restore, and its report.

use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{Reader, verify};
use etcd_syncer_base::command_hints::ConfigFile;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::local_etcd::Workplace;
use etcd_syncer_net::client::log_if_slow;

use super::options::{ReaderArgs, warn_of_inexact_users};
use super::progress::with_progress;
use super::restore::candidates::refuse_if_several;
use super::restore::describe;
use crate::Rehearsed;
use crate::rehearse::start_and_compare;

/// Fails unless the archive is current and intact, and etcd serves its latest state.
pub async fn rehearse(
    args: &ReaderArgs,
    age_max: Duration,
    workplace: &Workplace,
    file: Option<&ConfigFile>,
) -> Result<Rehearsed, Fatal> {
    let reader = args.open().await?;
    let mut command = Command::syncer("drill");
    if let Some(file) = file {
        command = file.complete(command, Vec::new());
    }
    refuse_if_several(args, &reader, &args.repeat_in(command, &reader, file)).await?;
    check_is_current(&reader, age_max)?;
    // A restore does without a damaged object if it can, so it would not show all damage.
    let problems = with_progress(&reader, verify(&reader)).await;
    if let Some(first) = problems.first() {
        let count = pluralize(problems.len(), "problem");
        let why = message![
            "the archive has {count}: ",
            first,
            hint = "`etcd-syncer archive --verify` lists all problems"
        ];
        return Err(Fatal::new(Cause::Failed, why).with_id("archive-not-intact"));
    }
    let state = with_progress(&reader, reader.state_at(Target::Latest)).await?;
    let standing = state.reached.standing;
    if let Some(doubt) = standing.doubt().filter(|_| standing.is_refused()) {
        let error = fatal![Cause::Failed, "the latest state may be wrong: {doubt}"];
        return Err(error.with_id("state-doubtful"));
    }
    let starting = Box::pin(start_and_compare(&reader, &state, workplace));
    log_if_slow("starting etcd from the archive", starting).await
}

fn check_is_current(reader: &Reader, age_max: Duration) -> Result<(), Fatal> {
    let ranges = reader.catalog.required_ranges()?;
    let until = ranges.iter().map(|range| range.until).max().unwrap_or_default();
    if Timestamp::now().since(until) <= age_max {
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        "the archive has stopped growing: its latest state is that of {until}",
        hint = "check the instance that writes it (runbook archive-stale.md)",
        hint = "to rehearse an old copy of an archive, raise --max-age"
    ]
    .with_id("archive-stopped"))
}

pub fn print(rehearsed: &Rehearsed, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "The archive is intact. etcd {} started from its latest state, and served the recorded {}.",
        rehearsed.etcd_version.escaped(),
        describe(&rehearsed.restored),
    )?;
    warn_of_inexact_users(&rehearsed.restored.at, out)
}
