//! Deterministic simulation of the learner, pipeline and checkpoint between simulated voters and
//! the fake standby, in virtual time. This directory also contains the voters and the invariants.
//!
//! Each seed generates requests, elections, partitions, lost and delayed messages, lost responses
//! from the standby, and crashes of etcd-syncer. The voters never compact their logs; the crash
//! tests cover snapshots. Set `ETCD_SYNCER_TEST_SCHEDULES` to run more seeds.

mod invariants;
mod voters;

use std::time::Duration;

use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::pipeline::{ApplyRules, CommittedEntry, reserved};
use etcd_syncer_replica::{Input, RevisionMode};
use etcd_syncer_source::raft::learner::{RaftNode, ReceiveBuffer};
use fastrand::Rng;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::voters::{Voters, members};
use super::crash::connection::{Counted, EVENTS, FaultyConnection};
use super::crash::instance::{MEMBER, Process, Setup, rules};
use super::requests::{add_role, delete, grant, if_greater, log, put, put_all, revoke};

const SCHEDULES: u64 = 100;
const TICK: Duration = Duration::from_millis(100);
const REQUESTS: usize = 40;
/// After the last request the network is healed, and the standby must catch up within this many
/// ticks.
const CALM_TICKS_MAX: u32 = 1_000;

struct Simulation {
    seed: u64,
    rng: Rng,
    voters: Voters,
    requests: std::vec::IntoIter<CommittedEntry>,
    calm_ticks: u32,
    setup: Setup,
    receive_bytes_max: usize,
}

fn request(rng: &mut Rng, number: usize) -> InternalRaftRequest {
    let key = rng.char('a'..='e').to_string();
    let value = number.to_string();
    match rng.u8(..14) {
        0 => grant(1),
        1 => revoke(1),
        2 => put(&key, &value, 1),
        3 => delete(&key, ""),
        4 => delete("b", "e"),
        5 => put_all(["a", "c", "e"], &value, 0),
        6 => add_role(&value),
        7 => if_greater(&key, "2", ("a", &value), ("b", &value)),
        8 => put(reserved::PREFIX, "out of scope", 0),
        _ => put(&key, &value, 0),
    }
}

impl Simulation {
    fn draw(seed: u64) -> (Self, FaultyConnection) {
        // Also seed etcd-syncer's own randomness, such as retry jitter.
        fastrand::seed(seed);
        let mut rng = Rng::with_seed(seed);
        let faults = (0..rng.u8(..6)).map(|_| (rng.usize(..30), rng.choice(EVENTS).unwrap()));
        let mut connection =
            FaultyConnection::new(FakeStandby::new().recording_states(), Counted::Writes, faults);
        connection.delay = Duration::from_millis([0, 30, 450][rng.usize(..3)]);
        let simulation = Self {
            seed,
            voters: Voters::new(rng.fork()),
            requests: log((0..REQUESTS).map(|number| request(&mut rng, number))).into_iter(),
            calm_ticks: 0,
            setup: Setup {
                sizes: LedgerSizes::default(),
                at_a_time: usize::MAX,
                revisions: if rng.u8(..4) == 0 { RevisionMode::Any } else { RevisionMode::Same },
            },
            receive_bytes_max: [3_000, 1 << 20][rng.usize(..2)],
            rng,
        };
        (simulation, connection)
    }

    fn drive_primary(&mut self) {
        if self.requests.len() == 0 {
            self.voters.heal();
            self.calm_ticks += 1;
            assert!(self.calm_ticks < CALM_TICKS_MAX, "seed {}: the stream is stuck", self.seed);
            return;
        }
        self.voters.disturb();
        for _ in 0..self.rng.u8(..4) {
            self.voters.propose(&mut self.requests);
        }
    }

    /// Runs one instance from the stored checkpoint until the standby has caught up.
    async fn run_process(&mut self, connection: &FaultyConnection) {
        let mut process = Process::begin(connection.clone(), self.setup).await;
        let seed = self.seed;
        let checkpoint = process.checkpoint();
        let cut = LogPosition {
            index: checkpoint.index,
            term: checkpoint.term,
            fingerprint: checkpoint.fingerprint,
            members: MemberIds::from(&members()),
        };
        let node = RaftNode::new(MEMBER, cut, []).unwrap();
        let mut learner = ReceiveBuffer::new(node, self.receive_bytes_max);
        let (deliveries, entries) = mpsc::unbounded_channel();
        let (durable, written) = watch::channel(checkpoint.index);
        let (_rules, apply_rules) = watch::channel(Ok(ApplyRules::Fixed(rules())));
        let input = Input {
            entries,
            durable,
            primary: None,
            apply_rules,
            hurry: None,
            interrupted: CancellationToken::new(),
        };
        let learning = async {
            while self.calm_ticks == 0 || !self.voters.is_settled() {
                sleep(TICK).await;
                self.drive_primary();
                let now = Instant::now();
                learner.handle_durable(now, *written.borrow())?;
                for message in self.voters.tick() {
                    learner.handle_message(now, message)?;
                }
                learner.handle_timeout(now)?;
                while let Some(response) = learner.node.poll_message() {
                    invariants::check_response(&response, connection)?;
                    self.voters.response(&response);
                }
                while let Some(entry) = learner.node.poll_committed() {
                    deliveries.send(vec![entry])?;
                }
            }
            anyhow::Ok(())
        };
        let never = CancellationToken::new();
        tokio::select! {
            biased;
            learned = learning => learned.unwrap_or_else(|error| panic!("seed {seed}: {error}")),
            end = Box::pin(process.replica.follow(input, &never)) => panic!("seed {seed}: {end}"),
        }
    }

    /// Restarts the instance after each crash until it finishes. Returns the number of crashes.
    async fn run(&mut self, standby: &FaultyConnection) -> u64 {
        let mut crashes = 0;
        loop {
            let connection = standby.for_another_instance();
            let running = Box::pin(self.run_process(&connection));
            if connection.crash_token().run_until_cancelled(running).await.is_some() {
                return crashes;
            }
            crashes += 1;
            for _ in 0..self.rng.u8(..8) {
                self.drive_primary();
                self.voters.tick();
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn standby_contains_only_committed_states_and_catches_up() {
    let schedules = std::env::var("ETCD_SYNCER_TEST_SCHEDULES");
    let schedules = schedules.map_or(SCHEDULES, |count| count.parse().unwrap());
    let mut crashes = 0;
    let mut terms = 0;
    let mut exact = 0;
    for seed in 0..schedules {
        let (mut simulation, connection) = Simulation::draw(seed);
        crashes += simulation.run(&connection).await;
        let log = simulation.voters.committed;
        terms += log.last().unwrap().entry.term.0;
        let checked = Box::pin(invariants::check_standby(log, &connection)).await;
        exact += checked.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert!(
        crashes > schedules / 2 && terms > 2 * schedules && exact > 2 * schedules,
        "the schedules are too tame: {crashes} crashes, {terms} terms, {exact} exact revisions"
    );
}
