//! The arguments and the entry point of `etcd-syncer seed`.

mod auth;
mod distrusted_members;
mod members;
mod next_steps;
mod quota;
mod write_seed;

use std::path::{Path, PathBuf};

use etcd_syncer_base::command_hints::{ConnectionFlags, Connections};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, ToMessage as _, message};
use etcd_syncer_command::arguments::initial_cluster::{self, Destination};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::arguments::value_parsers::cluster;
use etcd_syncer_command::console::output;
use etcd_syncer_command::safety::{CopyPath, Origin, Subject, Target};
use etcd_syncer_command::sites::direction::{Pair, ToSite};
use etcd_syncer_config::{
    ArchiveUrl, FenceArgs, Fencing, PrimaryArgs, SnapshotKeyArgs, SourceName, StandbyArgs,
    StreamArgs, StreamName, TlsArgs,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::{ReplicaOptions, StoredOptions};

use self::distrusted_members::avoid_distrusted_members;
use self::members::MemberArgs;
use self::next_steps::{NextSteps, print};
use self::write_seed::{SeedOptions, SeedSource};
use super::default_file;

/// Options of `seed`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// File to write. Its directory temporarily needs twice the size of the primary's database.
    #[arg(value_name = "FILE")]
    output: PathBuf,
    /// Use this snapshot, written by `etcdctl snapshot save`, instead of taking a new one.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    key: SnapshotKeyArgs,
    /// The primary's cluster ID in hexadecimal, which a saved snapshot does not contain.
    #[arg(long, value_name = "ID", value_parser = cluster, requires = "from")]
    primary_cluster_id: Option<ClusterId>,
    #[command(flatten)]
    members: MemberArgs,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) to: ToSite,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    source: SourceName,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    stream: StreamName,
    #[command(flatten)]
    fence: FenceArgs,
}

struct CheckedRoles {
    /// The command that follows the restore.
    join_command: Command,
    primary_chosen_at: Option<u64>,
}

/// Refuses to copy a site that is not the primary.
fn check_roles(pair: &mut Pair) -> Result<CheckedRoles, Fatal> {
    let survey = etcd_syncer_command::runtime()?.block_on(pair.survey());
    survey.permit_seed().map_err(|error| error.completed(&pair.connections))?;
    if survey.target.reading.is_err() && survey.unprotected().is_none() {
        let source = &survey.source.name;
        let target = &survey.target.name;
        tracing::warn!(
            "{target} cannot be read, as is normal for a new site. If it was ever the primary, \
             make sure that {source} has its writes before you replace its data"
        );
    }
    let join_command = pair.connections.connect(match survey.unprotected() {
        Some(_) => Command::syncer("rejoin").arg(&survey.target.name),
        None => Command::syncer("attach"),
    });
    Ok(CheckedRoles {
        join_command,
        primary_chosen_at: survey.source.reading.ok().and_then(|state| state.chosen_at),
    })
}

/// The options that `run` will have. Fails if a copy of the primary's records cannot serve them.
fn stream_options(sources: &Sources) -> Result<ReplicaOptions, Fatal> {
    let options = sources.shared_options::<StreamArgs>()?.check(None)?;
    let option = if options.scope.is_shared() {
        "shared"
    } else if !options.scope.prefixes().rewrite.is_empty() {
        "rewrite-prefix"
    } else {
        return Ok(options);
    };
    Err(fatal![
        Cause::Usage,
        "a seed cannot serve a stream with --{option}, because it has the primary's own names and \
         users",
        hint = "skip the seed: `etcd-syncer attach` and `etcd-syncer run` fill an empty standby"
    ])
}

async fn check_safety(
    seed: &SeedOptions,
    mut stream: ReplicaOptions,
    fencing: Fencing,
    is_open: bool,
) -> Result<(), Fatal> {
    if let Ok(login) = &seed.login {
        stream.user.clone_from(&login.user);
        stream.access = login.access;
    }
    let mut subject = Subject::offline(CopyPath::Seed, Target::Planned { is_open }, &stream);
    if let SeedSource::Primary(primary) = &seed.from {
        let origin = Origin::of_kind(seed.source);
        subject = Subject { origin, primary: Some(primary), fencing, ..subject };
    }
    subject.require().await
}

pub(super) fn main(
    args: Args,
    sources: &Sources,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let file = sources.config_file.clone();
    let site = sources.file.direction.clone().map(|direction| direction.standby);
    let stream = ReplicaOptions { site: site.clone(), ..stream_options(sources)? };
    let mut pair = Pair::of(sources)?;
    let roles = pair.as_mut().map(check_roles).transpose()?;
    let primary_chosen_at = roles.as_ref().and_then(|roles| roles.primary_chosen_at);
    let join_command = roles.map(|roles| roles.join_command);
    let is_installed = file.as_ref().is_some_and(|file| file.path == Path::new(default_file::PATH));
    let destination =
        if is_installed { Destination::Service } else { Destination::CurrentDirectory };
    let no_cluster = || Fatal::new(Cause::Usage, missing_cluster_id());
    let runtime = etcd_syncer_command::runtime()?;
    let from = match args.from {
        Some(file) => SeedSource::Saved {
            file,
            key: args.key.read(),
            cluster: args.primary_cluster_id.ok_or_else(no_cluster)?,
        },
        None => {
            let primary = args.primary.required(args.tls.min_version, missing_source())?;
            let archive = sources.shared_options::<ArchiveUrl>()?;
            let avoiding = avoid_distrusted_members(primary, archive, &args.stream.name);
            SeedSource::Primary(Box::new(runtime.block_on(avoiding)))
        }
    };
    initial_cluster::check(&args.members.initial_cluster)?;
    if let SeedSource::Primary(primary) = &from {
        *connections = primary.primary_connections();
    }
    let options = SeedOptions {
        site,
        primary_chosen_at,
        scope: Scope::clone(&stream.scope),
        stored: (!stream.scope.is_whole()).then(|| StoredOptions {
            users: StoredOptions::default().selection(&stream, true),
            compaction: stream.compaction,
        }),
        login: sources.shared_options::<StandbyArgs>()?.login().map_err(|why| why.to_message()),
        from,
        source: args.source.source,
        stream: args.stream.name,
        output: args.output,
        overwrite: args.force,
    };
    // The standby's certificates may not exist yet. The report then says what it assumes.
    let standby = sources.shared_options::<StandbyArgs>()?.check().ok();
    let is_open = args.members.will_admit_anyone(standby.as_ref().filter(|_| file.is_some()));
    runtime.block_on(check_safety(&options, stream, args.fence.fencing(), is_open))?;
    let report = runtime.block_on(log_if_slow("copying the primary's database", options.seed()))?;
    let finding = args.members.find(options.site.as_deref(), standby.as_ref(), report.primary);
    let members = runtime.block_on(finding);
    let mut next =
        NextSteps::of(&report, options.source, &members, destination, connections.primary.clone());
    if file.is_some() {
        let standby = ConnectionFlags {
            endpoints: args.members.standby_endpoints.concat(),
            ..ConnectionFlags::default()
        };
        let configured =
            Connections { standby, stream: options.stream, config: file, ..connections.clone() };
        next.attach = join_command.or_else(|| Some(configured.connect(Command::syncer("attach"))));
        next.run = configured.connect(Command::syncer("run"));
    }
    output::print(&next, args.json, print)?;
    Ok(Exit::Ok)
}

fn missing_source() -> Message {
    message![
        "--primary-endpoints is missing",
        hint = "set it, or pass a saved snapshot with --from"
    ]
}

fn missing_cluster_id() -> Message {
    message![
        "a saved snapshot does not contain its cluster ID",
        hint = "set --primary-cluster-id to the cluster_id in the header of `etcdctl endpoint \
                status -w json`, in hexadecimal"
    ]
}
