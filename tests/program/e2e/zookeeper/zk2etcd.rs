//! Tests migrating from zk2etcd: its command line is accepted, its keys are adopted, and its
//! leftover keys are reported.

use anyhow::{Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::zookeeper::{
    ZooKeeper, delete, etcd, keys, stream, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{
    PATIENCE, Syncer, Terminal, Version, eventually, free_port, read_keys, report,
};
use serde_json::json;

use super::{findings, outcome, wait_not_in_sync};

#[tokio::test]
async fn zk2etcd_flags_are_accepted_and_its_keys_are_adopted() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
    let mut nodes = zookeeper.client().await?;
    let mut client = etcd.client().await?;
    let paths = ["/dubbo", "/dubbo/same", "/dubbo/stale", "/dubbo/leased"];
    nodes.add(&paths).await?;
    for key in ["/dubbo", "/dubbo/same", "/dubbo/left", "/dubbo-admin"] {
        client.put(key, key, None).await?;
    }
    client.put("/dubbo/stale", "old", None).await?;
    let lease = PutOptions::new().with_lease(client.lease_grant(3_600, None).await?.id());
    client.put("/dubbo/leased", "/dubbo/leased", Some(lease)).await?;
    let mut expected = keys(&client, "/").await?;

    let servers = format!("--zookeeper-servers={}", zookeeper.connect_string());
    let preview = report("check", &etcd, &[&servers]).await?;
    ensure!(
        preview["keys"]
            == json!({"shadowed": ["/dubbo/leased", "/dubbo/stale"], "leftover": ["/dubbo/left"]}),
        "{preview}"
    );
    let flags = format!(
        "{servers} --etcd-servers={} --redis-server=unused --redis-password=hello:world \
         --enable-event-log --zookeeper-exclude-prefix=/dubbo/config,/roc/test \
         --zookeeper-prefix=/dubbo,/roc --log-level=info --concurrent=50 --stream=test",
        etcd.client_address(0)?
    );
    let terminal = Terminal::new(etcd.binaries()?)?;
    let status = format!("--listen-status=127.0.0.1:{}", free_port()?);
    let syncer = terminal.start(&format!(
        "etcd-syncer sync {flags} --fullsync-interval=5m --leader-elect {status}"
    ))?;
    eventually("the log lists the ignored flags and keys", PATIENCE, async || {
        let log = syncer.log()?;
        let words = [
            "redis-password",
            "leader-elect",
            "(/dubbo/left)",
            "(/dubbo/stale)",
            "put key=/dubbo/same",
        ];
        ensure!(words.iter().all(|word| log.contains(word)) && !log.contains("hello"), "{log}");
        Ok(())
    })
    .await?;
    let diff = format!("etcd-syncer diff {flags} --max-round=2 --fullsync-interval=5m");
    let script = format!("etcd-syncer config {flags}; {diff}");
    let shown = terminal.run(&script, "").await?;
    ensure!(!shown.contains("hello"), "{shown}");
    for shadowed in ["/dubbo/leased", "/dubbo/stale"] {
        ensure!(shown.contains(shadowed), "{shown}");
    }
    wait_keys(&etcd, &expected).await?;

    // A second stream adopts none of these keys, although their values match.
    let (revision, _) = read_keys(&client).await?;
    wait_in_sync(&mut stream(&zookeeper.connect_string(), &etcd)?.stream("second").spawn()?)
        .await?;
    ensure!(client.get("/dubbo/same", None).await?.kvs()[0].mod_revision() <= revision);

    // Without its record under `copy/`, a key is no longer known to belong to the stream.
    client.delete("-etcd-syncer-meta-/test/copy//dubbo", None).await?;
    let checked = report("check", &etcd, &[&servers, "--repair"]).await?;
    ensure!(checked["keys"]["shadowed"][0] == "/dubbo", "{checked}");
    let checked = report("check", &etcd, &[&servers, "--repair", "--take"]).await?;
    ensure!(
        checked["keys"] == json!({"shadowed": ["/dubbo/leased"], "leftover": ["/dubbo/left"]}),
        "{checked}"
    );
    nodes.send(paths[1..].iter().map(|path| delete(path))).await?;
    expected.retain(|key, _| !paths[1..3].contains(&key.as_str()));
    wait_keys(&etcd, &expected).await?;

    let primary = format!("--primary-endpoints=127.0.0.1:{}", free_port()?);
    let etcd_dir = format!("--etcd-dir={}", etcd.binaries()?.etcd.with_file_name("").display());
    for (subcommand, args, mentioned) in [
        ("promote", vec!["--yes"], "ZooKeeper"),
        ("switch", vec!["--yes", &primary], "ZooKeeper"),
        ("drill", vec![&etcd_dir], "ZooKeeper"),
        ("resync", vec![], "ZooKeeper"),
        ("attach", vec![&servers], "`etcd-syncer run"),
        ("run", vec![&servers, &primary], "--primary-endpoints"),
        ("run", vec![&servers, "--include-prefix=/a"], "--zookeeper-prefix"),
    ] {
        let (code, text) = outcome(subcommand, &etcd, &args).await?;
        ensure!(code == Some(64) && text.contains(mentioned), "{subcommand}: {text}");
    }
    let nowhere = vec![format!("http://127.0.0.1:{}", free_port()?)];
    let mut same_name = Syncer::builder(&etcd, &etcd)?.primary_peer_urls(nowhere).spawn()?;
    ensure!(same_name.wait_exit(PATIENCE).await? == Some(15));

    drop(syncer);
    nodes.add(&["/dubbo/late"]).await?;
    let (code, found) = findings(&etcd, &servers).await?;
    ensure!(code == Some(1) && found["missing"] == json!(["/dubbo/late"]), "{code:?} {found}");

    // A stream with another name is blocked by the keys of the stopped stream.
    let mut second = stream(&zookeeper.connect_string(), &etcd)?.stream("second").spawn()?;
    let status = wait_not_in_sync(&mut second, "keys-shadowed-by-stopped-stream").await?;
    let reason = status["not_in_sync"].as_str().unwrap_or_default();
    ensure!(reason.contains("\"test\""), "{reason}");
    let flags = flags.replace("--stream=test", "--stream=second");
    terminal.run(&format!("etcd-syncer check --repair --take {flags}"), "").await?;
    wait_in_sync(&mut second).await.map(drop)
}
