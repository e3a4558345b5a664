//! An end-to-end test with Dubbo's own libraries: providers register in ZooKeeper, and a consumer
//! discovers them in etcd.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::zookeeper::{PATIENCE, ZooKeeper, etcd, jars, java, stream, wait_in_sync};
use etcd_syncer_harness::{CaptureBlocking as _, Process, Version, eventually, free_port};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/zookeeper/dubbo/Greeting.java");

/// Returns the directory in which [`start`] runs the program.
pub(super) fn compile() -> Result<tempfile::TempDir> {
    let directory = tempfile::tempdir()?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    std::fs::write(
        directory.path().join("hosts"),
        format!("127.0.0.1 localhost provider.test {host}\n"),
    )?;
    let compiled = Command::new("javac")
        .args(["-cp", &jars("dubbo")?, SOURCE, "-d"])
        .arg(directory.path())
        .capture_blocking()?;
    compiled.assert_success()?;
    Ok(directory)
}

pub(super) fn start(directory: &Path, name: &str, args: &[&str]) -> Result<Process> {
    let mut program = java(&format!("{}:.", jars("dubbo")?));
    program
        .current_dir(directory)
        // Dubbo does not register a loopback address, but accepts a host name that resolves to one.
        .env("DUBBO_IP_TO_BIND", "provider.test")
        .args(["-Djdk.net.hosts.file=hosts", "-Ddubbo.network.interface.ignored=.*"])
        // Dubbo caches the registry in the home directory, and the processes must not share that
        // cache.
        .arg(format!("-Duser.home={name}"))
        .args(
            ["lang", "math"]
                .map(|package| format!("--add-opens=java.base/java.{package}=ALL-UNNAMED")),
        )
        .arg("Greeting")
        .args(args);
    Process::spawn(name, program, &directory.join(format!("{name}.log")))
}

pub(super) async fn wait_for_line(consumer: &Process, line: &str) -> Result<()> {
    eventually(line, PATIENCE, async || {
        ensure!(consumer.log()?.lines().last() == Some(line), "{}", consumer.log_excerpt());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_consumer_on_etcd_calls_providers_from_zookeeper() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
    let directory = compile()?;
    let directory = directory.path();
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    let registry = format!("zookeeper://{}", zookeeper.connect_string());
    let consumer =
        start(directory, "consumer", &[&format!("etcd3://{}", etcd.client_address(0)?)])?;
    wait_for_line(&consumer, "no provider").await?;
    for port in [free_port()?, free_port()?].map(|port| port.to_string()) {
        let mut provider = start(directory, &port, &[&registry, &port])?;
        let printed = wait_for_line(&consumer, &format!("hello from {port}")).await;
        printed.map_err(|error| error.context(provider.log_excerpt()))?;
        provider.terminate(PATIENCE).await?;
        wait_for_line(&consumer, "no provider").await?;
    }
    println!("{}", wait_in_sync(&mut syncer).await?["source"]["rows"]);
    Ok(())
}
