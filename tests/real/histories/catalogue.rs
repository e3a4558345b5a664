//! Sends real members a catalogue of requests that have no effect, or only appear to have none. For
//! each, checks the number of entries and the change of the KV and auth revisions, both as etcd
//! reports them and as the resolver computes them.
//!
//! The entries that no client can propose are in `crafted_entries`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer::etcd::pb::etcdpb::InternalRaftRequest as Request;

use crate::harness::{Cluster, Version, on};
use crate::real::histories::catalogue_rows::{Part, Row, Who, parts};
use crate::real::histories::compare;
use crate::real::histories::inject::{FLAGS, LEASE_TTL_MIN};
use crate::real::histories::judge::{LogResolver, View};
use crate::real::histories::member_contents::MemberContents;
use crate::real::histories::member_metrics::Gauges;
use crate::real::histories::rpc::{self, Answer, Connection};
use crate::real::histories::wal::Log;

/// A member's metrics before and after a row.
struct Seen {
    name: &'static str,
    before: Gauges,
    after: Gauges,
}

/// A cluster, and a client of its first member.
struct Stage {
    cluster: Cluster,
    connection: Connection,
    seen: Vec<Seen>,
    /// Each user's latest token.
    tokens: std::collections::BTreeMap<&'static str, String>,
}

impl Stage {
    async fn start(version: Version, part: &Part) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut args: Vec<String> = FLAGS.map(str::to_owned).to_vec();
        if part.jwt {
            let key = directory.path().join("key");
            std::fs::write(
                &key,
                b"not much of a secret, and long enough for a signature",
            )?;
            let key = key.display();
            args.push(format!(
                "--auth-token=jwt,priv-key={key},sign-method=HS256,ttl=10m"
            ));
        }
        let cluster = Cluster::builder(version)
            .members(part.members)
            .log_level("error")
            .extra_args(args)
            .start()
            .await?;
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
            let request = crate::real::histories::requests::login(user, "p");
            let Answer::Done(done) = self.connection.send(&request, None).await? else {
                bail!("{user} cannot log in");
            };
            self.tokens.insert(user, rpc::token(&done)?);
        }
        Ok(self.tokens.get(user).cloned())
    }

    async fn send(&mut self, who: Who, request: &Request) -> Result<Answer> {
        let token = self.token(who).await?;
        self.connection.send(request, token.as_deref()).await
    }

    /// The first member's metrics, once all members have applied all committed entries.
    async fn at_rest(&self) -> Result<Gauges> {
        let started = Instant::now();
        let mut last = None;
        while started.elapsed() < Duration::from_secs(10) {
            let mut all = Vec::new();
            for member in 0..self.cluster.size() {
                all.push(Gauges::of(&self.cluster, member).await?);
            }
            let first = *all.first().context("a member")?;
            let level = |g: &Gauges| (g.applied, g.committed) == (first.applied, first.applied);
            if all.iter().all(level) && last == Some(first) {
                return Ok(first);
            }
            last = Some(first);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        bail!("the cluster does not come to rest")
    }

    async fn run(&mut self, row: &Row) -> Result<()> {
        for (who, request) in &row.first {
            let response = self.send(*who, request).await?;
            ensure!(
                matches!(response, Answer::Done(_)),
                "{}: {response:?}",
                row.name
            );
        }
        let token = self.token(row.who).await?;
        let before = self.at_rest().await?;
        let response = self.connection.send(&row.request, token.as_deref()).await?;
        let after = self.at_rest().await?;
        let moved = (
            after.applied - before.applied,
            after.revision - before.revision,
            after.auth_revision - before.auth_revision,
        );
        ensure!(
            moved == row.moves,
            "{}: {moved:?} for {:?}, {response:?}",
            row.name,
            row.moves
        );
        let is_done = matches!(response, Answer::Done(_));
        ensure!(is_done == row.is_done, "{}: {response:?}", row.name);
        self.seen.push(Seen {
            name: row.name,
            before,
            after,
        });
        for (who, request) in &row.then {
            let response = self.send(*who, request).await?;
            ensure!(
                matches!(response, Answer::Done(_)),
                "after {}: {response:?}",
                row.name
            );
        }
        Ok(())
    }

    /// Resolves each member's log with that member's view, and compares the final state. For the
    /// first member, also compares before and after every row.
    async fn judge(mut self, part: &Part) -> Result<()> {
        for member in 0..part.members {
            self.cluster.stop(member).await?;
        }
        let release = self.cluster.full_version(0)?.to_owned();
        for member in 0..part.members {
            let dir = self.cluster.data_dir(member)?;
            let log = Log::read(dir)?;
            let view = View::Member(self.cluster.member_id(member)?);
            let mut judge = LogResolver::new(&release, view, LEASE_TTL_MIN)?;
            ensure!(
                judge.feed_all(&log.entries)?.is_none(),
                "{:?}",
                judge.tally.halts
            );
            let found = compare::differences(&judge, &MemberContents::of_database(dir)?)?;
            ensure!(
                found.is_empty(),
                "{} member {member}: {}",
                part.name,
                found.join("\n")
            );
            if member > 0 {
                continue;
            }
            for Seen {
                name,
                before,
                after,
            } in &self.seen
            {
                for seen in [before, after] {
                    let mark = judge.marks.get(&seen.applied).context("an entry")?;
                    let told = (seen.revision, seen.compact, seen.auth_revision);
                    ensure!(*mark == told, "{name}: resolved {mark:?}, told {told:?}");
                }
            }
        }
        Ok(())
    }
}

async fn catalogue(version: Version) -> Result<()> {
    let mut count = 0;
    for part in parts(version) {
        let mut stage = Stage::start(version, &part).await?;
        for row in &part.rows {
            stage
                .run(row)
                .await
                .with_context(|| format!("{}, {}", part.name, row.name))?;
            count += 1;
        }
        stage
            .judge(&part)
            .await
            .with_context(|| part.name.to_owned())?;
    }
    println!("etcd {version}: {count} rows");
    ensure!(count > 60, "only {count} rows");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_row_has_the_expected_effect() -> Result<()> {
    on(&[Version::V3_6], catalogue).await
}
