//! Sends real members a catalogue of requests that have no effect, or only appear to have none. For
//! each, checks the number of entries and the change of the KV and auth revisions, both as etcd
//! reports them and as the resolver computes them.
//!
//! The entries that no client can propose are in `crafted_entries`.

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest as Request;
use etcd_syncer_harness::{Cluster, Version, on};

use crate::histories::catalogue_rows::{Part, Row, Who, parts};
use crate::histories::client_history::jwt_flag;
use crate::histories::compare;
use crate::histories::inject::{LEASE_TTL_MIN, cluster_builder};
use crate::histories::log_resolver::{LogResolver, View};
use crate::histories::member_contents::MemberContents;
use crate::histories::member_metrics::{Gauges, wait_cluster_version, wait_idle};
use crate::histories::rpc::{self, Connection, Response};
use crate::histories::wal::Log;

/// A member's metrics before and after a row.
struct Seen {
    name: &'static str,
    before: Gauges,
    after: Gauges,
}

/// A cluster, and a client of its first member.
struct Session {
    cluster: Cluster,
    connection: Connection,
    seen: Vec<Seen>,
    /// Each user's latest token.
    tokens: std::collections::BTreeMap<&'static str, String>,
}

impl Session {
    async fn start(version: Version, part: &Part) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut builder = cluster_builder(version).members(part.members);
        if part.jwt {
            builder = builder.extra_args([jwt_flag(&directory.path().join("key"))?]);
        }
        if part.members > 1 {
            // An election would add an entry to a row. No row has a lease near the minimum TTL,
            // which this raises.
            builder = builder.extra_args(["--election-timeout=3000"]);
        }
        let cluster = builder.start().await?;
        wait_cluster_version(&cluster, version).await?;
        let first = cluster.client_endpoints().into_iter().next();
        Ok(Self {
            connection: Connection::to(first.context("a member")?)?,
            cluster,
            seen: Vec::new(),
            tokens: std::collections::BTreeMap::new(),
        })
    }

    async fn token(&mut self, who: Who) -> Result<Option<String>> {
        let (user, is_fresh) = match who {
            Who::Nobody => return Ok(None),
            Who::Fresh(user) => (user, true),
            Who::Stale(user) => (user, false),
        };
        if is_fresh {
            let request = crate::histories::requests::login(user, "p");
            let Response::Done(done) = self.connection.send(&request, None).await? else {
                bail!("{user} cannot log in");
            };
            self.tokens.insert(user, rpc::token(&done)?);
        }
        Ok(self.tokens.get(user).cloned())
    }

    async fn send(&mut self, who: Who, request: &Request) -> Result<Response> {
        let token = self.token(who).await?;
        self.connection.send(request, token.as_deref()).await
    }

    async fn run(&mut self, row: &Row) -> Result<()> {
        for (who, request) in &row.first {
            let response = self.send(*who, request).await?;
            ensure!(matches!(response, Response::Done(_)), "{}: {response:?}", row.name);
        }
        let token = self.token(row.who).await?;
        let before = wait_idle(&self.cluster).await?;
        let response = self.connection.send(&row.request, token.as_deref()).await?;
        let after = wait_idle(&self.cluster).await?;
        let moved = (
            after.applied - before.applied,
            after.revision - before.revision,
            after.auth_revision - before.auth_revision,
        );
        ensure!(moved == row.moves, "{}: {moved:?} for {:?}, {response:?}", row.name, row.moves);
        let is_done = matches!(response, Response::Done(_));
        ensure!(is_done == row.is_done, "{}: {response:?}", row.name);
        self.seen.push(Seen { name: row.name, before, after });
        for (who, request) in &row.then {
            let response = self.send(*who, request).await?;
            ensure!(matches!(response, Response::Done(_)), "after {}: {response:?}", row.name);
        }
        Ok(())
    }

    /// Resolves each member's log with that member's view, and compares the final state. For the
    /// first member, also compares before and after every row.
    async fn check_logs(mut self, part: &Part) -> Result<()> {
        for member in 0..part.members {
            self.cluster.stop(member).await?;
        }
        let full_version = self.cluster.full_version(0)?.to_owned();
        for member in 0..part.members {
            let dir = self.cluster.data_dir(member)?;
            let log = Log::read(dir)?;
            let view = View::Member(self.cluster.member_id(member)?);
            let mut resolver = LogResolver::new(&full_version, view, LEASE_TTL_MIN)?;
            ensure!(resolver.feed_all(&log.entries)?.is_none(), "{:?}", resolver.tally.halts);
            let found = compare::differences(&resolver, &MemberContents::of_database(dir)?)?;
            ensure!(found.is_empty(), "{} member {member}: {}", part.name, found.join("\n"));
            if member > 0 {
                continue;
            }
            for Seen { name, before, after } in &self.seen {
                for seen in [before, after] {
                    let mark = resolver.marks.get(&seen.applied).context("an entry")?;
                    let reported = (seen.revision, seen.compact, seen.auth_revision);
                    ensure!(*mark == reported, "{name}: resolved {mark:?}, reported {reported:?}");
                }
            }
        }
        Ok(())
    }
}

async fn catalogue(version: Version) -> Result<()> {
    let mut count = 0;
    for part in parts(version) {
        let mut session = Session::start(version, &part).await?;
        for row in &part.rows {
            session.run(row).await.with_context(|| format!("{}, {}", part.name, row.name))?;
            count += 1;
        }
        session.check_logs(&part).await.with_context(|| part.name.to_owned())?;
    }
    println!("etcd {version}: {count} rows");
    ensure!(count > 60, "only {count} rows");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_row_has_the_expected_effect() -> Result<()> {
    on(&[Version::V3_6], catalogue).await
}
