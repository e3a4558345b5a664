//! Pastes each command of etcd-syncer that a message builds into the runbooks' shell, where a file
//! with `sites` is selected. The other tests show what each command does; here none may be rejected
//! for its options.

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::command_hints::{ConfigFile, Connections, NamedSite};
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::{NamedSites, Source, Terminal, Version, clusters, free_port};

use super::collect::{self, DocumentedCommand};
use super::shape::SYNCER;

/// The exit code for a wrong command line.
const USAGE: &str = "exit code 64";

/// Replaces the placeholders, and adds the arguments that a message knows only at run time.
const VALUES: &[(&str, &str)] = &[
    ("--archive=VALUE", "--archive=file:///missing"),
    ("--archive-key-file=VALUE", "--archive-key-file=none"),
    ("--initial-cluster=VALUE", "--initial-cluster=a=$UNUSED_URL"),
    ("--member=VALUE", "--member=$LEARNER"),
    ("--primary-cluster-id ID", "--primary-cluster-id 1"),
    ("--primary-cluster-id --", "--primary-cluster-id 1 --"),
    ("--primary-version=VALUE", "--primary-version=3.6.18"),
    ("--replica-peer-urls=VALUE", "--replica-peer-urls=$UNUSED_URL"),
    ("--source=VALUE", "--source=watch"),
    ("--timeline=VALUE", "--timeline=1-0000000000000001"),
    ("--to=VALUE", "--to=berlin"),
    ("--until-revision=VALUE", "--until-revision=1"),
    ("dump snapshot ", "dump snapshot missing.db "),
    ("dump wal ", "dump wal missing "),
    ("rejoin --", "rejoin berlin --"),
    ("restore --", "restore archived.db --"),
    ("undo --timeline", "undo --deletions=2-3 --prefix=VALUE --timeline"),
    // Only a command without a primary gets this placeholder.
    (" --primary-endpoints=VALUE", ""),
];

/// The places and starts of the commands that this test cannot run.
const OTHERS: &[(&str, &str)] = &[
    // These are printed only without a file with `sites`.
    ("src/cli/seed/next_steps.rs", "run --s"),
    ("src/moves/cli/way_back.rs", "rejoin"),
    ("src/moves/context/streams.rs", "replay"),
    ("src/source/zookeeper/session.rs", "check"),
];
/// The help has examples for every kind of configuration.
const HELP: [&str; 2] = ["src/cli/help/", "src/cli/man_pages.rs"];

fn connections(sites: &NamedSites) -> Connections {
    let mut connections = Connections::default();
    for (flags, name) in [(&mut connections.primary, "paris"), (&mut connections.standby, "berlin")]
    {
        flags.endpoints = vec![name.to_owned()];
        flags.site = Some(NamedSite {
            topology: etcd_syncer_base::topology::Topology::Pair,
            name: name.to_owned(),
            file: ConfigFile { path: sites.path("instance-0.yaml"), ..ConfigFile::default() },
        });
    }
    connections
}

/// The command as an operator would paste it, with its placeholders replaced.
fn as_printed(documented: &DocumentedCommand, connections: &Connections) -> String {
    let command = match documented.built.clone() {
        Some(built) => connections.connect(built).to_string(),
        None => documented.text.clone(),
    };
    let fill = |command: String, (old, new): &(&str, &str)| command.replace(old, new);
    VALUES.iter().fold(command + " ", fill)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_commands_are_accepted_while_a_file_with_sites_is_selected() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut terminal = Terminal::new(both.0.binaries()?)?;
    let archive = format!("archive: file://{}/archive", terminal.directory().display());
    let mut sites = NamedSites::configure(both, Source::Raft, &archive)?;
    sites.protect_paris().await?;
    let file = sites.path("instance-0.yaml");
    terminal.export("UNUSED_URL", format!("http://127.0.0.1:{}", free_port()?));
    let members = sites[Paris].member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    terminal.export("LEARNER", format!("{:x}", learner.context("no learner")?.id()));
    terminal.export("ETCD_SYNCER_CONFIG", file.display().to_string());

    let is_printed_with_sites = |documented: &DocumentedCommand| {
        let is_other = |(place, start): &(&str, &str)| {
            documented.place == *place && documented.text.starts_with(&format!("{SYNCER} {start}"))
        };
        documented.shape.program == SYNCER
            && documented.place.starts_with("src/")
            && !HELP.iter().any(|place| documented.place.starts_with(place))
            && !OTHERS.iter().any(is_other)
    };
    let mut documented = collect::commands()?;
    documented.retain(is_printed_with_sites);
    let connections = connections(&sites);
    let mut commands =
        Vec::from_iter(documented.iter().map(|it| (as_printed(it, &connections), &it.place)));
    commands.sort();
    commands.dedup_by(|a, b| a.0 == b.0);
    ensure!(commands.len() > 30, "{commands:?}");
    let mut rejected = Vec::new();
    for (command, place) in commands {
        // Without a terminal, no command is confirmed. A usage error comes before any waiting.
        let script = format!("rm -f seed.db; timeout 2 {command} </dev/null || echo exit code $?");
        let shown = terminal.run(&script, "").await?;
        if shown.contains(USAGE) {
            rejected.push(format!("{command} in {place}\n{shown}"));
        }
    }
    ensure!(rejected.is_empty(), "{}", rejected.join("\n"));
    Ok(())
}
