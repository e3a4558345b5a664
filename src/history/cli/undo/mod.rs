//! The arguments and the sequence of `etcd-syncer undo`: preview, checks, prompt and writes.

mod report;
mod results;
mod source;
mod steps;
mod warnings;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::Selection;
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::console::confirm::confirm;
use etcd_syncer_config::{ClusterConfig, PrimaryArgs, StandbyArgs};
use etcd_syncer_kubernetes::Controllers;
use etcd_syncer_net::client::{Cluster, Role, log_if_slow};

use self::report::{CurrentValues, Destination, Report};
use self::source::Reading;
use self::steps::write_manifests;
use self::warnings::{warn_of_hidden_marks, warn_of_single_keys};
use super::options::{KeyArgs, ReaderArgs, SnapshotArgs, TargetArgs};
use super::progress::while_reading_snapshot;
use crate::PastPosition;
use crate::undo::{
    Extent, Overwrite, Plan, Reverted, Step, check_controllers, check_encryption_keys,
    check_is_archived, check_is_not_replaced, check_is_primary, check_is_unique,
    check_later_changes, check_space, check_unrelated, descends, read_controllers, remaining_steps,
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
    /// after the range, or Kubernetes' controllers run. Also restore an object that may do harm, if
    /// a --pattern is its whole key.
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

    async fn read(
        &self,
        cluster: &Cluster,
        selection: &Selection,
        extent: Extent,
    ) -> Result<Reading, Fatal> {
        // What a bad release has added can keep the earlier one from working.
        let lists_created = matches!(extent, Extent::Until(_))
            && matches!(self.overwrite(), Overwrite::Damaged | Overwrite::All);
        let reading = match self.file.source(&self.reader) {
            Some(file) => source::of_snapshot(&file, selection, extent, lists_created).await?,
            None => {
                let mut read = source::of_archive(&self.reader, cluster, selection, extent).await?;
                if lists_created && read.undo.has_objects() {
                    source::add_created_keys(&mut read.undo, &self.reader, cluster, selection)
                        .await;
                }
                read
            }
        };
        if let PastPosition::Archive(reached) = &reading.undo.at {
            self.target.check_standing(reached)?;
        }
        self.keys.namespace.iter().try_for_each(|name| check_is_unique(name, &reading.undo))?;
        Ok(reading)
    }
}

pub fn main(args: &Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let selection = args.keys.selection()?.with_history_of_workloads();
    let Some(extent) = args.extent().filter(|_| !selection.is_everything()) else {
        return Err(fatal![
            Cause::Usage,
            "undo needs --prefix, --pattern or --namespace, and one of --deletions, --changes, \
             --until-time, --until-revision and --snapshot",
            hint = "`etcd-syncer history --prefix=P` prints the complete command"
        ]);
    };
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
    let read = || Box::pin(args.read(&cluster, selection, extent));
    let Reading { undo, reader, coverage } = read().await?;

    let mut values = args.show_values.then(CurrentValues::new);
    let is_forced = |key: &[u8]| args.force && selection.names(key);
    let preview = undo.preview(&cluster, args.overwrite(), is_forced, |key, value| {
        if let Some(values) = &mut values {
            values.insert(key.clone(), value.to_vec());
        }
    });
    let mut plan = log_if_slow("reading the keys", Box::pin(preview)).await?;
    let is_known = check_is_primary(&plan.items, &cluster, primary, stream).await?;
    if let Some(reader) = reader.as_ref().filter(|_| !is_known && !args.force) {
        check_is_archived(reader, id, &name)?;
    }
    let site = primary.site().map(str::to_owned);
    let destination = Destination { cluster: id, site, endpoints: primary.endpoints.clone() };
    let report = Report { destination, extent, values, as_json: args.reader.json };
    report.print_preview(&plan)?;
    warn_of_single_keys(&plan);
    let has_hidden_marks = args.overwrite() == Overwrite::Marks && warn_of_hidden_marks(&plan);
    let checks = async {
        check_encryption_keys(&plan, &cluster, args.force).await?;
        check_later_changes(&plan, !args.yes || args.dry_run || args.force || args.overwrite)?;
        if !descends(&plan, reader.as_ref(), &cluster, id, stream).await? {
            check_unrelated(&plan, &name, args.force)?;
        }
        check_cluster(args, &plan, &cluster).await
    };
    log_if_slow("checking the keys", Box::pin(checks)).await?;
    if let (Some(file), Extent::Until(Target::Latest)) = (args.file.source(&args.reader), extent)
        && !plan.has_effect()
    {
        while_reading_snapshot(|| file.check_has_no_deletion(selection)).await?;
    }
    let pending = plan.pending().count();
    if pending > 0 && !args.dry_run && !args.yes {
        let question = format!("\nWrite {} to {name}?", pluralize(pending, "key"));
        confirm(&question, "undo cancelled: nothing was changed")?;
        // The prompt may have waited for hours.
        check_standby(args, primary, id).await?;
        check_is_primary(&plan.items, &cluster, primary, stream).await?;
        if let Some(coverage) = coverage
            && plan.creates_keys()
            && !coverage.still_reaches(&cluster).await
        {
            let was_warned = !plan.unseen.is_empty();
            plan.narrow_to(&read().await?.undo, args.overwrite());
            if !was_warned {
                check_later_changes(&plan, args.force || args.overwrite)?;
            }
        }
        check_cluster(args, &plan, &cluster).await?;
    }
    let steps = if args.dry_run { Ok(Vec::new()) } else { write(&mut plan, &cluster).await };
    report.print_result(&plan, steps.as_deref().unwrap_or_default())?;
    steps?;
    Ok(if plan.is_complete() && !has_hidden_marks { Exit::Ok } else { Exit::Negative })
}

/// The checks whose results can change during the prompt.
async fn check_cluster(args: &Args, plan: &Plan, cluster: &Cluster) -> Result<(), Fatal> {
    if !args.force {
        check_controllers(plan, cluster).await?;
    }
    if plan.pending().next().is_some() && !check_space(plan, cluster).await? {
        tracing::warn!("WARNING: the free space is unknown, because no member reports a quota");
    }
    Ok(())
}

/// Writes the pending keys, and returns what is left to the operator.
async fn write(plan: &mut Plan, cluster: &Cluster) -> Result<Vec<Step>, Fatal> {
    log_if_slow("writing the keys", Box::pin(plan.apply(cluster))).await?;
    let mut steps = log_if_slow("reading the pods", remaining_steps(plan, cluster)).await?;
    steps.extend(write_manifests(plan)?.map(Step::Replace));
    if read_controllers(plan, cluster).await? == Some(Controllers::Paused) {
        steps.push(Step::Resume);
    }
    steps.sort();
    Ok(steps)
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
