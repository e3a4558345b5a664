//! Sends the same requests to real etcd and to the fake cluster of `tests/moves`, and compares all
//! responses, so that the simulation can rely on the fake.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use etcd_client::AlarmAction::{Activate, Deactivate, Get};
use etcd_client::AlarmType::{self, Corrupt, Nospace};
use etcd_client::{
    AlarmAction, AlarmOptions, Channel, Client, Compare, CompareOp, GetOptions, LeaseGrantOptions,
    LeaseTimeToLiveOptions, MemberAddOptions, PutOptions, Txn, TxnOp, WatchOptions,
};
use etcd_syncer_fakes::fake_etcd::FakeEtcd;
use etcd_syncer_fakes::fake_etcd::grpc::{self, Call, Reply, Route};
use etcd_syncer_harness::{Cluster, PATIENCE, Version, eventually, free_port};
use etcd_syncer_model::snapshot;
use etcd_syncer_net::client::parse_alarm;

struct Direct;

#[async_trait]
impl Route for Direct {
    async fn carry(&self, call: Call) -> Reply {
        call.apply()
    }

    async fn carry_event(&self) {}
}

enum Server {
    Real(Box<Cluster>),
    Fake(FakeEtcd),
}

struct Subject {
    server: Server,
    client: Client,
    /// What each request returned.
    seen: Vec<String>,
}

impl Server {
    async fn client(&self) -> Result<Client> {
        match self {
            Self::Real(cluster) => cluster.client().await,
            Self::Fake(etcd) => {
                let channel = Channel::Custom(grpc::service(etcd.clone(), Arc::new(Direct)));
                Ok(Client::from_channel(channel, None).await?)
            }
        }
    }
}

impl Subject {
    async fn restart(&mut self, is_emptied: bool) -> Result<()> {
        match &mut self.server {
            Server::Real(cluster) if is_emptied => cluster.rebuild().await?,
            Server::Real(cluster) => {
                cluster.stop(0).await?;
                // The health check of `restart` fails under an alarm.
                cluster.spawn(0)?;
            }
            Server::Fake(etcd) if is_emptied => etcd.lock().rebuild(),
            Server::Fake(etcd) => etcd.lock().start(),
        }
        self.client = eventually("the member has a leader", PATIENCE, async || {
            let mut client = self.server.client().await?;
            client.get("any", None).await?;
            Ok(client)
        })
        .await?;
        Ok(())
    }

    fn note(&mut self, what: &str, result: Result<impl Debug, etcd_client::Error>) {
        self.seen.push(match result {
            Ok(response) => format!("{what}: {response:?}"),
            Err(etcd_client::Error::GRpcStatus(it)) => {
                format!("{what}: {:?} {}", it.code(), it.message())
            }
            Err(error) => format!("{what}: {error}"),
        });
    }

    async fn get(&mut self, options: GetOptions) {
        let found = self.client.get("", Some(options.with_all_keys())).await;
        let found = found.map(|response| {
            (response.0.header.map(|header| header.revision), response.0.count, response.0.kvs)
        });
        self.note("get", found);
    }

    async fn txn(&mut self, what: &str, txn: Txn) {
        let applied = self.client.txn(txn).await;
        self.note(what, applied.map(|response| response.succeeded()));
        self.get(GetOptions::new()).await;
    }

    async fn put(&mut self, key: &str, options: PutOptions) {
        let put = TxnOp::put(key, "", Some(options));
        self.txn("put", Txn::new().and_then([put])).await;
    }

    async fn grant(&mut self, id: i64, ttl: i64) {
        let options = LeaseGrantOptions::new().with_id(id);
        let granted = self.client.lease_grant(ttl, Some(options)).await;
        self.note("grant", granted.map(|lease| (lease.id(), lease.ttl())));
    }

    async fn alarm(&mut self, action: AlarmAction, member: u64, kind: AlarmType) {
        let mut options = AlarmOptions::new();
        options.with_member(member);
        let listed = self.client.alarm(action, kind, Some(options)).await;
        self.note("alarm", listed.map(|response| response.alarms().len()));
    }

    /// Tries each kind of request that an alarm can reject.
    async fn try_writes(&mut self) {
        self.alarm(Get, 0, AlarmType::None).await;
        let status = self.client.status().await.map(|status| {
            let alarms = status.errors().iter().filter_map(|error| parse_alarm(error));
            std::collections::BTreeSet::from_iter(alarms)
        });
        self.note("status", status);
        self.put("probe", PutOptions::new()).await;
        let delete = Txn::new().and_then([TxnOp::delete("probe", None)]);
        self.txn("delete", delete).await;
        let read = Txn::new().and_then([TxnOp::get("probe", None)]);
        self.txn("read", read).await;
        self.grant(99, 600).await;
        let revoked = self.client.lease_revoke(99).await;
        self.note("revoke", revoked.map(drop));
    }

    /// Notes what etcd-syncer reads from a snapshot.
    async fn snapshot(&mut self) -> Result<()> {
        let before = self.client.status().await?;
        let mut parts = self.client.snapshot().await?;
        let mut file = Vec::new();
        while let Some(part) = parts.message().await? {
            file.extend(part.blob());
        }
        let after = self.client.status().await?;
        self.note("form", Ok(snapshot::check_hash(&file[..])?));
        let found = snapshot::read(&file[..])?;
        let applied = before.raft_applied_index()..=after.raft_index();
        ensure!(applied.contains(&found.raft.index.0));
        ensure!(found.raft.term.map(|term| term.0) == Some(after.raft_term()));
        let listed = self.client.member_list().await?;
        let listed = Vec::from_iter(listed.members().iter().map(|member| member.id()));
        ensure!(listed == [after.leader()]);
        ensure!(found.cluster.members.iter().map(|member| member.id.0).eq(listed));
        let compacted = found.compaction.revision();
        self.note("revisions", Ok([compacted, found.revision]));
        self.note("version", Ok(&found.cluster.version));
        self.note("leases", Ok(&found.leases));
        self.note("alarms", Ok(&found.alarms));
        for mut key in found.keys.iter() {
            let place = std::mem::take(&mut key.value);
            self.note("key", Ok(key));
            self.note("value", Ok(snapshot::value(&file[..], place)?));
        }
        snapshot::revisions(&file[..], compacted, |revision| self.note("history", Ok(revision)))?;
        Ok(())
    }

    async fn remaining(&mut self, lease: i64) -> Result<(i64, i64, Vec<Vec<u8>>)> {
        let options = LeaseTimeToLiveOptions::new().with_keys();
        let found = self.client.lease_time_to_live(lease, Some(options)).await?;
        Ok((found.ttl(), found.granted_ttl(), found.keys().to_vec()))
    }
}

async fn keys(it: &mut Subject) -> Result<()> {
    for key in ["a", "b", "a"] {
        it.put(key, PutOptions::new()).await;
    }
    it.put("none", PutOptions::new().with_ignore_value()).await;
    it.put("a", PutOptions::new().with_lease(5)).await;
    for revision in [3, 4] {
        let guard = Compare::mod_revision("a", CompareOp::Equal, revision);
        let nested = Txn::new().when([Compare::version("c", CompareOp::Equal, 0)]);
        let nested = TxnOp::txn(nested.and_then([TxnOp::delete("b", None)]));
        let writes = [TxnOp::put("c", "1", None), nested];
        it.txn("guarded", Txn::new().when([guard]).and_then(writes)).await;
    }
    let many = vec![Compare::version("a", CompareOp::Less, 0); 129];
    it.txn("too many", Txn::new().when(many)).await;
    for revision in [3, 3, 99] {
        let compacted = it.client.compact(revision, None).await;
        it.note("compact", compacted.map(drop));
    }
    for revision in [2, 3, 99] {
        it.get(GetOptions::new().with_revision(revision)).await;
    }
    it.get(GetOptions::new().with_keys_only().with_limit(1)).await;
    for revision in [2, 4] {
        let options = WatchOptions::new().with_all_keys();
        let options = options.with_start_revision(revision);
        let mut watch = it.client.watch("", Some(options)).await?;
        for _ in 0..2 {
            let next = watch.message().await;
            let facts = |it: etcd_client::WatchResponse| (it.0.compact_revision, it.0.events);
            it.note("watch", next.map(|next| next.map(facts)));
        }
    }
    Ok(())
}

async fn alarms(it: &mut Subject) -> Result<()> {
    for (action, member, kind) in [
        (Activate, 7, Nospace),
        (Activate, 7, Corrupt),
        (Activate, 8, Nospace),
        (Deactivate, 7, Nospace),
        (Deactivate, 7, Nospace),
        (Deactivate, 8, Nospace),
    ] {
        it.alarm(action, member, kind).await;
        it.try_writes().await;
    }
    it.alarm(Deactivate, 7, Corrupt).await;
    it.try_writes().await;
    Ok(())
}

async fn leases(it: &mut Subject) -> Result<()> {
    it.grant(1, 600).await;
    it.grant(1, 600).await;
    it.put("kept", PutOptions::new().with_lease(1)).await;
    for lease in [1, 3] {
        let renewed = it.client.lease_keep_alive(lease).await;
        it.note("renew", renewed.map(drop));
    }
    // The lease must outlive the next three requests on a busy machine.
    it.grant(2, 4).await;
    it.put("lock", PutOptions::new().with_lease(2)).await;
    it.alarm(Activate, 7, Nospace).await;
    it.alarm(Activate, 7, Corrupt).await;
    Box::pin(it.snapshot()).await?;
    eventually("the lease has expired", PATIENCE, async || {
        ensure!(it.remaining(2).await?.0 < 0);
        Ok(())
    })
    .await?;
    let renewing = it.client.lease_keep_alive(2);
    let hangs = tokio::time::timeout(Duration::from_millis(300), renewing).await;
    ensure!(hangs.is_err(), "a frozen cluster renewed an expired lease");
    it.restart(false).await?;
    let (_, granted, keys) = it.remaining(2).await?;
    it.note("after a restart", Ok((granted, keys)));
    ensure!(it.remaining(1).await?.0 > 595, "a restart resets leases");
    it.try_writes().await;
    it.alarm(Deactivate, 7, Corrupt).await;
    it.alarm(Deactivate, 7, Nospace).await;
    eventually("the lease is revoked", PATIENCE, async || {
        ensure!(it.remaining(2).await? == (-1, 0, Vec::new()));
        Ok(())
    })
    .await?;
    it.get(GetOptions::new()).await;
    let listed = it.client.leases().await;
    it.note("leases", listed.map(|response| response.0.leases));
    Ok(())
}

async fn note_learners(it: &mut Subject) -> Result<Vec<u64>> {
    let mut members = it.client.member_list().await?.0.members;
    members.retain(|member| member.is_learner);
    let urls = Vec::from_iter(members.iter().map(|member| &member.peer_ur_ls));
    it.note("learners", Ok(urls));
    Ok(members.iter().map(|member| member.id).collect())
}

async fn add_learner(it: &mut Subject, urls: &[&str]) {
    let options = MemberAddOptions::new().with_is_learner();
    let added = it
        .client
        .member_add(urls.iter().map(|&url| url.to_owned()).collect::<Vec<_>>(), Some(options))
        .await;
    it.note("add a learner", added.map(drop));
}

/// Leaves a learner in the cluster. Nothing listens at its URLs.
async fn learners(it: &mut Subject, ports: [u16; 3]) -> Result<()> {
    let urls = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let [first, second, third] = urls.each_ref().map(String::as_str);
    add_learner(it, &[second, first]).await;
    add_learner(it, &[first]).await;
    add_learner(it, &[third]).await;
    let id = note_learners(it).await?[0];
    it.alarm(Activate, 7, Nospace).await;
    it.alarm(Activate, 7, Corrupt).await;
    for member in [id, 99] {
        let removed = it.client.member_remove(member).await;
        it.note("remove a learner", removed.map(drop));
    }
    note_learners(it).await?;
    add_learner(it, &[first]).await;
    it.alarm(Deactivate, 7, Corrupt).await;
    it.alarm(Deactivate, 7, Nospace).await;
    note_learners(it).await.map(drop)
}

async fn observe(server: Server, learner_ports: [u16; 3]) -> Result<Vec<String>> {
    let mut it = Subject { client: server.client().await?, server, seen: Vec::new() };
    Box::pin(keys(&mut it)).await?;
    Box::pin(alarms(&mut it)).await?;
    Box::pin(leases(&mut it)).await?;
    Box::pin(learners(&mut it, learner_ports)).await?;
    let id = async |it: &mut Subject| {
        let status = it.client.status().await?;
        anyhow::Ok(status.header().map(|header| header.cluster_id()))
    };
    let before = id(&mut it).await?;
    match &mut it.server {
        Server::Real(cluster) => {
            let backup = tempfile::NamedTempFile::new()?;
            cluster.save(0, backup.path()).await?;
            cluster.restore(backup.path()).await?;
        }
        Server::Fake(etcd) => {
            let backup = etcd.lock().clone();
            etcd.lock().restore(&backup);
        }
    }
    it.client = it.server.client().await?;
    ensure!(id(&mut it).await? == before, "a restore keeps the id");
    note_learners(&mut it).await?;
    it.get(GetOptions::new()).await;
    it.restart(true).await?;
    ensure!(id(&mut it).await? == before, "emptying keeps the id");
    it.get(GetOptions::new()).await;
    Ok(it.seen)
}

async fn compare(version: Version, name: &'static str) -> Result<()> {
    let real = Server::Real(Box::new(Cluster::builder(version).start().await?));
    let fake = Server::Fake(FakeEtcd::start(0xa, name));
    let ports = [free_port()?, free_port()?, free_port()?];
    let (real, fake) =
        tokio::try_join!(Box::pin(observe(real, ports)), Box::pin(observe(fake, ports)))?;
    for (number, (real, fake)) in real.iter().zip(&fake).enumerate() {
        assert_eq!(real, fake, "response {number}");
    }
    assert_eq!(real.len(), fake.len());
    Ok(())
}

#[tokio::test]
async fn the_fake_cluster_responds_like_etcd_3_5() -> Result<()> {
    compare(Version::V3_5, "3.5.33").await
}

#[tokio::test]
async fn the_fake_cluster_responds_like_etcd_3_6() -> Result<()> {
    compare(Version::V3_6, "3.6.14").await
}
