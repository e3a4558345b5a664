//! The options that select an archive, a past state and keys.

use std::io::{self, Write};
use std::path::PathBuf;

use etcd_syncer_archive::read::{Reached, Reader, Selection};
use etcd_syncer_archive::{Target, Timeline};
use etcd_syncer_base::command_hints::ConfigFile;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_config::{ArchiveUrl, StreamName};
use etcd_syncer_kubernetes::Namespace;
use etcd_syncer_net::client::log_if_slow;

use crate::SnapshotSource;

#[derive(Debug, clap::Args)]
pub struct ReaderArgs {
    /// Use this timeline instead of the latest one.
    #[arg(long, value_name = "ID", value_parser = Timeline::parse)]
    pub(super) timeline: Option<Timeline>,
    /// Evaluate entries as this etcd version does. [default: the recorded versions]
    #[arg(long, value_name = "VERSION", value_parser = etcd_syncer_command::arguments::value_parsers::version)]
    pub(super) primary_version: Option<Version>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    url: ArchiveUrl,
    #[command(flatten)]
    pub stream: StreamName,
}

impl ReaderArgs {
    pub fn has_archive(&self) -> bool {
        self.url.is_given()
    }

    /// Lists only what is needed for `target` and the states after it.
    pub(super) async fn open_for(&self, target: Target) -> Result<Reader, Fatal> {
        self.open_timeline(self.timeline, target).await
    }

    /// Like `open_for`, but a time before the chosen timeline selects its predecessor.
    pub(super) async fn open_history_of(&self, target: Target) -> Result<Reader, Fatal> {
        let mut reader = self.open_for(target).await?;
        if let (Some(timeline), Target::Time(time)) = (self.timeline, target) {
            reader.go_back_to(timeline, time)?;
        }
        Ok(reader)
    }

    pub(super) async fn open_timeline(
        &self,
        timeline: Option<Timeline>,
        target: Target,
    ) -> Result<Reader, Fatal> {
        let store = self.url.clone().open(&self.stream.name)?;
        let opening = Reader::open_for(target, store, timeline, self.primary_version);
        log_if_slow("listing the archive", Box::pin(opening)).await
    }

    pub(super) async fn open_summarised(&self) -> Result<Reader, Fatal> {
        let store = self.url.clone().open(&self.stream.name)?;
        let opening = Reader::open_summarised(store, self.timeline, self.primary_version);
        log_if_slow("listing the archive", Box::pin(opening)).await
    }

    /// Lists every object.
    pub(super) async fn open(&self) -> Result<Reader, Fatal> {
        let store = self.url.clone().open(&self.stream.name)?;
        log_if_slow("listing the archive", Reader::open(store, self.timeline, self.primary_version))
            .await
    }

    /// Adds the options with which another command reads the same archive, unless `file` has them.
    pub(super) fn repeat_in(
        &self,
        mut command: Command,
        reader: &Reader,
        file: Option<&ConfigFile>,
    ) -> Command {
        if let Some(version) = self.primary_version {
            command = command.option("primary-version", version);
        }
        let is_needed = |name: &str| {
            file.is_none_or(|file| file.overridden.iter().any(|option| option == name))
        };
        if is_needed("archive") {
            command = command.option("archive", &reader.store.location);
        }
        let key_file = match reader.store.key_file() {
            Some(key_file) => Some(key_file.path.display().to_string()),
            None => file.map(|_| "none".to_owned()),
        };
        if let Some(path) = key_file.filter(|_| is_needed("archive-key-file")) {
            command = command.option("archive-key-file", path);
        }
        if is_needed("stream") {
            command = command.option("stream", &self.stream.name);
        }
        command
    }
}

#[derive(Debug, clap::Args)]
pub struct SnapshotArgs {
    /// Read this file or pipe from `etcdctl snapshot save`, in place of an archive.
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with = "timeline")]
    pub(super) snapshot: Option<PathBuf>,
}

impl SnapshotArgs {
    /// Fails if there is neither a snapshot nor an archive.
    pub(super) fn require_source(&self, reader: &ReaderArgs) -> Result<(), Fatal> {
        if self.snapshot.is_some() || reader.has_archive() {
            return Ok(());
        }
        let opened = reader.url.clone().open(&reader.stream.name);
        opened.map(drop).map_err(|error| {
            error.with_hint(
                "without an archive, pass a snapshot as --snapshot. A new one from `etcdctl \
                 snapshot save` has the deleted keys too, until etcd's next compaction",
            )
        })
    }

    pub(super) fn source(&self, reader: &ReaderArgs) -> Option<SnapshotSource> {
        let path = self.snapshot.clone()?;
        Some(SnapshotSource::new(path, reader.url.snapshot_key()))
    }
}

#[derive(Debug, clap::Args)]
pub struct TargetArgs {
    /// Use the state at this time (2026-03-01T14:05:00Z) or age (10m).
    #[arg(long, alias = "until", value_name = "TIME", value_parser = Timestamp::parse)]
    until_time: Option<Timestamp>,
    /// Use the state at this revision.
    #[arg(long, value_name = "N", value_parser = 1.., conflicts_with = "until_time")]
    until_revision: Option<i64>,
    /// Use an archived state although members of the primary have contradicted it.
    #[arg(long)]
    accept_doubt: bool,
}

impl TargetArgs {
    pub(super) fn target(&self) -> Option<Target> {
        let revision = self.until_revision.map(|number| Target::Revision(Revision(number)));
        revision.or(self.until_time.map(Target::Time))
    }

    /// Refuses the states that a failover refuses, and warns of any other doubt.
    pub(super) fn check_standing(&self, at: &Reached) -> Result<(), Fatal> {
        let Some(doubt) = at.standing.doubt() else {
            return Ok(());
        };
        if at.standing.is_refused() && !self.accept_doubt {
            return Err(fatal![
                Cause::Failed,
                "this state may be wrong: {doubt}",
                hint = "to find the keys that differ, see runbook archive-stale.md",
                hint = "to use this state anyway, pass --accept-doubt"
            ]
            .with_id("state-doubtful"));
        }
        tracing::warn!("WARNING: this state may be wrong: {doubt}");
        Ok(())
    }
}

/// An archive that has ended long ago may be an old copy, or the wrong location.
pub(super) fn warn_if_old(latest: Timestamp, out: &mut impl Write) -> io::Result<()> {
    let age = match Timestamp::now().since(latest).as_secs() / 3600 {
        0 => return Ok(()),
        hours @ 1..48 => pluralize(hours, "hour"),
        hours => pluralize(hours / 24, "day"),
    };
    writeln!(out, "WARNING: the archive's latest state is {age} old.")
}

pub(super) fn warn_if_incomplete(at: &Reached, out: &mut impl Write) -> io::Result<()> {
    if at.is_time_ambiguous {
        writeln!(
            out,
            "WARNING: the clock of etcd-syncer's host was set back, so this state may be earlier \
             or later than that time. --until-revision is exact."
        )?;
    } else if let Some(time) = at.complete_until {
        writeln!(
            out,
            "WARNING: etcd-syncer was stopped or behind then, so this state may lack writes after \
             {time}. --until-revision is exact."
        )?;
    }
    Ok(())
}

pub(super) fn warn_of_inexact_users(at: &Reached, out: &mut impl Write) -> io::Result<()> {
    if let Some(time) = at.users_until {
        writeln!(
            out,
            "WARNING: a change of users at {time} cannot be evaluated, so users and roles are as \
             they were before it. The keys are not affected."
        )?;
    }
    if let Some(polled_at) = at.users_polled_at {
        writeln!(
            out,
            "NOTE: a watch has recorded this state. Users and roles are those of {polled_at}, \
             and leases without keys are those of the last poll."
        )?;
    } else if at.timeline.is_watch() {
        writeln!(
            out,
            "NOTE: a watch has recorded this state. Users, roles and leases without keys are those \
             of its first base, which may have been taken later."
        )?;
    }
    Ok(())
}

#[derive(Debug, Default, clap::Args)]
pub struct KeyArgs {
    /// Select the keys that start with P. May be repeated.
    #[arg(long, value_name = "P")]
    pub(super) prefix: Vec<String>,
    /// Select the keys that match P, in which * is any text, slashes included. May be repeated.
    #[arg(long, value_name = "P")]
    pub(super) pattern: Vec<String>,
    /// Select this Kubernetes namespace, its objects, the volumes of its claims, and all objects of
    /// its Helm releases. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = Namespace::parse)]
    pub(super) namespace: Vec<Namespace>,
}

impl KeyArgs {
    /// Selects exactly these keys.
    pub(super) fn of_keys(keys: &[impl AsRef<[u8]>]) -> Self {
        let printed = keys.iter().map(|key| key.as_ref().escaped());
        let pattern = printed.map(|key| key.replace('*', r"\x2a").replace('?', r"\x3f")).collect();
        Self { pattern, ..Self::default() }
    }

    pub(super) fn selection(&self) -> Result<Selection, Fatal> {
        let selection = Selection::new(&self.prefix, &self.pattern);
        let selection = selection.map_err(|why| Fatal::new(Cause::Usage, why))?;
        Ok(selection.with_namespaces(self.namespace.clone()))
    }

    pub(super) fn repeat_in(&self, mut command: Command) -> Command {
        for prefix in &self.prefix {
            command = command.option("prefix", prefix);
        }
        for pattern in &self.pattern {
            command = command.option("pattern", pattern);
        }
        for namespace in &self.namespace {
            command = command.option("namespace", namespace.name());
        }
        command
    }
}
