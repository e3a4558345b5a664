//! An accident, fast or slow, in an application that keeps working.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_archive::read::RequestKind;
use etcd_syncer_kubernetes::DeletionMark;
use etcd_syncer_model::pipeline::resolve::Digest;
use fastrand::Rng;
use itertools::Itertools as _;

use super::model::Model;

const SEEDS: u64 = 500;
const LEADER: &str = "/app/leader";

struct Application {
    model: Model,
    random: Rng,
    /// `/` if each kind of key has its own directory.
    separator: char,
    job_seconds_max: u64,
    job_suffix: &'static str,
    /// The time at which each key is to be deleted, and how.
    due: BTreeSet<(u64, String, RequestKind)>,
    /// What the application has last done with each key, as if there had been no accident.
    expected: BTreeMap<String, Option<Digest>>,
    /// A deletion in the middle of a slow accident cannot be told from that accident.
    is_accident: bool,
}

impl Application {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        Self {
            model: Model::default(),
            separator: if random.bool() { '/' } else { '-' },
            job_seconds_max: random.u64(0..8),
            job_suffix: if random.bool() { "/state" } else { "" },
            random,
            due: BTreeSet::new(),
            expected: BTreeMap::new(),
            is_accident: false,
        }
    }

    fn put(&mut self, key: String, lease: i64) {
        let value = self.model.put_with(&key, lease, DeletionMark::Absent);
        self.expected.insert(key, value);
    }

    fn put_data(&mut self, number: u32) {
        let kind = if number.is_multiple_of(2) { "config" } else { "orders" };
        self.put(format!("/app/{kind}{}{number}", self.separator), 0);
    }

    fn work(&mut self, seconds: u64) {
        self.model.user = "app";
        for _ in 0..seconds {
            self.model.wait(1);
            self.write_something();
            while let Some((time, ..)) = self.due.first()
                && *time <= self.model.now.0
            {
                let (_, key, request) = self.due.pop_first().unwrap();
                if self.model.value(&key).is_some() {
                    self.model.delete_all(std::slice::from_ref(&key), request);
                    if self.is_accident && request == RequestKind::Keys {
                        self.expected.remove(&key)
                    } else {
                        self.expected.insert(key, None)
                    };
                }
            }
        }
    }

    fn write_something(&mut self) {
        let id = self.model.next_revision().0;
        let end = self.model.now.0 + 1000 * self.random.u64(0..=self.job_seconds_max);
        match self.random.u8(..10) {
            0 => {
                let number = self.random.u32(..30);
                self.put_data(number);
            }
            1 => {
                let key = format!("/app/members{}{id}", self.separator);
                self.put(key.clone(), id);
                self.due.insert((end, key, RequestKind::LeaseEnd));
            }
            2 if self.model.value(LEADER).is_none() => self.put(LEADER.to_owned(), id),
            _ => {
                let key = format!("/app/jobs{}{id}{}", self.separator, self.job_suffix);
                self.put(key.clone(), 0);
                self.due.insert((end, key, RequestKind::Keys));
            }
        }
    }

    fn suffer_accident(&mut self) {
        let user = if self.random.bool() { "app" } else { "admin" };
        let keys = self
            .model
            .keys
            .keys()
            .map(|key| String::from_utf8_lossy(key).into_owned())
            .collect_vec();
        self.model.user = user;
        let Some(pause) = self.random.choice([None, Some(0), Some(1), Some(4), Some(20)]).unwrap()
        else {
            return self.model.delete_all(&keys, RequestKind::RangeDeletion);
        };
        self.is_accident = true;
        for (place, key) in keys.iter().enumerate() {
            self.work(if place == 0 { 0 } else { pause });
            self.model.user = user;
            self.model.delete(key);
        }
        self.is_accident = false;
    }
}

#[test]
fn the_suggested_ranges_revert_the_accident_and_nothing_else() {
    let mut failures = Vec::new();
    for seed in 0..SEEDS {
        let mut application = Application::new(seed);
        (0..30).for_each(|number| application.put_data(number));
        application.work(300);
        application.suffer_accident();
        let unnoticed = application.random.u64(0..60);
        application.work(unnoticed);

        application.model.undo_suggested();
        let mut keys = application.expected.iter();
        let wrong = keys.find(|(key, value)| application.model.value(key) != **value);
        failures.extend(wrong.map(|(key, value)| format!("seed {seed}: {key} is not {value:?}")));
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
