//! Runs each command of the runbooks that change the sites' roles verbatim in a terminal, and the
//! manual's failback with a flat file.

mod operator;
mod scene;

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use etcd_client::GetOptions;
use etcd_syncer_harness::{
    Archive, Cluster, Login, PATIENCE, STREAM, SYNCER, Version, attach_pair, clusters, free_port,
    wait_same_keys_and_values,
};

use self::operator::Operator;
use self::scene::{Scene, as_setting, read};
use super::promote::{check_clients, write_client_data};

fn assert_hook_moved(printed: &str, from: &str, to: &str) -> Result<()> {
    let selector = format!("{{\"spec\": {{\"selector\": {{\"site\": \"{to}\"}}}}}}");
    let stop = format!("scale statefulset etcd-{from} --replicas 0");
    ensure!(
        printed.contains(&selector) && printed.contains(&stop),
        "{printed}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_failover_and_rebuild_runbooks_work() -> Result<()> {
    let mut scene = Box::pin(Scene::start(1, "")).await?;
    scene.open("promote.md")?;
    let operator = &mut scene.operator;
    operator.run("etcd-syncer promote --abort").await?;
    let rehearsed = operator.enter("etcd-syncer drill").await?;
    ensure!(rehearsed.contains("This was a rehearsal"), "{rehearsed}");
    operator.wait_for_status("berlin *standby").await?;
    scene.paris.kill_all()?;
    let printed = operator.run("etcd-syncer promote --to berlin").await?;
    ensure!(printed.contains("now accepts writes."), "{printed}");
    assert_hook_moved(&printed, "paris", "berlin")?;
    check_clients(&scene.berlin, scene.seen).await?;

    scene.open("rebuild-site.md")?;
    let operator = &mut scene.operator;
    operator.run("etcd-syncer seed --to paris seed.db").await?;
    let seed = operator.terminal.directory().join("seed.db");
    scene.paris.restore(&seed).await?;
    let printed = operator.run("etcd-syncer rejoin paris").await?;
    ensure!(!printed.contains("its own revisions"), "{printed}");
    operator
        .run("etcd-syncer status --wait\netcd-syncer check")
        .await?;
    scene.assert_replicates(&scene.berlin, &scene.paris).await?;
    scene.operator.assert_all_run()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_switchover_and_rejoin_runbooks_work() -> Result<()> {
    let mut scene = Box::pin(Scene::start(3, "")).await?;
    scene.open("switch.md")?;
    let operator = &mut scene.operator;
    operator
        .run("etcd-syncer switch --to berlin --dry-run")
        .await?;
    operator.run("etcd-syncer switch --abort").await?;
    let mut client = scene.paris.client_of(0).await?;
    client.put("a", "last write", None).await?;
    let printed = operator.run("etcd-syncer switch --to berlin").await?;
    ensure!(printed.contains("Clients could not write for"), "{printed}");
    assert_hook_moved(&printed, "paris", "berlin")?;
    ensure!(read(&scene.berlin, "a").await?.as_deref() == Some("last write"));

    scene.open("rejoin.md")?;
    scene
        .operator
        .run("etcd-syncer rejoin paris --dry-run")
        .await?;
    let refused = client.put("a", "", None).await;
    ensure!(refused.is_err(), "the old primary accepts writes");
    let printed = scene.operator.run("etcd-syncer rejoin paris").await?;
    ensure!(printed.contains("Replication is running"), "{printed}");
    scene.operator.run("etcd-syncer status --wait").await?;
    scene.assert_replicates(&scene.berlin, &scene.paris).await?;

    let printed = scene
        .operator
        .enter("etcd-syncer switch --to paris")
        .await?;
    assert_hook_moved(&printed, "berlin", "paris")?;
    scene.operator.assert_all_run()
}

/// The new primary is emptied before the old one has rejoined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_runbook_for_undecided_roles_works() -> Result<()> {
    let mut scene = Box::pin(Scene::start(1, "")).await?;
    scene
        .operator
        .enter("etcd-syncer switch --to berlin")
        .await?;
    scene.berlin.rebuild().await?;
    scene.open("roles-undecided.md")?;
    let operator = &mut scene.operator;
    operator.wait_for_status("berlin *undecided *empty").await?;
    let printed = operator
        .run("etcd-syncer promote --to paris --as-is")
        .await?;
    assert_hook_moved(&printed, "berlin", "paris")?;
    operator.run("etcd-syncer rejoin berlin").await?;
    scene.assert_replicates(&scene.paris, &scene.berlin).await?;
    ensure!(read(&scene.berlin, "held").await?.is_some());
    scene.operator.assert_all_run()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_restore_runbook_works() -> Result<()> {
    let archive = Archive::in_directory()?;
    let mut scene = Box::pin(Scene::start(1, &format!("archive: {}", archive.url))).await?;
    let archived = "etcd-syncer restore --force trial.db\n\
                    etcd-syncer dump snapshot trial.db | grep held";
    scene.operator.repeat_until_success(archived).await?;
    scene.stop_instances().await?;
    scene.paris.kill_all()?;
    scene.berlin.kill_all()?;

    let operator = &mut scene.operator;
    let directory = operator.terminal.directory().to_owned();
    operator.open("deploy/runbooks/restore.md")?;
    operator.take_blocks_of("kubeadm")?;
    operator.run("etcd-syncer restore restored.db").await?;
    // The scenario `runbooks_losses` runs this block, because it has etcd's own user.
    operator.take("mv -T paris1.etcd /var/lib/etcd\nchown -R etcd: /var/lib/etcd")?;
    scene.paris.restore(&directory.join("restored.db")).await?;
    operator
        .run_etcdctl(&scene.paris, "endpoint health")
        .await?;
    operator
        .run("etcd-syncer promote --to paris --as-is")
        .await?;
    scene.start_instances()?;
    scene
        .operator
        .enter("etcd-syncer seed --to berlin seed.db")
        .await?;
    scene.berlin.restore(&directory.join("seed.db")).await?;
    scene.operator.enter("etcd-syncer rejoin berlin").await?;
    scene.assert_replicates(&scene.paris, &scene.berlin).await?;
    ensure!(read(&scene.berlin, "held").await?.is_some());
    scene.operator.assert_all_run()
}

/// Starts after a move, because only then does the primary have records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removal_runbook_works() -> Result<()> {
    let mut scene = Box::pin(Scene::start(1, "")).await?;
    scene
        .operator
        .enter("etcd-syncer switch --to berlin")
        .await?;
    scene.operator.enter("etcd-syncer rejoin paris").await?;
    scene.open("remove.md")?;
    scene.stop_instances().await?;
    let operator = &mut scene.operator;
    operator.run("etcd-syncer detach").await?;
    ensure!(scene.berlin.member_list().await?.len() == 1);
    operator.run("etcd-syncer promote --forget").await?;
    let delete = "del --prefix -- -etcd-syncer-meta-/STREAM/";
    operator.run_etcdctl(&scene.berlin, delete).await?;
    let mut client = scene.berlin.client().await?;
    let left = client
        .get("-etcd-syncer", Some(GetOptions::new().with_prefix()))
        .await?;
    ensure!(left.count() == 0, "{left:?}");
    ensure!(read(&scene.berlin, "held").await?.is_some());
    operator.assert_all_run()
}

fn flat_file(primary: &Cluster, standby: &Cluster) -> Result<String> {
    let (primary_tls, standby_tls) = primary
        .security()
        .zip(standby.security())
        .context("no TLS")?;
    // `--reverse` adds 100 to both ports.
    let peer = free_port()? - 100;
    let status = free_port()? - 100;
    let mut text = format!(
        "stream: {STREAM}\ndata-dir: .\n\
         advertise-peer-url: https://127.0.0.1:{peer}\nlisten-status: 127.0.0.1:{status}\n\
         standby-endpoints: {}\nstandby-cacert: {}\nstandby-password-file: password\n\
         standby-peer-urls: auto\nprimary-endpoints: {}\nprimary-cacert: {}\n\
         primary-user: root\nprimary-password-file: password\n",
        standby.endpoints(),
        standby_tls.ca_file(),
        primary.endpoints(),
        primary_tls.ca_file(),
    );
    for flag in [primary_tls.peer_args()?, standby_tls.standby_peer_args()?].concat() {
        writeln!(text, "{}", as_setting(&flag))?;
    }
    Ok(text)
}

/// The old primary has never had the standby's user, and the file is that of the first direction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flat_file_fails_back_as_the_reference_says() -> Result<()> {
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let (old, new) = clusters(secured(Version::V3_5), secured(Version::V3_6)).await?;
    let _syncers = attach_pair(&old, &new, &[]).await?;
    write_client_data(&old.client().await?).await?;
    wait_same_keys_and_values(&old, &new, PATIENCE).await?;
    let mut operator = Operator::new(&new, &flat_file(&old, &new)?)?;
    operator.open("docs/guides/flat-files.md")?;
    // The tests of the documented commands run the page's other blocks.
    operator.keep_only(|block| block.contains("--reverse"));
    old.client().await?.user_delete(SYNCER).await?;
    let printed = operator
        .terminal
        .run("etcd-syncer switch --yes", "")
        .await?;
    ensure!(printed.contains("switch --back --config="), "{printed}");
    ensure!(
        printed.contains("point clients at this cluster"),
        "{printed}"
    );
    new.client()
        .await?
        .put("a", "on the new primary", None)
        .await?;

    let printed = operator.run("etcd-syncer switch --back --reverse").await?;
    let question = format!("Overwrite the cluster at {}", old.client_address(0)?);
    ensure!(
        printed.contains(&question) && printed.contains("created user"),
        "{printed}"
    );
    let run = operator.take("etcd-syncer run --reverse")?;
    let _reversed = operator.terminal.start(&run)?;
    operator
        .repeat_until_success("etcd-syncer status --reverse")
        .await?;
    operator.run("etcd-syncer switch --reverse").await?;
    let mut client = old.client().await?;
    let found = client.get("a", None).await?;
    ensure!(found.kvs()[0].value() == b"on the new primary", "{found:?}");
    client.put("a", "back", None).await?;

    operator
        .run("etcd-syncer switch --back\netcd-syncer detach --reverse")
        .await?;
    ensure!(new.member_list().await?.len() == 1);
    operator.assert_all_run()
}
