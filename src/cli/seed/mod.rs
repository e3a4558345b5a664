//! The arguments and report of `etcd-syncer seed`, including the commands that it suggests next.

pub mod write_seed;

use std::io::{self, Write};
use std::path::PathBuf;

use etcd_syncer_base::command_hints::{ConnectionFlags, Connections};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::url::with_port_offset;
use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::initial_cluster::{self, InitialMember, member, restore_commands};
use etcd_syncer_command::option_sources::Sources;
use etcd_syncer_command::output;
use etcd_syncer_command::sites::direction::{Pair, ToSite};
use etcd_syncer_command::value_parsers::cluster;
use etcd_syncer_config::{
    AUTO, CLIENT_URLS, PEER_URLS, PrimaryArgs, SourceKind, SourceName, StreamArgs, StreamName,
    TlsArgs, Urls,
};
use etcd_syncer_model::pipeline::plan::auth::UserSelection;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::log_if_slow;
use itertools::Itertools as _;

use crate::cli::seed::write_seed::{SeedOptions, SeedReport, SeedSource};

/// Options of `seed`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// File to write. Its directory temporarily needs twice the size of the primary's database.
    #[arg(value_name = "FILE")]
    output: PathBuf,
    /// Use this snapshot, written by `etcdctl snapshot save`, instead of taking a new one.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// The primary's cluster ID in hexadecimal, which a saved snapshot does not contain.
    #[arg(long, value_name = "ID", value_parser = cluster, requires = "from")]
    primary_cluster_id: Option<ClusterId>,
    /// Members of the standby in etcd's format, for the printed commands. [default: one member for
    /// each of --standby-peer-urls or --standby-endpoints]
    #[arg(long, value_name = "NAME=URL,..", value_delimiter = ',', value_parser = member)]
    initial_cluster: Vec<InitialMember>,
    /// Future client URLs of the standby, for the printed commands.
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_ENDPOINTS",
        value_delimiter = ',',
        value_parser = CLIENT_URLS,
        value_name = "URL,.."
    )]
    standby_endpoints: Vec<Urls>,
    /// Future peer URLs of the standby, for the printed commands. [default: the next port after
    /// each client URL's]
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_PEER_URLS",
        value_delimiter = ',',
        value_parser = PEER_URLS,
        value_name = "URL,.."
    )]
    standby_peer_urls: Vec<Urls>,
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
}

/// The standby's members, with placeholders if no option describes them.
fn members(args: &Args) -> Vec<InitialMember> {
    if !args.initial_cluster.is_empty() {
        return args.initial_cluster.clone();
    }
    let mut urls = args.standby_peer_urls.concat();
    urls.retain(|url| url != AUTO);
    if urls.is_empty() {
        let endpoints = args.standby_endpoints.concat().into_iter();
        urls.extend(endpoints.filter_map(|url| {
            let scheme = if url.contains("://") { "" } else { "http://" };
            Some(format!("{scheme}{}", with_port_offset(&url, 1)?))
        }));
    }
    if urls.is_empty() {
        urls.extend((1..=3).map(|number| format!("http://HOST{number}:2380")));
    }
    let named = |(number, url)| InitialMember {
        name: format!("s{number}"),
        peer_url: url,
    };
    (1..).zip(urls).map(named).collect()
}

struct CheckedRoles {
    /// The command that follows the restore.
    join_command: Command,
    primary_chosen_at: Option<u64>,
}

/// Refuses to copy a site that is not the primary.
fn check_roles(pair: &mut Pair) -> Result<CheckedRoles, Fatal> {
    let survey = etcd_syncer_command::runtime()?.block_on(pair.survey());
    survey
        .permit_seed()
        .map_err(|error| error.completed(&pair.connections))?;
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

/// The scope that `run` will have. Fails if a copy of the primary's records cannot serve it.
fn scope(sources: &Sources) -> Result<Scope, Fatal> {
    let options = sources.shared_options::<StreamArgs>()?.check(None)?;
    let option = if options.scope.is_shared() {
        "shared"
    } else if !options.scope.prefixes().rewrite.is_empty() {
        "rewrite-prefix"
    } else if options.users != Some(UserSelection::All) {
        "users"
    } else {
        return Ok(Scope::clone(&options.scope));
    };
    let message = message![
        "a seed cannot serve a stream with --{option}, because it has the primary's own names and \
         users",
        hint = "skip the seed: `etcd-syncer attach` and `etcd-syncer run` fill an empty standby"
    ];
    Err(Fatal::new(Cause::Usage, message))
}

pub(super) fn main(
    args: Args,
    sources: &Sources,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let file = sources.config_file.clone();
    let scope = scope(sources)?;
    let mut pair = Pair::of(sources)?;
    let roles = pair.as_mut().map(check_roles).transpose()?;
    let primary_chosen_at = roles.as_ref().and_then(|roles| roles.primary_chosen_at);
    let join_command = roles.map(|roles| roles.join_command);
    let members = members(&args);
    let no_cluster = || Fatal::new(Cause::Usage, missing_cluster_id());
    let from = match args.from {
        Some(file) => SeedSource::Saved {
            file,
            cluster: args.primary_cluster_id.ok_or_else(no_cluster)?,
        },
        None => {
            let primary = args
                .primary
                .required(args.tls.min_version, missing_source())?;
            SeedSource::Primary(Box::new(primary))
        }
    };
    initial_cluster::check(&args.initial_cluster)?;
    if let SeedSource::Primary(primary) = &from {
        *connections = primary.primary_connections();
    }
    let options = SeedOptions {
        site: sources
            .file
            .direction
            .clone()
            .map(|direction| direction.standby),
        primary_chosen_at,
        scope,
        from,
        source: args.source.source,
        stream: args.stream.name,
        output: args.output,
        overwrite: args.force,
    };
    let report = etcd_syncer_command::runtime()?.block_on(log_if_slow(
        "copying the primary's database",
        options.seed(),
    ))?;
    let mut next = NextSteps::of(
        &report,
        options.source,
        &members,
        connections.primary.clone(),
    );
    if file.is_some() {
        let standby = ConnectionFlags {
            endpoints: args.standby_endpoints.concat(),
            ..ConnectionFlags::default()
        };
        let configured = Connections {
            standby,
            stream: options.stream,
            config: file,
            ..connections.clone()
        };
        next.has_sites = join_command.is_some();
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

/// The report on the written file, and the commands that turn the file into a running standby.
#[derive(serde::Serialize)]
struct NextSteps<'a> {
    #[serde(flatten)]
    report: &'a SeedReport,
    /// One command for each member.
    restore: Vec<Command>,
    /// `None` if the source needs no learner.
    add_learner: Option<Command>,
    /// Replaces `add_learner` if there is a configuration file.
    attach: Option<Command>,
    run: Command,
    #[serde(skip)]
    has_sites: bool,
}

impl<'a> NextSteps<'a> {
    fn of(
        report: &'a SeedReport,
        source: SourceKind,
        members: &[InitialMember],
        primary: ConnectionFlags,
    ) -> Self {
        // etcd derives the cluster id from the token, so it must differ from the primary's and
        // others'.
        let token = format!("seed-{}-{}", report.primary, report.revision);
        let is_tls = report
            .primary_peer_urls
            .iter()
            .any(|url| url.starts_with("https:"));
        let scheme = if is_tls { "https" } else { "http" };
        let peer_urls = members
            .iter()
            .unique_by(|member| &member.name)
            .map(|member| &member.peer_url)
            .join(",");
        let endpoints = report.primary_endpoints.join(",");
        let run = if source.needs_learner() {
            Command::syncer("run")
                .option("stream", &report.stream)
                .option("primary-peer-urls", report.primary_peer_urls.join(","))
                .option("primary-endpoints", endpoints)
                .option("advertise-peer-url", format!("{scheme}://THIS_HOST:2390"))
        } else {
            Command::syncer("run --source")
                .arg(source.name())
                .option("stream", &report.stream)
                .option("primary-endpoints", endpoints)
        };
        let run = run
            .option("standby-endpoints", "http://HOST1:2379")
            .option("standby-peer-urls", peer_urls);
        Self {
            report,
            restore: restore_commands(&report.file, members, &token),
            attach: None,
            has_sites: false,
            add_learner: source.needs_learner().then(|| {
                let primary = ConnectionFlags {
                    endpoints: report.primary_endpoints.clone(),
                    ..primary
                };
                primary.add_learner(&report.stream, &format!("{scheme}://THIS_HOST:2390"))
            }),
            run,
        }
    }
}

fn print(next: &NextSteps<'_>, out: &mut impl Write) -> io::Result<()> {
    let report = next.report;
    writeln!(
        out,
        "{}: {}, {} and {} of primary {} at revision {}, index {}",
        report.file.display(),
        pluralize(report.keys, "key"),
        pluralize(report.leases, "lease"),
        pluralize(report.users, "user"),
        report.primary,
        report.revision,
        report.index,
    )?;
    let limit = if next.has_sites {
        "Give them the primary's --max-request-bytes"
    } else {
        "If the primary has the default request limit, start them with \
         --max-request-bytes=3211264, because each write also carries a checkpoint"
    };
    writeln!(
        out,
        "\nRestore the file on each member of the standby (for etcd 3.4, use `ETCDCTL_API=3 \
         etcdctl` instead of `etcdutl`), and start the members with these data directories. \
         {limit}:\n"
    )?;
    for restore in &next.restore {
        writeln!(out, "    {restore}")?;
    }
    writeln!(out, "\n{}", initial_cluster::OWNER_ADVICE)?;
    if let Some(attach) = &next.attach {
        let run = &next.run;
        return writeln!(out, "\nThen start replication:\n\n    {attach}\n    {run}");
    }
    if let Some(add) = &next.add_learner {
        writeln!(
            out,
            "\nAdd the learner to the primary, unless it already exists:\n\n    {add}"
        )?;
    }
    writeln!(
        out,
        "\nStart replication, adding any TLS and auth options that the clusters need:\n\n    {}",
        next.run
    )
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{RaftIndex, Revision, Term};
    use etcd_syncer_harness::report_wording::{Cases, changed, printed, strings};

    use super::*;

    fn report() -> SeedReport {
        SeedReport {
            file: "my seed.db".into(),
            bytes: 0,
            stream: "default".to_owned(),
            primary: ClusterId(0xc),
            index: RaftIndex(9),
            term: Term(2),
            revision: Revision(7),
            keys: 30,
            leases: 1,
            users: 0,
            primary_peer_urls: strings(&["http://p:2380"]),
            primary_endpoints: strings(&["http://p:2379"]),
        }
    }

    #[test]
    fn report_of_a_seed() {
        let members = ["a=http://a:2380", "b=http://b:2380"].map(|text| member(text).unwrap());
        let tls = changed(report(), |report| {
            report.primary_peer_urls = strings(&["https://p:2380"])
        });
        let mut cases = Cases::default();
        for (heading, report, source) in [
            ("raft source", report(), SourceKind::Raft),
            (
                "raft source; the primary's peers use TLS",
                tls,
                SourceKind::Raft,
            ),
            ("watch source", report(), SourceKind::Watch),
        ] {
            let next = NextSteps::of(&report, source, &members, ConnectionFlags::default());
            cases.add(heading, &printed(|out| print(&next, out)));
        }
        cases.assert("seed");
    }

    #[test]
    fn each_member_gets_its_own_restore_command() {
        let report = SeedReport {
            primary_peer_urls: strings(&["http://p:2380;`x`'"]),
            ..report()
        };
        let members = ["a=http://a:1", "b=http://b:1", "b=http://b:2"];
        let next = NextSteps::of(
            &report,
            SourceKind::Raft,
            &members.map(|text| member(text).unwrap()),
            ConnectionFlags {
                user: Some("us".to_owned()),
                ..ConnectionFlags::default()
            },
        );
        assert_eq!(
            Vec::from_iter(next.restore.iter().map(Command::to_string)),
            [("a", "http://a:1"), ("b", "http://b:1,http://b:2")].map(|(name, urls)| format!(
                "etcdutl snapshot restore 'my seed.db' --name={name} \
                 --initial-cluster=a=http://a:1,b=http://b:1,b=http://b:2 \
                 --initial-cluster-token=seed-c-7 --initial-advertise-peer-urls={urls} \
                 --data-dir={name}.etcd"
            ))
        );
        let quoted = r"--primary-peer-urls=$'http://p:2380\073\140x\140\047' --primary-endpoints=http://p:2379";
        let run = next.run.to_string();
        assert!(run.contains(quoted), "{run}");
        let add = "etcdctl --endpoints=http://p:2379 --user=root member add etcd-syncer-default \
                   --learner --peer-urls=http://THIS_HOST:2390";
        assert_eq!(next.add_learner.unwrap().to_string(), add);
        let ordered = " --standby-peer-urls=http://a:1,http://b:1";
        assert!(run.ends_with(ordered), "{run}");
        for bad in ["", "a", "=http://a:1", "a="] {
            assert!(member(bad).is_err(), "{bad}");
        }
    }
}
