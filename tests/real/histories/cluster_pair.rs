//! Replicates a random history from a real primary to a real standby with the etcd-syncer binary,
//! while etcd-syncer and members of the standby are killed at random.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use etcd_syncer_harness::{Cluster, PATIENCE, Syncer, SyncerBuilder, Version, connect};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::reserved;
use fastrand::Rng;
use serde_json::Value;

use crate::histories::client_history::{Plan, jwt_flag};
use crate::histories::clients::Shared;
use crate::histories::generate::PASSWORDS;
use crate::histories::inject::{LEASE_TTL_MIN, cluster_builder};
use crate::histories::log_resolver::{LogResolver, View};
use crate::histories::member_check::{HistoryCheck, Report};
use crate::histories::member_contents::MemberContents;
use crate::histories::member_metrics::{wait_cluster_version, wait_idle};
use crate::histories::requests::{enable, give_role, password, permit, role_add, user_add};
use crate::histories::secret_leaks::{self, SYNCER_PASSWORD, SYNCER_USER};
use crate::histories::standby_check::{self, AuthReport};
use crate::histories::{injected_log, logins};

/// The setup of one run, derived entirely from a seed.
#[derive(Clone, Debug)]
pub(crate) struct PairPlan {
    pub(crate) history: Plan,
    pub(crate) to: Version,
    standby_members: usize,
    joins: Joins,
    /// How often etcd-syncer is killed and restarted.
    kills: usize,
    /// How often a member of the standby is killed and restarted.
    pub(crate) standby_kills: usize,
    /// Whether auth is enabled at the end, so that logins can be compared.
    enables: bool,
    tokens: Tokens,
    /// How often the primary's leadership is transferred.
    transfers: usize,
    /// Whether the primary has a user with the name that etcd-syncer uses on the standby.
    is_taken: bool,
    /// Whether the standby is never compacted, so that all of its revisions are compared.
    keeps_history: bool,
}

/// The kind of auth token that the standby issues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tokens {
    /// Simple tokens, which stay valid while in use.
    Simple,
    /// Simple tokens that expire after one second without use.
    Short,
    /// JWTs, which become stale with every auth change.
    Signed,
}

/// When etcd-syncer starts replicating.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joins {
    First,
    AfterUsers,
    Midway,
}

/// etcd-syncer's user on the primary, which may read all keys.
const READER: &str = "reader";
/// The time limit for the standby to catch up, including recovery from killed members.
const CATCH_UP_MAX: Duration = Duration::from_secs(180);

/// The result of one run.
pub(crate) struct Outcome {
    pub(crate) report: Report,
    /// Differences between the standby and the primary, and leaked secrets.
    pub(crate) found: Vec<String>,
    /// The index in the standby's checkpoint.
    pub(crate) index: u64,
    /// The number of logins that were tried on both sides.
    pub(crate) logins: usize,
    pub(crate) not_carried: usize,
    /// The number of standby revisions that were compared with the primary's state at the time.
    pub(crate) compared: usize,
    pub(crate) keys: usize,
    pub(crate) snapshots: usize,
    pub(crate) notes: Vec<&'static str>,
}

/// What was observed of etcd-syncer and the standby before they were stopped.
struct Seen {
    status: Value,
    found: Vec<String>,
    logins: usize,
    shown: secret_leaks::CollectedOutput,
}

impl PairPlan {
    pub(crate) fn new(version: Version, seed: u64, requests: usize) -> Self {
        let mut history = Plan::new(version, seed, requests);
        let mut rng = Rng::with_seed(seed ^ 0x5eed);
        // If the members disagree, there is no single state to compare with.
        let agree = history.style.minor == 7 || history.members == 1 && rng.u32(0..3) == 0;
        history.style.top_ranges &= agree;
        history.compacts_log = version != Version::V3_4 && rng.u32(0..3) == 0;
        if history.compacts_log && history.members > 1 {
            // A lagging member would also get a snapshot, and its log would then be incomplete.
            history.kills = 0;
        }
        let near = [version, version, Version::ALL[rng.usize(0..4)], newer(version)];
        Self {
            history,
            to: near[rng.usize(0..4)],
            standby_members: if rng.u32(0..4) == 0 { 3 } else { 1 },
            joins: match rng.u32(0..4) {
                0 | 1 => Joins::First,
                2 => Joins::AfterUsers,
                _ => Joins::Midway,
            },
            kills: [0, 0, 1, 1, 2, 4][rng.usize(0..6)],
            standby_kills: [0, 0, 0, 0, 0, 0, 1, 2][rng.usize(0..8)],
            enables: rng.u32(0..4) > 0,
            tokens: [Tokens::Simple, Tokens::Short, Tokens::Signed][rng.usize(0..3)],
            transfers: [0, 0, 1, 3][rng.usize(0..4)],
            is_taken: rng.u32(0..6) == 0,
            keeps_history: rng.bool(),
        }
    }

    /// A run with alarms, on a patch version that etcd-syncer does not know. etcd-syncer gets
    /// credentials to query the primary.
    pub(crate) fn of_unknown_patch(version: Version, seed: u64, requests: usize) -> Self {
        let mut pair = Self::new(version, seed, requests);
        pair.history.is_unknown_patch = true;
        pair.history.style.alarms = true;
        pair
    }

    async fn start_standby(&self, directory: &Path) -> Result<Cluster> {
        let builder = cluster_builder(self.to).members(self.standby_members);
        let builder = match self.tokens {
            Tokens::Simple => builder,
            Tokens::Short => builder.extra_args(["--auth-token-ttl=1"]),
            Tokens::Signed => builder.extra_args([jwt_flag(&directory.join("standby-key"))?]),
        };
        let standby = builder.start().await?;
        wait_cluster_version(&standby, self.to).await?;
        Ok(standby)
    }

    /// Generates the history, waits until it is replicated, and checks the standby.
    pub(crate) async fn run(&self) -> Result<Outcome> {
        let directory = tempfile::tempdir()?;
        let standby = self.start_standby(directory.path());
        let (primary, standby) = tokio::join!(self.history.start(directory.path()), standby);
        let mut primary = primary?;
        let mut standby = standby?;
        let mut syncer = program(&primary, &standby, directory.path())?;
        if self.keeps_history {
            syncer = syncer.args(["--compaction", "none"]);
        }
        let mut prelude = injected_log::prelude();
        if self.history.is_unknown_patch {
            let endpoints = primary.endpoints();
            syncer = syncer
                .args(["--primary-endpoints", &endpoints, "--primary-user", READER])
                .env("ETCD_SYNCER_PRIMARY_PASSWORD", SYNCER_PASSWORD);
            prelude.extend([
                user_add(READER, SYNCER_PASSWORD),
                role_add(READER),
                permit(READER, 0, "\0", "\0"),
                give_role(READER, READER),
            ]);
        }
        if self.is_taken {
            prelude.extend([user_add(SYNCER_USER, SYNCER_PASSWORD), give_role(SYNCER_USER, "r")]);
        }
        primary.add_learner(&syncer.peer_url()).await?;
        let shared = Shared::new(primary.client_endpoints())?;
        let mut syncer = syncer.spawn()?;
        if self.joins == Joins::First {
            wait_replicated(&mut syncer, 1, false).await?;
        } else {
            syncer.kill()?;
        }
        shared.set_up(&prelude).await?;
        if self.joins == Joins::AfterUsers {
            syncer.respawn()?;
        }
        let full_version = primary.full_version(0)?.to_owned();
        let mut restarted = vec![false; self.history.members];
        let transfer_leadership = self.transfer_leadership(primary.client_endpoints());
        let work = self.history.work(&mut primary, &shared, 0, &mut restarted);
        let disturb = self.disturb(&mut syncer, &mut standby);
        let (worked, disturbed, handed) = tokio::join!(work, disturb, transfer_leadership);
        worked?;
        disturbed?;
        handed?;
        if self.enables {
            enable_again(&shared).await?;
        }
        let seen = self.settle(&primary, &standby, &mut syncer).await;
        let mut seen = seen.map_err(|error| anyhow!("{error:#}\n{}", tail(&syncer)))?;
        syncer.terminate()?;
        let code = syncer.wait_exit(PATIENCE).await?;
        let halted = seen.status["halted"]["exit_code"].as_i64();
        ensure!(
            code.map(i64::from) == Some(halted.unwrap_or(0)),
            "etcd-syncer exited with {code:?}:\n{}",
            tail(&syncer)
        );
        seen.shown.insert("log".to_owned(), syncer.log()?.into());
        secret_leaks::collect_directory(syncer.data_dir(), &mut seen.shown)?;
        let verdict = HistoryCheck {
            switches: vec![(0, full_version)],
            restarted,
            applied: wait_idle(&primary).await?.applied,
        };
        let responses = shared.counts.lock().expect("no client panics").clone();
        let report = verdict.check_members(&mut primary, responses).await?;
        for member in 0..self.standby_members {
            standby.stop(member).await?;
        }
        self.check_standby(report, &standby, seen, &shared.tokens())
    }

    /// Kills etcd-syncer and members of the standby at random moments.
    async fn disturb(&self, syncer: &mut Syncer, standby: &mut Cluster) -> Result<()> {
        let mut rng = Rng::with_seed(self.history.seed ^ 0xd15);
        if self.joins == Joins::Midway {
            pause(&mut rng, 1500).await;
            syncer.respawn()?;
        }
        let mut turns = vec![true; self.kills];
        turns.extend(vec![false; self.standby_kills]);
        rng.shuffle(&mut turns);
        for of_syncer in turns {
            pause(&mut rng, 1200).await;
            if of_syncer {
                syncer.kill()?;
                pause(&mut rng, 800).await;
                syncer.respawn()?;
            } else {
                let member = rng.usize(0..self.standby_members);
                standby.kill(member)?;
                pause(&mut rng, 500).await;
                standby.spawn(member)?;
            }
        }
        Ok(())
    }

    /// Transfers the primary's leadership at random moments, if the request is permitted.
    async fn transfer_leadership(&self, endpoints: Vec<String>) -> Result<()> {
        let mut rng = Rng::with_seed(self.history.seed ^ 0xa5);
        for _ in 0..self.transfers.min(self.history.members - 1) {
            pause(&mut rng, 1200).await;
            let mut ids = Vec::new();
            let mut clients = Vec::new();
            for endpoint in &endpoints {
                let mut client = connect(std::slice::from_ref(endpoint)).await?;
                let status = tokio::time::timeout(Duration::from_secs(1), client.status()).await;
                if let Ok(Ok(status)) = status {
                    ids.extend(status.header().map(|header| header.member_id()));
                    clients.push(client);
                }
            }
            let Some(to) = ids.get(rng.usize(0..ids.len().max(1))).copied() else {
                continue;
            };
            // Only the leader accepts the request, and only if it has not been killed in the
            // meantime.
            for mut client in clients {
                let moved = client.move_leader(to);
                let _refused = tokio::time::timeout(Duration::from_secs(1), moved).await;
            }
        }
        Ok(())
    }

    /// Waits until the standby has caught up, and compares the logins on both sides.
    async fn settle(
        &self,
        primary: &Cluster,
        standby: &Cluster,
        syncer: &mut Syncer,
    ) -> Result<Seen> {
        let applied = wait_idle(primary).await?.applied;
        let status = wait_replicated(syncer, applied, true).await?;
        if status["phase"] == "halted" {
            return Ok(Seen { shown: shown(syncer).await?, status, found: Vec::new(), logins: 0 });
        }
        let mut found = Vec::new();
        let theirs = logins::of(&primary.client_endpoints()).await?;
        let ours = logins::of(&standby.client_endpoints()).await?;
        let applied = wait_idle(primary).await?.applied;
        let status = wait_replicated(syncer, applied, true).await?;
        let reported = AuthReport::of(&status)?;
        let logins = match (&theirs, &ours) {
            (Some(theirs), Some(ours)) => {
                found.extend(logins::differences(theirs, ours, &reported.not_carried));
                theirs.len()
            }
            (None, None) => 0,
            _ => {
                let is = |side: bool| if side { "on" } else { "off" };
                let a = is(theirs.is_some());
                let b = is(ours.is_some());
                found.push(format!("auth is {a} on the primary, {b} on the standby"));
                0
            }
        };
        Ok(Seen { shown: shown(syncer).await?, status, found, logins })
    }

    fn check_standby(
        &self,
        report: Report,
        standby: &Cluster,
        mut seen: Seen,
        tokens: &[String],
    ) -> Result<Outcome> {
        let dir = standby.data_dir(0)?;
        let theirs = MemberContents::of_database(dir)?;
        secret_leaks::of_standby(dir, &mut seen.shown)?;
        let mut found = seen.found;
        found.extend(secret_leaks::find(&seen.shown, tokens));
        let key = reserved::checkpoint_key("test");
        let record = theirs.keys.get(&key).context("no checkpoint")?;
        let index = Checkpoint::decode(&record.value)?.index.0;
        let members = View::Voters(self.history.members);
        let initial_resolver = LogResolver::new(&report.full_version, members, LEASE_TTL_MIN)?;
        let mut resolver = initial_resolver.clone();
        let (compared, lines) =
            standby_check::check_each_revision(&mut resolver, &report.log, &theirs)?;
        let is_history_exact = lines.is_empty();
        found.extend(lines);
        let depends_on_timing = resolver.tally.disagreements.contains_key("FormerRecord");
        let snapshots = usize::from(!seen.status["snapshot"].is_null());
        let mut notes = Vec::new();
        let mut not_carried = 0;
        if let Some(why) = seen.status["halted"]["reason"].as_str() {
            notes.push("halted");
            let fed = usize::try_from(resolver.state().position().index.0)?;
            let rest = &report.log[fed..];
            if seen.status["halted"]["id"] == "etcd-version-too-new" {
                // 3.5 and the newest version differ under alarms, even for entries without keys.
                let is_named = |it: &Committed| why.contains(&format!("entry {} (", it.index));
                let named = rest.iter().position(is_named).context(why.to_owned())?;
                let mut resolver = initial_resolver;
                let snapshot_index = seen.status["snapshot"]["index"].as_u64().unwrap_or(0);
                let (in_snapshot, later) = report.log[..fed + named]
                    .split_at_checked(usize::try_from(snapshot_index)?)
                    .context("halted before the snapshot")?;
                let is_snapshot_reached = resolver.feed_all(in_snapshot)?.is_none();
                resolver.forget_alarm_layers();
                let is_reached = is_snapshot_reached && resolver.feed_all(later)?.is_none();
                let may_differ = self.history.version <= Version::V3_5 && is_reached;
                if !(may_differ && resolver.is_doubtful(&report.full_version, &rest[named])?) {
                    found.push(format!("halted because of the unknown version: {why}"));
                }
            } else {
                let at = resolver.feed_all(rest)?.unwrap_or(0);
                let is_expected = depends_on_timing || why.contains(&format!("entry {at} ("));
                if !is_expected && snapshots == 0 {
                    found.push(format!("halted, and not at entry {at}: {why}"));
                }
            }
        } else {
            let reported = AuthReport::of(&seen.status)?;
            not_carried = reported.not_carried.len();
            found.extend(self.unjustified(&reported));
            let own_hashes = self.history.version == Version::V3_4;
            if depends_on_timing {
                notes.push("depends on timing");
            } else if !resolver.tally.halts.is_empty() {
                notes.push("a snapshot skipped an undecidable entry");
                if snapshots == 0 {
                    found.push(format!("no halt: {:?}", resolver.tally.halts));
                }
            } else if is_history_exact {
                let ours = resolver.expected_standby(&report.log)?;
                let lines = standby_check::differences(&ours, &theirs, &reported, own_hashes);
                found.extend(lines.into_iter().map(|line| format!("resolved: {line}")));
            }
            if usize::try_from(index)? < report.log.len() {
                notes.push("entries after the checkpoint");
            } else if depends_on_timing || !resolver.tally.disagreements.is_empty() {
                notes.push("members may differ");
            } else {
                notes.push("compared with the primary's database");
                for contents in &report.databases {
                    found.extend(standby_check::differences(
                        contents, &theirs, &reported, own_hashes,
                    ));
                }
            }
        }
        Ok(Outcome {
            report,
            found,
            index,
            logins: seen.logins,
            not_carried,
            compared,
            keys: theirs.keys.len(),
            snapshots,
            notes,
        })
    }

    /// Returns the items that are reported as not replicated without a valid reason.
    fn unjustified(&self, reported: &AuthReport) -> Vec<String> {
        let mut found = Vec::new();
        for (user, why) in &reported.not_carried {
            let is_empty = self.history.style.odd_passwords && why.contains("empty");
            let is_hash = self.to == Version::V3_4 && why.contains("3.4");
            if !is_empty && !is_hash {
                found.push(format!("user {user} is not replicated: {why}"));
            }
        }
        if reported.is_ours_taken != self.is_taken {
            found.push(format!("etcd-syncer's user name is taken: {}", reported.is_ours_taken));
        }
        if let Some(why) = &reported.pending {
            found.push(format!("auth is not enabled: {why}"));
        }
        found
    }
}

fn newer(version: Version) -> Version {
    let mut later = Version::ALL.into_iter().filter(|other| *other > version);
    later.next().unwrap_or(version)
}

fn program(primary: &Cluster, standby: &Cluster, directory: &Path) -> Result<SyncerBuilder> {
    Ok(Syncer::builder(primary, standby)?
        .env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD)
        .env("RUST_LOG", "debug,etcd_syncer=trace")
        .args([format!("--standby-user={SYNCER_USER}")])
        .data_dir(&directory.join("data")))
}

/// Randomises the moment or the length of a fault.
async fn pause(rng: &mut Rng, millis_max: u64) {
    tokio::time::sleep(Duration::from_millis(rng.u64(0..millis_max))).await;
}

/// Waits until the entry at `index` is replicated or the stream halts, and returns the status.
pub(crate) async fn wait_replicated(
    syncer: &mut Syncer,
    index: u64,
    has_users: bool,
) -> Result<Value> {
    let what = format!("entry {index} is on the standby");
    let status = syncer.wait_status(&what, CATCH_UP_MAX, |status| {
        let raft = &status["raft"];
        let is_covered = raft["applied"].as_u64() >= Some(index) && status["lag"]["entries"] == 0;
        let is_there = status["phase"] == "streaming"
            && (raft["durable"].as_u64() >= Some(index) || is_covered)
            && (!has_users || status["standby_users"].is_object());
        is_there || status["phase"] == "halted"
    });
    let status = status.await?;
    Ok(status)
}

async fn shown(syncer: &Syncer) -> Result<secret_leaks::CollectedOutput> {
    let mut shown = secret_leaks::CollectedOutput::new();
    for path in ["/status", "/metrics", "/readyz"] {
        let response = syncer.get(path).await?;
        shown.insert(path.to_owned(), response.body.into());
    }
    Ok(shown)
}

/// Tries to restore the root user and enable auth, if root cannot log in.
async fn enable_again(shared: &Shared) -> Result<()> {
    if shared.login(0, "root").await? {
        return Ok(());
    }
    for request in [
        user_add("root", PASSWORDS[0]),
        password("root", PASSWORDS[0], ""),
        give_role("root", "root"),
        enable(),
    ] {
        shared.send(0, &request, None).await?;
    }
    Ok(())
}

/// The end of etcd-syncer's log, without debug and trace lines.
fn tail(syncer: &Syncer) -> String {
    let log = syncer.log().unwrap_or_default();
    let is_shown = |line: &&str| !line.contains(" TRACE ") && !line.contains(" DEBUG ");
    let lines: Vec<&str> = log.lines().filter(is_shown).collect();
    lines[lines.len().saturating_sub(60)..].join("\n")
}
