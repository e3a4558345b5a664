//! The arguments and the sequence of `etcd-syncer undo`: preview, checks, prompt and writes.

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{Reader, Selection};
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_command::confirm::confirm;
use etcd_syncer_config::{ClusterConfig, PrimaryArgs, StandbyArgs};
use etcd_syncer_kubernetes::{DeletionMark, Namespace};
use etcd_syncer_net::client::{Cluster, Role, log_if_slow};
use itertools::Itertools as _;

use super::options::{KeyArgs, ReaderArgs, SnapshotArgs, TargetArgs};
use super::progress::while_reading_snapshot;
use super::undo_plan::{self, Plan};
use super::undo_report::{CurrentValues, Destination, Report};
use super::undo_steps::warn_of_steps;
use super::undo_warnings::{warn_of_missing_related, warn_of_single_keys};
use crate::PastPosition;
use crate::undo::{
    Extent, Overwrite, Reverted, Undo, UndoState, check_containers, check_decodable,
    check_encryption_keys, check_is_not_replaced, check_is_primary, check_owners, check_space,
    descends, missing_objects_of_releases, remaining_steps, warn_of_running_controllers,
};

/// Options of `undo`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Give each key that was deleted in these revisions its last good value.
    #[arg(long, value_name = "FIRST-LAST", value_parser = RevisionRange::parse)]
    #[arg(conflicts_with_all = ["changes", "until_time", "until_revision"])]
    deletions: Option<RevisionRange>,
    /// Give each key that was updated or deleted in these revisions the value from before them.
    #[arg(long, value_name = "FIRST-LAST", value_parser = RevisionRange::parse)]
    #[arg(conflicts_with_all = ["until_time", "until_revision"])]
    changes: Option<RevisionRange>,
    /// Print the values: as a diff in the preview, and as base64 in JSON.
    #[arg(long)]
    show_values: bool,
    /// Write although the cluster may not be the archived primary, the archive lacks changes
    /// after the range, or Kubernetes would delete or could not read an object.
    #[arg(long)]
    force: bool,
    /// Also write the keys that have changed since the range or the snapshot, and locks that no
    /// client holds.
    #[arg(long, conflicts_with = "missing_only")]
    overwrite: bool,
    /// Overwrite no key that exists.
    #[arg(long)]
    missing_only: bool,
    /// Only show the preview.
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    file: SnapshotArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    reader: ReaderArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    // Only to find out whether the standby has replaced the primary.
    #[command(flatten)]
    standby: StandbyArgs,
}

fn missing_selection() -> Message {
    message![
        "undo needs --prefix, --pattern or --namespace, and one of --deletions, --changes, \
         --until-time, --until-revision and --snapshot",
        hint = "`etcd-syncer history --prefix=P` prints the complete command"
    ]
}

impl Args {
    fn overwrite(&self) -> Overwrite {
        if self.overwrite {
            Overwrite::All
        } else if self.missing_only {
            Overwrite::None
        } else if self.file.snapshot.is_some() && self.deletions.or(self.changes).is_none() {
            Overwrite::Marks
        } else {
            Overwrite::Damaged
        }
    }

    fn extent(&self) -> Option<Extent> {
        let deletions = self.deletions.map(|range| Extent::Range(Reverted::Deletions, range));
        let changes = self.changes.map(|range| Extent::Range(Reverted::Changes, range));
        let whole_file = self.file.snapshot.as_ref().map(|_| Target::Latest);
        let target = self.target.target().or(whole_file);
        deletions.or(changes).or(target.map(Extent::Until))
    }

    async fn plan(
        &self,
        cluster: &Cluster,
        selection: &Selection,
        extent: Extent,
    ) -> Result<Plan, Fatal> {
        let snapshot = self.file.source(&self.reader);
        let mut plan = match &snapshot {
            Some(source) => undo_plan::of_snapshot(source, selection, extent).await?,
            None => undo_plan::of_archive(&self.reader, cluster, selection, extent).await?,
        };
        for namespace in &self.keys.namespace {
            check_is_unique(namespace, &plan.undo)?;
        }
        // What a bad release has added can keep the earlier one from working.
        let is_reset = matches!(extent, Extent::Until(_)) && self.overwrite() != Overwrite::None;
        let has_objects = plan.undo.items.iter().any(|item| item.wanted.is_kubernetes);
        let undo = &mut plan.undo;
        match snapshot {
            _ if !is_reset || !has_objects => {}
            None => undo_plan::add_created_keys(undo, &self.reader, cluster, selection).await,
            Some(_) if matches!(extent, Extent::Until(Target::Latest)) => {}
            Some(source) => {
                let read = || source.state_at(Target::Latest, selection);
                undo.add_created_keys(&while_reading_snapshot(read).await?, selection)?;
            }
        }
        Ok(plan)
    }
}

pub fn main(args: &Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let selection = args.keys.selection()?.with_history_of_workloads();
    let extent = args
        .extent()
        .filter(|_| !selection.is_everything())
        .ok_or_else(|| Fatal::new(Cause::Usage, missing_selection()))?;
    let primary = args
        .primary
        .clone()
        .required(args.standby.min_version(), "--primary-endpoints is missing")?;
    *connections = primary.primary_connections();
    args.file.require_source(&args.reader)?;
    etcd_syncer_command::runtime()?.block_on(run(args, &primary, &selection, extent))
}

async fn run(
    args: &Args,
    primary: &ClusterConfig,
    selection: &Selection,
    extent: Extent,
) -> Result<Exit, Fatal> {
    let cluster = log_if_slow("connecting to the primary", primary.connect(Role::PRIMARY)).await?;
    let header = cluster.find_reachable_endpoint().await;
    let id = header.map_err(|failure| cluster.fatal("read", &failure))?.cluster;
    let name = primary.connection_flags.name(id);
    check_standby(args, primary, id).await?;
    let stream = &args.reader.stream.name;
    // The archive would never catch up with a frozen cluster.
    check_is_primary(&[], &cluster, primary, stream).await?;
    let read_plan = || Box::pin(args.plan(&cluster, selection, extent));
    let Plan { mut undo, reader, coverage } = read_plan().await?;

    let mut values = args.show_values.then(CurrentValues::new);
    let preview = async {
        let is_known = check_is_primary(&undo.items, &cluster, primary, stream).await?;
        if let Some(reader) = reader.as_ref().filter(|_| !is_known) {
            check_is_archived(reader, id, &name, args.force)?;
        }
        undo.preview(&cluster, args.overwrite(), |item, value| {
            if let Some(values) = &mut values {
                values.insert(item.key.clone(), value.to_vec());
            }
        })
        .await?;
        undo.skip_unclaimed_volumes(&cluster).await?;
        descends(&undo, reader.as_ref(), &cluster, id, stream).await
    };
    let is_related = log_if_slow("reading the keys", preview).await?;
    let steps = log_if_slow("reading related objects", remaining_steps(&undo, &cluster)).await?;
    let destination = Destination::of(primary, id);
    let report = Report { destination, extent, values, as_json: args.reader.json };
    let pending = undo.pending().count();
    let is_final = args.dry_run || pending == 0;
    if is_final || !report.as_json {
        report.print_preview(&undo, &steps)?;
    }
    warn_of_single_keys(&undo, args.overwrite());
    if pending > 0 {
        warn_of_steps(&steps, matches!(extent, Extent::Range(Reverted::Deletions, _)));
    }
    let checks = Box::pin(check_objects(args, extent, &undo, &cluster));
    log_if_slow("checking the objects", checks).await?;
    check_later_changes(&undo, args, !args.yes || args.dry_run)?;
    if !is_related {
        check_unrelated(&undo, &name, args.force)?;
    }
    if pending > 0 && !check_space(&undo, &cluster).await? {
        tracing::warn!("WARNING: the free space is unknown, because no member reports a quota");
    }
    if !is_final {
        let previewed = undo.items.iter().map(|item| item.state).collect_vec();
        if !args.yes {
            let question = format!("\nWrite {} to {name}?", pluralize(pending, "key"));
            confirm(&question, "undo cancelled: nothing was changed")?;
            // The prompt may have waited for hours.
            check_standby(args, primary, id).await?;
            check_is_primary(&undo.items, &cluster, primary, stream).await?;
            if let Some(coverage) = coverage
                && undo.count(UndoState::Missing) > 0
                && !coverage.still_reaches(&cluster).await
            {
                let was_warned = !undo.unseen.is_empty();
                undo.narrow_to(&read_plan().await?.undo, args.overwrite());
                if !was_warned {
                    check_later_changes(&undo, args, false)?;
                }
            }
            check_space(&undo, &cluster).await?;
        }
        write(&mut undo, &cluster, &report, &previewed).await?;
    }
    let is_complete = undo.count(UndoState::Conflict) == 0 && undo.errors.is_empty();
    Ok(if is_complete { Exit::Ok } else { Exit::Negative })
}

/// Whether Kubernetes would keep the objects, and could read them.
async fn check_objects(
    args: &Args,
    extent: Extent,
    undo: &Undo,
    cluster: &Cluster,
) -> Result<(), Fatal> {
    check_start(undo)?;
    if matches!(extent, Extent::Until(_)) {
        let missing = missing_objects_of_releases(undo, &args.keys.namespace, cluster).await?;
        warn_of_missing_related(&missing);
    }
    warn_of_running_controllers(undo, cluster).await?;
    check_containers(undo, cluster, args.force).await?;
    check_decodable(undo, cluster, args.force).await?;
    check_encryption_keys(undo, cluster, args.force).await?;
    check_owners(undo, cluster, args.force).await
}

/// `previewed` has the state of each item in the preview.
async fn write(
    undo: &mut Undo,
    cluster: &Cluster,
    report: &Report,
    previewed: &[UndoState],
) -> Result<(), Fatal> {
    let applied = log_if_slow("writing the keys", Box::pin(undo.apply(cluster))).await;
    let steps = match applied {
        Ok(()) => log_if_slow("reading related objects", remaining_steps(undo, cluster)).await,
        Err(error) => Err(error),
    };
    report.print_result(undo, previewed, steps.as_deref().unwrap_or_default())?;
    steps.map(drop)
}

/// This host need not have the standby's certificates. The archive may then show the promotion.
async fn check_standby(args: &Args, cluster: &ClusterConfig, id: ClusterId) -> Result<(), Fatal> {
    let is_known = match args.standby.clone().check_optional() {
        Ok(Some(standby)) if !args.force => {
            check_is_not_replaced(cluster, id, &standby, &args.reader.stream.name).await?
        }
        Ok(_) => return Ok(()),
        Err(error) => {
            tracing::warn!("WARNING: cannot check whether the standby was promoted: {error}");
            false
        }
    };
    if is_known || args.force || args.file.snapshot.is_some() {
        return Ok(());
    }
    let Some(successor) = args.reader.open_for(Target::Latest).await?.replacement_of(id) else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        "the archive shows that the cluster was replaced by cluster {successor}",
        hint = "run the command where that cluster can be reached",
        hint = "if the clients do use this cluster, pass --force"
    ]
    .with_id("not-the-primary"))
}

/// Several Kubernetes clusters can share one etcd, each under its own prefix.
fn check_is_unique(namespace: &Namespace, undo: &Undo) -> Result<(), Fatal> {
    let existing = undo.past.state.keys().map(|(key, _)| key);
    let keys = existing.chain(undo.items.iter().map(|item| &item.key[..]));
    let mut found = keys.filter(|key| namespace.is_stored_at(key)).unique();
    let Some([one, other]) = found.next_array() else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        format!("--namespace matches both {} and {}", one.in_quotes(), other.in_quotes()),
        hint = "select the keys of one Kubernetes cluster with --pattern"
    ]
    .with_id("namespace-ambiguous"))
}

/// For a user who cannot read whether the cluster is a standby, which would revert the writes.
fn check_is_archived(
    reader: &Reader,
    id: ClusterId,
    name: &str,
    is_forced: bool,
) -> Result<(), Fatal> {
    let latest = reader.whole_catalog().ranges().last().map(|range| range.timeline().cluster);
    if latest == Some(id) || is_forced {
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        "{name} is not the archived cluster, and this user cannot read whether it is a standby",
        hint = "check --primary-endpoints",
        hint = "if the clients do use this cluster, pass --force"
    ]
    .with_id("not-the-primary"))
}

/// A key may have been restored, and then deleted on purpose, where the archive does not show it.
/// An operator decides that at the prompt, and a script with an option.
fn check_later_changes(undo: &Undo, args: &Args, is_reviewed: bool) -> Result<(), Fatal> {
    let Some(reason) = undo.unseen.first().filter(|_| undo.count(UndoState::Missing) > 0) else {
        return Ok(());
    };
    let finding = message!["the missing keys may have been deleted again on purpose: ", reason];
    if is_reviewed || args.force || args.overwrite {
        tracing::warn!("WARNING: {finding}");
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        finding,
        hint = "check the preview, and pass --force to restore them"
    ]
    .with_id("later-changes-unknown"))
}

fn check_start(undo: &Undo) -> Result<(), Fatal> {
    let Some(key) = undo.starts_too_late_for() else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        format!(
            "{} was already marked for deletion at revision {}, so Kubernetes would delete it \
             again",
            key.in_quotes(),
            undo.at.revision()
        ),
        hint = match undo.at {
            PastPosition::Archive(_) => {
                "start earlier: `etcd-syncer history --prefix=P` prints the range"
            }
            PastPosition::Snapshot { .. } => {
                "start earlier: `etcd-syncer history --snapshot=FILE --prefix=P` prints the range, \
                 unless it was compacted. Otherwise use an earlier snapshot"
            }
        }
    ]
    .with_id("marked-for-deletion"))
}

fn check_unrelated(undo: &Undo, name: &str, is_forced: bool) -> Result<(), Fatal> {
    let finding = match &undo.at {
        PastPosition::Archive(at) => {
            format!("{name} is not known to descend from the archived timeline {}", at.timeline)
        }
        PastPosition::Snapshot { snapshot, .. } => format!(
            "{snapshot} may be a snapshot of another cluster: the keys do not show that {name} \
             has its history"
        ),
    };
    let overwritten = undo.count(UndoState::Differs) + undo.count(UndoState::Terminating);
    let encrypted = undo.pending().filter(|item| item.wanted.mark == DeletionMark::Hidden).count();
    if overwritten + encrypted == 0 || is_forced {
        tracing::warn!("WARNING: {finding}");
        return Ok(());
    }
    if encrypted > 0 {
        return Err(fatal![
            Cause::Failed,
            format!(
                "{finding}, so it may lack the encryption key of {}, even if it has a key of the \
                 same name. The API server could then not list that resource",
                pluralize(encrypted, "object")
            ),
            hint = "check --primary-endpoints, and --archive or --snapshot",
            hint = "if this cluster's API servers have the same encryption keys, pass --force"
        ]
        .with_id("unrelated-cluster"));
    }
    Err(fatal![
        Cause::Failed,
        format!("{finding}, and {} would be overwritten", pluralize(overwritten, "key")),
        hint = "check --primary-endpoints, and --archive or --snapshot",
        hint = "if both are right, pass --missing-only or --force"
    ]
    .with_id("unrelated-cluster"))
}
