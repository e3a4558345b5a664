//! Tests that the commands suggested in messages have all the options they need to work when
//! pasted.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Login, PATIENCE, Pair, Syncer, Version, clusters, command, primary_args, put_last,
    run_quoted_commands, wait_in_sync,
};
use serde_json::Value;

/// Waits until the status suggests a command that contains `words`, and returns it in backticks.
async fn suggested(syncer: &mut Syncer, words: &str) -> Result<String> {
    let find = |status: &Value| {
        let mut commands = status["commands"].as_array()?.iter();
        let found =
            commands.find_map(|command| command.as_str().filter(|text| text.contains(words)));
        found.map(str::to_owned)
    };
    let status = syncer.wait_status(words, PATIENCE, |status| find(status).is_some());
    let command = find(&status.await?).context("no command")?;
    Ok(format!("`{command}`"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_commands_add_the_learner_and_promote_with_the_hook() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let (mut primary, standby) = clusters(secured(), secured()).await?;
    let directory = tempfile::tempdir()?;
    let [config, moved] = ["it's a file.yaml", "moved"].map(|name| directory.path().join(name));
    std::fs::write(&config, format!("on-open: touch {}\n", moved.display()))?;
    let password = primary.security().context("not secured")?.password_file()?;
    let password = password.context("no password")?.display().to_string();
    let mut syncer = Syncer::builder(&primary, &standby)?
        .args(["--primary-password-file", &password])
        .args(primary_args(&primary)?)
        .args(standby.ordered_args()?)
        .args([format!("--config={}", config.display())])
        .spawn()?;
    run_quoted_commands(&suggested(&mut syncer, "member add").await?).await?;
    wait_in_sync(&mut syncer, &primary).await?;

    primary.kill(0)?;
    let promote = suggested(&mut syncer, "etcd-syncer promote").await?;
    ensure!(promote.contains("--standby-peer-cert-file="), "{promote}");
    run_quoted_commands(&promote.replace(" promote ", " promote --yes ")).await?;
    ensure!(moved.exists(), "the hook did not run");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switch_is_refused_before_it_freezes_a_restored_primary() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).with_primary_endpoints();
    let Pair { mut syncer, mut primary, standby } = pair.start().await?;
    let endpoints = primary_args(&primary)?.concat();
    let backup = tempfile::NamedTempFile::new()?;
    primary.save(0, backup.path()).await?;
    let client = primary.client().await?;
    for _ in 0..100 {
        put_last(&client).await?;
    }
    wait_in_sync(&mut syncer, &primary).await?;
    primary.restore(backup.path()).await?;

    let refused = command("switch", &standby, &["--dry-run", &endpoints]).await?;
    refused.assert_code(1)?;
    let printed = &refused.stderr;
    ensure!(printed.contains("only copy of later writes"), "{printed}");
    ensure!(printed.contains("resync --standby-endpoints=http"), "{printed}");
    Ok(())
}
