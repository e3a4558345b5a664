//! Tests migrating from zk2etcd: its command line is accepted, its keys are adopted, and its
//! leftover keys are reported.

use anyhow::{Result, ensure};
use etcd_client::PutOptions;
use serde_json::json;

use super::outcome;
use crate::harness::zookeeper::{
    PATIENCE, ZooKeeper, delete, etcd, keys, stream, wait_in_sync, wait_keys, wait_reason,
};
use crate::harness::{Syncer, Terminal, Version, eventually, free_port, read_keys, report};

#[tokio::test]
async fn zk2etcd_flags_are_accepted_and_its_keys_are_adopted() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
    let (mut nodes, mut client) = (zookeeper.client().await?, etcd.client().await?);
    let paths = ["/dubbo", "/dubbo/same", "/dubbo/stale", "/dubbo/leased"];
    nodes.add(&paths).await?;
    for key in ["/dubbo", "/dubbo/same", "/dubbo/left", "/dubbo-admin"] {
        client.put(key, key, None).await?;
    }
    client.put("/dubbo/stale", "old", None).await?;
    let lease = PutOptions::new().with_lease(client.lease_grant(3_600, None).await?.id());
    client
        .put("/dubbo/leased", "/dubbo/leased", Some(lease))
        .await?;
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
    eventually("the log names all that is left", PATIENCE, async || {
        let log = syncer.log()?;
        let words = [
            "redis-password",
            "leader-elect",
            "(/dubbo/left)",
            "(/dubbo/stale)",
            "put key=/dubbo/same",
        ];
        ensure!(
            words.iter().all(|word| log.contains(word)) && !log.contains("hello"),
            "{log}"
        );
        Ok(())
    })
    .await?;
    let shown = terminal
        .run(
            &format!("etcd-syncer config {flags}; etcd-syncer diff {flags} --max-round=2 --fullsync-interval=5m"),
            "",
        )
        .await?;
    ensure!(
        !shown.contains("hello") && shown.contains("2 keys of other clients"),
        "{shown}"
    );
    wait_keys(&etcd, &expected).await?;

    // A second stream adopts none of these keys, although their values match.
    let (revision, _) = read_keys(&client).await?;
    wait_in_sync(
        &mut stream(&zookeeper.connect_string(), &etcd)?
            .stream("second")
            .spawn()?,
    )
    .await?;
    ensure!(client.get("/dubbo/same", None).await?.kvs()[0].mod_revision() <= revision);

    // Without its record under `copy/`, a key is no longer known to belong to the stream.
    client
        .delete("-etcd-syncer-meta-/test/copy//dubbo", None)
        .await?;
    let checked = report("check", &etcd, &[&servers, "--repair"]).await?;
    ensure!(checked["keys"]["shadowed"][0] == "/dubbo", "{checked}");
    let checked = report("check", &etcd, &[&servers, "--repair", "--take"]).await?;
    ensure!(
        checked["keys"] == json!({"shadowed": ["/dubbo/leased"], "leftover": ["/dubbo/left"]}),
        "{checked}"
    );
    nodes
        .send(paths[1..].iter().map(|path| delete(path)))
        .await?;
    expected.retain(|key, _| !paths[1..3].contains(&key.as_str()));
    wait_keys(&etcd, &expected).await?;

    let primary = format!("--primary-endpoints=127.0.0.1:{}", free_port()?);
    let tools = format!(
        "--etcd-dir={}",
        etcd.binaries()?.etcd.with_file_name("").display()
    );
    for (verb, args, reason) in [
        ("promote", vec!["--yes"], "replicates ZooKeeper"),
        ("switch", vec!["--yes", &primary], "replicates ZooKeeper"),
        ("drill", vec![&tools], "replicates ZooKeeper"),
        ("resync", vec![], "replicates ZooKeeper"),
        ("attach", vec![&servers], "needs no learner"),
        ("run", vec![&servers, &primary], "is for an etcd primary"),
        (
            "run",
            vec![&servers, "--include-prefix=/a"],
            "use --zookeeper-prefix",
        ),
    ] {
        let (code, text) = outcome(verb, &etcd, &args).await?;
        ensure!(code == Some(64) && text.contains(reason), "{verb}: {text}");
    }
    let nowhere = vec![format!("http://127.0.0.1:{}", free_port()?)];
    let mut namesake = Syncer::builder(&etcd, &etcd)?
        .primary_peer_urls(nowhere)
        .spawn()?;
    ensure!(namesake.wait_exit(PATIENCE).await? == Some(15));

    drop(syncer);
    nodes.add(&["/dubbo/late"]).await?;
    let (code, text) = outcome("check", &etcd, &[&servers]).await?;
    ensure!(
        code == Some(1) && text.contains("1 key missing in etcd"),
        "{text}"
    );

    // A stream with another name is blocked by the keys of the stopped stream.
    let mut second = stream(&zookeeper.connect_string(), &etcd)?
        .stream("second")
        .spawn()?;
    wait_reason(&mut second, "stream \"test\" has no running instance").await?;
    let flags = flags.replace("--stream=test", "--stream=second");
    terminal
        .run(&format!("etcd-syncer check --repair --take {flags}"), "")
        .await?;
    wait_in_sync(&mut second).await.map(drop)
}
