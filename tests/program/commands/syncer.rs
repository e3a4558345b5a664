//! Runs the documented `etcd-syncer` commands between two clusters, except those that other tests
//! run.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Process, STREAM, Version, clusters, eventually, free_port, repository,
};

use super::Operator;
use super::collect::{self, DocumentedCommand};
use super::shape::{SYNCER, Shape};
use crate::manual_steps;

/// Commands that other tests run: the file under `tests/program`, the test's name, and the commands.
const ELSEWHERE: &[(&str, &str, &[&str])] = &[
    (
        "e2e/archive/undo_safety.rs",
        "the_printed_command_reverts_only_the_accident",
        &["undo --deletions --prefix", "undo --timeline"],
    ),
    (
        "e2e/archive/undo_safety.rs",
        "a_bad_write_is_shown_on_request_and_reverted_in_the_right_cluster",
        &["undo --changes --prefix --show-values"],
    ),
    (
        "e2e/archive/policy.rs",
        "the_printed_command_applies_a_much_shorter_retention",
        &["confirm-retention --data-dir"],
    ),
    (
        "e2e/archive/undo.rs",
        "two_commands_bring_a_deleted_prefix_back",
        &["history --prefix", "undo --prefix --until-time"],
    ),
    (
        "e2e/archive/snapshot_file.rs",
        "three_commands_bring_a_prefix_back_without_any_backup",
        &["history --snapshot --prefix"],
    ),
    (
        "e2e/archive/snapshot_file.rs",
        "a_snapshot_has_each_revision_since_the_compaction_and_no_earlier_one",
        &["history --snapshot"],
    ),
    (
        "e2e/archive/kubernetes_objects.rs",
        "a_bad_release_is_readable_and_its_undo_starts_no_replaced_pod",
        &["history --namespace", "show", "show --until-time"],
    ),
    (
        "e2e/archive/node_instances.rs",
        "the_advice_after_a_loss_leads_to_the_data_and_ends_with_the_restore",
        &["restore --initial-cluster", "restore --timeline"],
    ),
    ("e2e/archive/restore.rs", "a_random_revision_of_etcd_3_6_is_restored", &["restore"]),
    (
        "e2e/archive/failover.rs",
        "the_segments_before_a_damaged_one_are_recovered",
        &["restore --archive --archive-key-file --stream --timeline --until-revision"],
    ),
    (
        "e2e/archive/failover_after_gap.rs",
        "the_hint_for_an_unavailable_archive_works_once_it_returns",
        &["archive --archive --archive-key-file --stream"],
    ),
    (
        "e2e/archive/faults.rs",
        "takeovers_leave_no_gap_once_the_killed_instance_is_back",
        &["archive", "archive --verify"],
    ),
    ("e2e/setup/check.rs", "check_members_reports_the_member_that_diverged", &["check --members"]),
    (
        "e2e/sites/lost_sites.rs",
        "an_unfinished_rejoin_is_promoted_after_the_primary_was_emptied",
        &["promote --force --accept-loss"],
    ),
    (
        "e2e/sites/forgotten_clients.rs",
        "a_failover_holds_the_leases_of_clients_that_reconnect_late",
        &["promote --hold"],
    ),
    (
        "e2e/setup/tenants.rs",
        "one_tenant_moves_into_a_cluster_whose_residents_keep_working",
        &["promote --force"],
    ),
    (
        "e2e/zookeeper/deletion_guard.rs",
        "an_empty_tree_or_another_ensemble_deletes_nothing",
        &["allow-deletions"],
    ),
    (
        "e2e/zookeeper/moves.rs",
        "the_printed_command_adopts_keys_of_unknown_ownership",
        &["adopt-keys"],
    ),
    (
        "e2e/zookeeper/moves.rs",
        "keys_of_unknown_ownership_can_be_left_to_applications",
        &["adopt-keys --none"],
    ),
    (
        "e2e/zookeeper/zk2etcd.rs",
        "zk2etcd_flags_are_accepted_and_its_keys_are_adopted",
        &["run --zookeeper-servers", "check --zookeeper-servers", "check --repair --take"],
    ),
    (
        "e2e/watch/mod.rs",
        "k3s_is_recognised_and_its_stream_changes_the_source",
        &["run --source", "seed --source"],
    ),
    (
        "e2e/setup/attach.rs",
        "mistakes_are_found_before_anything_is_changed",
        &["attach --dry-run", "detach --member"],
    ),
    (
        "e2e/setup/attach.rs",
        "attach_accepts_an_instance_that_waits_at_another_url_of_the_learner",
        &["attach --replica-peer-urls"],
    ),
    (
        "e2e/moves/old_primary.rs",
        "a_lost_primary_that_returns_is_only_reported_while_fencing_is_off",
        &["promote --fence-primary"],
    ),
    (
        "e2e/moves/old_primary.rs",
        "a_deletion_of_all_keys_does_not_end_the_guard",
        &["promote --as-is --fence-primary"],
    ),
    ("e2e/setup/check.rs", "writes_of_other_clients_are_repaired", &["check --repair"]),
    (
        "e2e/moves/recover_writes.rs",
        "missing_writes_are_recovered_from_data_directories",
        &["promote --data-dir"],
    ),
    (
        "e2e/replay/lost.rs",
        "replay_recovers_the_writes_of_a_dead_primary",
        &["replay", "replay --data-dir", "replay --data-dir --primary-version"],
    ),
    (
        "e2e/sites/move_preflight.rs",
        "a_rebuilt_site_has_deleted_nothing_and_its_writes_can_be_copied",
        &["undo --prefix --snapshot"],
    ),
    (
        "e2e/replay/saved.rs",
        "a_snapshot_and_the_following_log_are_replayed",
        &["replay --primary-cluster-id --snapshot", "replay --snapshot --wal"],
    ),
    (
        "e2e/replay/point_in_time.rs",
        "replay_stops_at_a_point_in_time",
        &["replay --data-dir --until-revision"],
    ),
    ("e2e/setup/attach.rs", "a_second_instance_needs_only_its_own_url", &["attach --yes"]),
    (
        "e2e/setup/secured.rs",
        "the_status_address_speaks_tls_if_it_has_a_certificate",
        &["status --cacert"],
    ),
    (
        "e2e/watch/many_streams.rs",
        "status_reads_the_standbys_of_configuration_files",
        &["status --all-streams"],
    ),
    (
        "e2e/watch/many_streams.rs",
        "a_failover_names_the_other_streams_or_takes_all",
        &["promote --all-streams"],
    ),
    (
        "e2e/watch/many_streams.rs",
        "a_switchover_of_all_streams_loses_no_write",
        &["switch --all-streams"],
    ),
];

/// Commands in messages that the manual's scenarios run in the situation for which they are printed.
const IN_SCENARIOS: [&str; 10] = [
    "drill",
    "promote",
    "promote --abort",
    "promote --as-is",
    "rejoin",
    "rejoin --dry-run",
    "remove",
    "switch",
    "switch --abort",
    "switch --dry-run",
];

/// Returns the shapes of the commands in `ELSEWHERE`.
///
/// # Errors
/// If a listed test does not exist, its file does not contain the words of a command, or the
/// command appears in no message or documentation.
fn elsewhere(documented: &[DocumentedCommand]) -> Result<BTreeSet<Shape>> {
    let directory = repository().join("tests/program");
    let mut shapes = BTreeSet::new();
    for &(file, test, commands) in ELSEWHERE {
        let text = std::fs::read_to_string(directory.join(file)).context(file)?;
        ensure!(text.contains(&format!("fn {test}(")), "{file} has no {test}");
        for command in commands {
            let mut words = command.split(' ').map(|word| word.trim_start_matches('-'));
            ensure!(words.all(|word| text.contains(word)), "{file} does not run {command:?}");
            let shape = Shape::of(&format!("{SYNCER} {command}")).context(command)?;
            ensure!(
                documented.iter().any(|documented| documented.shape == shape),
                "no message and no page has {shape}"
            );
            shapes.insert(shape);
        }
    }
    Ok(shapes)
}

/// Two clusters, and a terminal on etcd-syncer's host.
struct Scene<'a> {
    primary: Cluster,
    standby: Cluster,
    operator: Operator<'a>,
    peer_url: String,
    status_address: String,
}

impl<'a> Scene<'a> {
    async fn start(documented: &'a [DocumentedCommand]) -> Result<Self> {
        let (primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
        let mut operator = Operator::new(documented, standby.binaries()?, "yes")?;
        operator.terminal.export("ETCD_SYNCER_CONFIG", "etcd-syncer.yaml");
        for (variable, urls) in [
            ("PRIMARY", primary.endpoints()),
            ("NEW", primary.endpoints()),
            ("STANDBY", standby.endpoints()),
            ("OLD", standby.endpoints()),
        ] {
            operator.terminal.export(variable, urls);
        }
        let url = format!("http://127.0.0.1:{}", free_port()?);
        let status = format!("127.0.0.1:{}", free_port()?);
        let config = format!(
            "stream: {STREAM}\ndata-dir: data\nlisten-status: {status}\n\
             advertise-peer-url: {url}\nprimary-endpoints: {}\nstandby-endpoints: {}\n",
            primary.endpoints(),
            standby.endpoints(),
        );
        std::fs::write(operator.terminal.directory().join("etcd-syncer.yaml"), config)?;
        primary.client().await?.put("a", "1", None).await?;
        Ok(Self { primary, standby, operator, peer_url: url, status_address: status })
    }

    async fn run(&mut self, text: &str, values: &[(&str, &str)]) -> Result<String> {
        self.operator.run(text, values).await
    }

    /// Starts `etcd-syncer run`, and waits until the standby is in sync.
    async fn follow(&mut self, run: &str, values: &[(&str, &str)]) -> Result<Process> {
        let run = self.operator.command(run, values)?;
        let syncer = self.operator.terminal.start(&run)?;
        let status = async || self.operator.run("etcd-syncer status", &[]).await;
        eventually("the standby is in sync", PATIENCE, status).await?;
        Ok(syncer)
    }
}

impl Scene<'_> {
    /// Runs the commands that modify neither cluster.
    async fn inspect(&mut self) -> Result<()> {
        let shown = self.run("etcd-syncer run --help", &[]).await?;
        ensure!(shown.contains("--advertise-peer-url"), "{shown}");
        let shown = self.run("etcd-syncer version", &[]).await?;
        ensure!(shown.contains("commit"), "{shown}");
        let address = self.status_address.clone();
        let status = "etcd-syncer status --listen-status HOST:2391";
        let status = async || self.operator.run(status, &[("HOST:2391", &address)]).await;
        eventually("the standby is in sync", PATIENCE, status).await?;
        // `status --watch` repeats its report until the reader closes the pipe.
        let twice = ("--watch", "--watch | grep --max-count=2 '^stream '");
        let shown = self.run("etcd-syncer status --watch", &[twice]).await?;
        ensure!(shown.matches(STREAM).count() == 2, "{shown}");
        self.run("etcd-syncer check", &[]).await?;
        let shown = self.run("etcd-syncer seed seed.db", &[]).await?;
        let printed = shown.lines().filter_map(|line| line.trim_end().strip_prefix("    "));
        let [_flags, restore, attach, run] = printed.collect::<Vec<_>>()[..] else {
            anyhow::bail!("not the flags and three commands: {shown}");
        };
        ensure!(run.starts_with("etcd-syncer run --config="), "{shown}");
        self.operator.terminal.run(&format!("{restore}\n{attach}"), "").await?;
        let seed = ("snapshot", "snapshot seed.db");
        let shown = self.run("etcd-syncer dump snapshot", &[seed]).await?;
        ensure!(shown.contains("key     a "), "{shown}");
        let files = ("old.db new.db", "seed.db seed.db");
        self.run("etcd-syncer dump diff old.db new.db", &[files]).await?;
        let shown = self.run("etcd-syncer config", &[]).await?;
        ensure!(shown.contains("# etcd-syncer.yaml:1"), "{shown}");
        let shown = self.run("etcd-syncer completions bash", &[]).await?;
        ensure!(shown.contains("--standby-endpoints"), "{shown}");
        self.run("etcd-syncer man-pages man1", &[]).await?;
        ensure!(self.operator.terminal.directory().join("man1/etcd-syncer-run.1").exists());
        Ok(())
    }

    /// Runs `resync`, then removes and adds the learner so that the resync starts immediately.
    async fn resync(&mut self, mut syncer: Process) -> Result<Process> {
        let declined = self.operator.terminal.run("etcd-syncer resync", "no\n").await;
        ensure!(declined.is_err_and(|error| error.to_string().contains("resync cancelled")));
        self.run("etcd-syncer resync", &[]).await?;
        let exit = syncer.wait_exit(PATIENCE).await?;
        ensure!(exit.code() == Some(18), "{exit}");
        self.run("etcd-syncer detach", &[]).await?;
        let members = self.primary.member_list().await?;
        ensure!(members.len() == 1, "{members:?}");
        let url = self.peer_url.clone();
        self.primary.add_learner(&url).await?;
        let run = "etcd-syncer run --advertise-peer-url http://10.1.0.9:2390 \
                   --primary-endpoints http://10.0.0.1:2379 \
                   --standby-endpoints http://10.1.0.1:2379 2> etcd-syncer.log &";
        let values = [
            ("http://10.0.0.1:2379", "$PRIMARY"),
            ("http://10.1.0.9:2390", &url),
            ("http://10.1.0.1:2379 2> etcd-syncer.log &", "$STANDBY"),
        ];
        self.follow(run, &values).await
    }

    /// Promotes the standby while the primary has an unreplicated write.
    async fn promote(&mut self, mut syncer: Process) -> Result<()> {
        // Shut down cleanly: the lock of a killed instance takes several seconds to expire.
        syncer.terminate(PATIENCE).await?;
        let mut syncer = self.follow("etcd-syncer run", &[]).await?;
        syncer.terminate(PATIENCE).await?;
        self.primary.client().await?.put("late", "", None).await?;
        let force = ("--accept-loss", "--accept-loss --force");
        let promote = "etcd-syncer promote --to berlin --accept-loss";
        let shown = self.run(promote, &[force, (" --to berlin", "")]).await?;
        ensure!(shown.contains("now accepts writes."), "{shown}");
        let late = self.standby.client().await?.get("late", None).await?;
        ensure!(late.count() == 0, "{shown}");

        self.primary.kill(0)?;
        self.run("etcd-syncer promote --dry-run --force", &[]).await?;
        let dir = format!("wal {}", self.primary.data_dir(0)?.display());
        let shown = self.run("etcd-syncer dump wal", &[("wal", &dir)]).await?;
        ensure!(shown.contains("key=\"late\""), "{shown}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_etcd_syncer_are_executed() -> Result<()> {
    let documented = collect::commands()?;
    let mut scene = Scene::start(&documented).await?;
    scene.operator.covered.extend(elsewhere(&documented)?);
    scene.run("etcd-syncer attach", &[]).await?;
    let syncer = scene.follow("etcd-syncer run", &[]).await?;
    scene.inspect().await?;
    let syncer = scene.resync(syncer).await?;
    scene.promote(syncer).await?;
    let expected = documented.iter().filter(|documented| documented.shape.program == SYNCER);
    let in_scenarios = manual_steps::commands_run()?;
    let shapes = Vec::from_iter(in_scenarios.iter().filter_map(|text| Shape::of(text)));
    for command in IN_SCENARIOS {
        let shape = Shape::of(&format!("{SYNCER} {command}")).context(command)?;
        ensure!(shapes.contains(&shape), "no scenario runs {shape}");
        scene.operator.covered.insert(shape);
    }
    // A command in a message must be run in the situation for which it is printed.
    let expected = expected.filter(|documented| {
        documented.place.starts_with("src/") || !shapes.contains(&documented.shape)
    });
    scene.operator.assert_covered(expected)
}
