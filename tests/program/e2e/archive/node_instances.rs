//! The backup of a Kubernetes cluster: each member has an instance that watches only that member,
//! and a member that has lost its data is restarted empty.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Archive, Cluster, PATIENCE, STREAM, Source, Syncer, Terminal, Version, eventually, read_keys,
};
use serde_json::Value;

fn is_recording(status: &Value) -> bool {
    status["archive"]["restorable_until"].is_number()
}

/// Waits until one of the instances records, and the others know of that.
async fn recording_one(instances: &[Syncer]) -> Result<usize> {
    eventually("one instance records", PATIENCE, async || {
        let mut recording = Vec::new();
        for (place, instance) in instances.iter().enumerate() {
            let status = instance.status().await?;
            ensure!(status["archive"]["problem"].is_null(), "{status}");
            ensure!(instance.get("/readyz").await?.status == 200, "{status}");
            if is_recording(&status) {
                recording.push(place);
            } else {
                let summary = status["archive"]["summary"].to_string();
                ensure!(summary.contains("written by another instance"), "{summary}");
            }
        }
        ensure!(recording.len() == 1, "{recording:?}");
        Ok(recording[0])
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_continues_the_backup_without_a_gap() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).members(3).start().await?;
    primary.client().await?.put("before", "", None).await?;
    let archive = Archive::in_directory()?;
    let mut instances = Vec::new();
    for endpoint in primary.client_endpoints() {
        let builder = archive.instance_of(Source::Watch, &primary, None)?;
        instances.push(builder.only_args([format!("--primary-endpoints={endpoint}")]).spawn()?);
    }
    let lost = recording_one(&instances).await?;
    let first = archive.wait_for(&primary).await?;

    instances.remove(lost).kill()?;
    primary.kill(lost)?;
    primary.leader().await?;
    let mut client = primary.client_of((lost + 1) % 3).await?;
    for number in 0..20 {
        client.put("after", number.to_string(), None).await?;
    }
    let (last, _) = read_keys(&client).await?;
    eventually("the archive has every revision", PATIENCE, async || {
        let listed = archive.listed_revisions().await?;
        ensure!(listed.ends_with(&Vec::from_iter(first + 1..=last)), "{listed:?}");
        let listing = archive.json(&["archive"]).await?;
        let is_whole = listing["gaps"][0].is_null() && listing["latest"][1].is_null();
        ensure!(is_whole, "{listing}");
        Ok(())
    })
    .await?;
    recording_one(&instances).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_after_a_loss_leads_to_the_data_and_ends_with_the_restore() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let mut client = primary.client().await?;
    for number in 0..=10 {
        client.put(format!("data/{number}"), "", None).await?;
    }
    let archive = Archive::in_directory()?;
    let mut instances = vec![archive.watch(&primary, None).await?];
    instances.push(archive.instance_of(Source::Watch, &primary, None)?.spawn()?);
    client.delete("data/10", None).await?;
    let (_, lost) = read_keys(&client).await?;
    archive.wait_for(&primary).await?;
    instances.remove(recording_one(&instances).await?).kill()?;
    let mut syncer = instances.remove(0);
    primary.kill(0)?;
    let has_problem = |status: &Value| status["archive"]["problem"].is_string();
    syncer.wait_status("the outage is reported", PATIENCE, has_problem).await?;
    primary.rebuild().await?;
    primary.wait_ready().await?;
    primary.client().await?.put("default", "", None).await?;
    let has_warning = |status: &Value| status["archive"]["warning"].is_string();
    let is_settled = |status: &Value| has_warning(status) || !has_problem(status);
    syncer.wait_status("the outage has ended", PATIENCE, is_settled).await?;
    let status = syncer.status().await?;
    ensure!(is_recording(&status), "the lost instance is relied on: {status}");
    syncer.wait_status("the loss is reported", PATIENCE, has_warning).await?;
    let warning = syncer.status().await?["archive"]["warning"].to_string();
    syncer.kill()?;

    let members = "--initial-cluster=new=http://10.0.0.1:2380";
    let refused = archive.run(&["restore", "restored.db", members]).await?;
    refused.assert_error(1, "timeline-ambiguous")?;
    let candidates = refused.stderr;
    ensure!(candidates.contains(", 1 key at"), "{candidates}");
    let (_, with_data) = candidates.split_once(", 10 keys at").context(candidates.clone())?;
    let mut terminal = Terminal::new(primary.binaries()?)?;
    let command = with_data.split('`').nth(1).context(candidates.clone())?;
    let printed = terminal.run(command, "").await?;
    ensure!(printed.contains(members), "{printed}");
    // The status' command relies on the configuration of the instance's host.
    terminal.export("ETCD_SYNCER_ARCHIVE", &archive.url);
    terminal.export("ETCD_SYNCER_STREAM", STREAM);
    let command = warning.split('`').nth(1).context(warning.clone())?;
    ensure!(command.contains("restore restored.db --timeline"), "{warning}");
    terminal.run(&format!("rm restored.db && {command}"), "").await?;
    primary.restore(&terminal.directory().join("restored.db")).await?;
    ensure!(read_keys(&primary.client().await?).await?.1 == lost);

    syncer.respawn()?;
    syncer.wait_status("the backup continues", PATIENCE, is_recording).await?;
    let status = syncer.status().await?;
    ensure!(!has_warning(&status), "{status}");
    ensure!(archive.json(&["restore", "final.db"]).await?["keys"] == 10);
    let history = archive.text(&["history", "--pattern=*"]).await?;
    ensure!(!history.contains("disappeared"), "{history}");
    Ok(())
}
