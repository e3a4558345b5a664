//! Simulates 10,000 Dubbo providers that register and leave in ZooKeeper, and a consumer that
//! checks every event in etcd.
//!
//! No name is reused, so a key may be deleted only after its provider has deregistered.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Event, EventType, GetOptions, KeyValue, WatchOptions};
use etcd_syncer_harness::eventually;
use etcd_syncer_harness::zookeeper::{Kind, Nodes, PATIENCE, ZooKeeper, create, delete, provider};
use etcd_syncer_net::zookeeper::Disconnect;
use etcd_syncer_net::zookeeper::codec::Request;
use tokio::time::sleep;

const PROVIDERS: usize = 10_000;
const SERVICES: usize = 100;
/// At this interval one provider registers and one leaves, which makes 500 changes per second.
const PAIR_EVERY: Duration = Duration::from_millis(4);
/// The number of providers that never leave.
const STEADY: usize = 2_000;
const MULTI: i32 = 14;

#[derive(Default)]
struct Record {
    /// Providers whose key has not appeared yet, and when they sent their request.
    registered: HashMap<usize, Instant>,
    left: HashSet<usize>,
    keys: HashSet<usize>,
    delays: Vec<Duration>,
    deletions: usize,
}

pub(super) struct Churn {
    addresses: Vec<String>,
    session: Nodes,
    live: Vec<usize>,
    next: usize,
}

fn registration(number: usize) -> Request {
    create(&provider(number, SERVICES), "host", Kind::Ephemeral)
}

fn number_of(path: &str) -> Option<usize> {
    path.split_once("host-")?.1.split_once('.')?.0.parse().ok()
}

impl Churn {
    pub(super) async fn register(zookeeper: &ZooKeeper) -> Result<Self> {
        let mut session = zookeeper.client().await?;
        session.add_services(SERVICES).await?;
        session.send((0..PROVIDERS).map(registration)).await?;
        Ok(Self {
            addresses: zookeeper.addresses.clone(),
            session,
            live: (0..PROVIDERS).collect(),
            next: PROVIDERS,
        })
    }

    /// Generates churn until `until` completes, then waits until the consumer has seen the final
    /// state. Returns the median delay of a new key.
    pub(super) async fn run(
        &mut self,
        etcd: Client,
        until: impl Future<Output = Result<()>>,
    ) -> Result<Duration> {
        let mut kv = etcd.kv_client().max_decoding_message_size(usize::MAX);
        let listed = kv.get("/dubbo", Some(GetOptions::new().with_prefix())).await?;
        let revision = listed.header().context("no header")?.revision();
        let names = listed.kvs().iter().flat_map(KeyValue::key_str);
        let record = RefCell::new(Record {
            keys: names.filter_map(number_of).collect(),
            ..Record::default()
        });
        let is_over = Cell::new(false);
        let working = async {
            let ending = async { until.await.map(|()| is_over.set(true)) };
            tokio::try_join!(self.work(&record, &is_over), ending)?;
            let live: HashSet<usize> = self.live.iter().copied().collect();
            eventually("the consumer knows the providers", PATIENCE, async || {
                let wrong = record.borrow().keys.symmetric_difference(&live).count();
                ensure!(wrong == 0, "{wrong} differ");
                Ok(())
            })
            .await
        };
        tokio::select! {
            done = working => done?,
            failed = consume(etcd, revision + 1, &record) => failed?,
        }
        let Record { mut delays, deletions, .. } = record.take();
        delays.sort();
        let [median, p99, max] =
            [50, 99, 100].map(|percent| delays[(delays.len() - 1) * percent / 100]);
        println!(
            "{} changes; {deletions} deletions in etcd, none early; delay of {} new keys: median \
             {median:.1?}, p99 {p99:.1?}, max {max:.1?}",
            2 * (self.next - PROVIDERS),
            delays.len()
        );
        Ok(median)
    }

    async fn work(&mut self, record: &RefCell<Record>, is_over: &Cell<bool>) -> Result<()> {
        let mut due = Instant::now();
        while !is_over.get() {
            tokio::time::sleep_until(due.into()).await;
            let mut requests = Vec::new();
            while due <= Instant::now() {
                due += PAIR_EVERY;
                let position = fastrand::usize(STEADY..self.live.len());
                let mut record = record.borrow_mut();
                let leaver = std::mem::replace(&mut self.live[position], self.next);
                requests.extend([registration(self.next), delete(&provider(leaver, SERVICES))]);
                record.registered.insert(self.next, Instant::now());
                record.left.insert(leaver);
                self.next += 1;
            }
            let mut sent = self.session.send(requests).await;
            while sent.as_ref().is_err_and(anyhow::Error::is::<Disconnect>) {
                sent = self.register_again().await;
                due = Instant::now();
            }
            sent?;
        }
        Ok(())
    }

    /// Moves all nodes to a new session, each in one transaction, before the old session expires.
    async fn register_again(&mut self) -> Result<()> {
        self.session = Nodes::connect(&self.addresses).await?;
        self.session.send([Request::sync()]).await?;
        self.live.clear();
        for service in self.session.children("/dubbo").await? {
            let paths = self.session.children(&format!("{service}/providers")).await?;
            self.live.extend(paths.iter().filter_map(|path| number_of(path)));
            let moves =
                paths.iter().flat_map(|path| [delete(path), create(path, "host", Kind::Ephemeral)]);
            self.session.send([Request::multi(MULTI, moves)]).await?;
        }
        self.live.sort_unstable();
        ensure!(self.live.len().abs_diff(PROVIDERS) < 20, "the providers' session has expired");
        Ok(())
    }
}

/// Returns only if it finds a violation. Resumes its watch after an etcd outage.
async fn consume(etcd: Client, mut next: i64, record: &RefCell<Record>) -> Result<()> {
    let mut watches = etcd.watch_client().max_decoding_message_size(usize::MAX);
    loop {
        let options = WatchOptions::new().with_prefix().with_start_revision(next);
        if let Ok(mut watch) = watches.watch("/dubbo", Some(options)).await {
            while let Ok(Some(response)) = watch.message().await {
                ensure!(response.compact_revision() == 0, "the consumer has missed events");
                for event in response.events() {
                    next = record.borrow_mut().add(event)? + 1;
                }
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
}

impl Record {
    /// Returns the revision of the event.
    fn add(&mut self, event: &Event) -> Result<i64> {
        let kv = event.kv().context("an event without a key")?;
        match (event.event_type(), number_of(kv.key_str()?)) {
            (EventType::Put, None) => {}
            (EventType::Put, Some(number)) => {
                self.keys.insert(number);
                self.delays.extend(self.registered.remove(&number).map(|at| at.elapsed()));
            }
            // Dubbo's own clients use other services.
            (EventType::Delete, None) if !kv.key_str()?.contains("com.example.shop") => {}
            (EventType::Delete, number) => {
                let leaver = number.filter(|number| self.left.contains(number));
                self.keys.remove(
                    &leaver.with_context(|| format!("{:?} was deleted early", kv.key_str()))?,
                );
                self.deletions += 1;
            }
        }
        Ok(kv.mod_revision())
    }
}
