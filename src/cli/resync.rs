//! The arguments and output of `etcd-syncer resync`, which makes a stream start again from a
//! snapshot.

use std::io;
use std::path::{Path, PathBuf};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::console::confirm::confirm;
use etcd_syncer_command::console::output::print_wrapped;
use etcd_syncer_command::files::durable_directory::check_durable;
use etcd_syncer_command::files::partial_file::PartialFile;
use etcd_syncer_command::safety::{CopyPath, Origin, Subject, Target};
use etcd_syncer_config::{
    ClusterConfig, FenceArgs, PrimaryArgs, SourceName, StandbyArgs, StreamArgs, StreamName, TlsArgs,
};
use etcd_syncer_net::client::{Cluster, log_if_slow};
use etcd_syncer_replica::resync::{self, ResyncError};

/// Options of `resync`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Directory in which a snapshot of the standby is saved first.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) fn main(
    args: Args,
    sources: &Sources,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let standby = args.standby.check()?;
    *connections = standby.connections(None, &args.stream.name);
    connections.config.clone_from(&sources.config_file);
    let stream = &args.stream.name;
    let runtime = etcd_syncer_command::runtime()?;
    let failed = |error: ResyncError| Fatal::new(error.cause(), error);
    let mut etcd = standby.open();
    let checking = async {
        etcd.cluster().find_reachable_endpoint().await?;
        resync::check(&mut etcd, stream).await
    };
    runtime.block_on(log_if_slow("reading the stream", checking)).map_err(failed)?;
    runtime.block_on(check_safety(&standby, sources))?;
    check_durable(&args.dir)?;
    if !args.yes {
        let host = standby.connection_flags.host();
        let question = format!(
            "A resync leaves a gap in the archive, if there is one, and the next switchover may \
             cancel idle watches.\nOverwrite stream {stream:?} of the standby at {} with a \
             snapshot of the primary?",
            host.unwrap_or_default()
        );
        confirm(&question, "resync cancelled: nothing was changed")?;
    }
    // Only the operator can know whether the primary still has everything that the standby has.
    let saved =
        runtime.block_on(log_if_slow("saving the standby", save(etcd.cluster(), &args.dir)))?;
    print_wrapped(&format!("Saved the standby's database in {}", saved.display()))?;
    let request = resync::resync(etcd, stream);
    let checkpoint = runtime
        .block_on(log_if_slow("marking the stream for a resync", request))
        .map_err(failed)?;
    let snapshot_advice = if checkpoint.source.traits().waits_for_snapshots {
        "\nThe instance fetches the snapshot if it has the primary's endpoints and a login with \
         role root. Otherwise it waits for the leader to send one, and its status says how to \
         hasten that."
    } else {
        ""
    };
    let instance_advice = if standby.topology().is_pair() {
        "A running instance of this stream resumes by itself."
    } else {
        "A halted instance of this stream resumes by itself. An instance that is replicating now \
         exits with code 18: restart it."
    };
    let text = format!(
        "Stream {:?} was at index {}, revision {}. It will restart from a snapshot of the \
         primary, and only the differences will be written. Until then, the standby can still \
         be promoted with its current data.\n{instance_advice}{snapshot_advice}",
        args.stream.name, checkpoint.index, checkpoint.revision,
    );
    print_wrapped(&text)?;
    Ok(Exit::Ok)
}

/// The primary is known only if the file or the environment describes it.
async fn check_safety(standby: &ClusterConfig, sources: &Sources) -> Result<(), Fatal> {
    let options = sources.shared_options::<StreamArgs>()?.check(Some(standby))?;
    let min_version = sources.shared_options::<TlsArgs>()?.min_version;
    let primary = sources.shared_options::<PrimaryArgs>()?.check(min_version)?;
    let mut subject = Subject::offline(CopyPath::Resync, Target::Standby(standby), &options);
    if primary.is_some() {
        subject = Subject {
            origin: Origin::of_kind(sources.shared_options::<SourceName>()?.source),
            primary: primary.as_ref(),
            fencing: sources.shared_options::<FenceArgs>()?.fencing(),
            ..subject
        };
    }
    subject.require().await
}

/// Saves a snapshot durably, readable only by its owner. Returns the path.
async fn save(standby: &Cluster, directory: &Path) -> Result<PathBuf, Fatal> {
    let unwritable = |error: io::Error| {
        fatal![
            Cause::Failed,
            format!("cannot save the standby in {}: {error}", directory.display()),
            hint = "specify another directory with --dir"
        ]
    };
    let header = standby.find_reachable_endpoint().await?;
    let name = format!("standby-{}-{}.db", header.cluster, header.revision);
    let path = std::path::absolute(directory.join(name)).map_err(unwritable)?;
    let file = PartialFile::create(&path).map_err(unwritable)?;
    standby.save(file.as_file().try_clone().map_err(unwritable)?).await?;
    file.persist(true).map_err(unwritable)?;
    Ok(path)
}
