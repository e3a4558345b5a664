//! The operator learns in words how an archive is kept, and can shorten its retention at once.

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{Archive, Cluster, PATIENCE, Terminal, Version, eventually, free_port};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_and_the_status_spell_out_the_retention_and_a_missing_key() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let retention = "--archive-retention=1m";
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    let attach = ["attach", "--dry-run", "--json", "--data-dir=data"];
    let checks = archive.text(&[&attach[..], &[&endpoints, &own_url, retention]].concat()).await?;
    let policy = ["keeps every state for 1 minute", "not encrypted"];
    assert_contains_all(&checks, &policy)?;

    let syncer = archive.attach(&primary, None, &[retention]).await?;
    let status = syncer.status().await?;
    assert_contains_all(&status["archive"]["summary"].to_string(), &policy)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_command_applies_a_much_shorter_retention() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let data_dir = syncer.data_dir().display().to_string();
    std::fs::write(archive.path("instance.yaml"), format!("data-dir: {data_dir}"))?;
    for option in [format!("--data-dir={data_dir}"), "--config=instance.yaml".to_owned()] {
        let needless = archive.run(&["confirm-retention", &option]).await?;
        needless.assert_code(1)?;
        assert_contains_all(&needless.stderr, &["no instance", &data_dir])?;
    }

    let first_base = archive.files("base")?.remove(0);
    syncer.kill()?;
    syncer.add_arg("--archive-retention=10s");
    syncer.respawn()?;
    let notice = |status: &Value| status["archive"]["notices"][0].to_string();
    let is_announced = |status: &Value| notice(status).contains("much shorter");
    let status = syncer.wait_status("the deletion is announced", PATIENCE, is_announced).await?;
    let terminal = Terminal::new(primary.binaries()?)?;
    terminal.paste(&notice(&status), &["confirm-retention"]).await?;
    let mut client = primary.client().await?;
    eventually("the first base expires", PATIENCE, async || {
        client.put("clock", "", None).await?;
        ensure!(!first_base.exists());
        Ok(())
    })
    .await?;
    let status = syncer.status().await?;
    ensure!(!is_announced(&status), "{status}");
    Ok(())
}
