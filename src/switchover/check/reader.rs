//! A cluster that is read for long: where one member fails, another one goes on. IO.

use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_client::{GetOptions, GetResponse, Txn, TxnOp, TxnOpResponse};

use super::difference::Row;
use crate::client::{Cluster, Failure, Role, Wait};
use crate::config::Client;
use crate::etcd::ids::{LeaseId, Revision};
use crate::etcd::range::KeyRange;
use crate::exit::Fatal;
use crate::pipeline::scope::Scope;
use crate::replica::standby::KeyValue;
use crate::replica::standby::shared::Copies;

/// Bytes wished for in one answer.
const PAGE_BYTES: usize = 1 << 20;
const FIRST_LIMIT: i64 = 64;
const LIMIT_MAX: i64 = 10_000;
/// How long one question is repeated.
const PATIENCE: Duration = Duration::from_secs(30);

/// A cluster, and how much of it is read at a time.
pub(super) struct Reader {
    cluster: Cluster,
    limit: i64,
    pace: Pace,
    /// Read in the place of the keys of a shared scope.
    pub(super) copies: Option<Copies>,
    /// The cluster's revision at the last answer.
    pub(super) latest: Revision,
}

pub(super) enum Unread {
    /// The revision is compacted, or has not come yet: another one may do.
    Revision(String),
    Failed(Fatal),
}

#[derive(Default)]
pub(super) struct Page {
    pub(super) keys: Vec<KeyValue>,
    has_more: bool,
}

impl Page {
    /// Its last key, if the range has more.
    pub(super) fn continues_after(&self) -> Option<&Bytes> {
        let last = self.keys.last().filter(|_| self.has_more);
        last.map(|last| &last.key)
    }
}

impl Reader {
    pub(super) async fn open(
        role: Role,
        client: &Client,
        bytes_per_second_max: Option<u64>,
    ) -> Result<Self, Fatal> {
        Ok(Self {
            // Each attempt asks for less.
            cluster: Box::pin(client.cluster(role, Duration::ZERO).connected()).await?,
            limit: FIRST_LIMIT,
            pace: Pace {
                bytes_per_second_max,
                since: Instant::now(),
                bytes: 0,
            },
            latest: Revision(0),
            copies: None,
        })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Asks for a number of keys, perhaps fewer with each attempt.
    async fn ask<T>(
        &mut self,
        question: impl AsyncFn(&Cluster, i64) -> Result<T, Failure>,
    ) -> Result<T, Unread> {
        let mut wait = Wait::new(PATIENCE);
        loop {
            let asked = question(&self.cluster, self.limit);
            let failure = match Box::pin(asked).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let texts = ["has been compacted", "is a future revision"];
            if texts.iter().any(|text| failure.reason().contains(text)) {
                return Err(Unread::Revision(failure.reason().to_owned()));
            }
            let is_too_large = matches!(failure, Failure::TooLarge(_)) && self.limit > 1;
            let helps = is_too_large || failure.suggests_another_endpoint();
            let what = format!("keys of the {}", self.cluster.role().name);
            if !helps || !wait.again(&what, &failure).await {
                return Err(Unread::Failed(self.cluster.fatal("read", &failure)));
            }
            // The answer may have been too large for the way.
            self.limit = (self.limit / 4).max(1);
            if !is_too_large {
                self.cluster.leave_endpoint();
            }
        }
    }

    /// The first keys of a range as they are now, and the value of another key at the same
    /// revision.
    pub(super) async fn page_with(
        &mut self,
        range: &KeyRange,
        other: &Bytes,
    ) -> Result<(Page, Option<Bytes>), Unread> {
        let (wanted, range) = (range, &self.stored(range));
        let answer = self.ask(async |cluster, limit| {
            let options = GetOptions::new().with_range(range.request_end());
            let txn = Txn::new().and_then([
                TxnOp::get(other.as_ref(), None),
                TxnOp::get(range.start().as_ref(), Some(options.with_limit(limit))),
            ]);
            cluster.txn(&txn).await
        });
        let answers = answer.await?.op_responses().into_iter();
        let mut answers = answers.filter_map(|answer| match answer {
            TxnOpResponse::Get(answer) => Some(answer),
            TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
        });
        let other = answers.next().and_then(|mut answer| {
            let found = answer.take_kvs().into_iter().next();
            found.map(|found| found.into_key_value().1.into())
        });
        let page = answers
            .next()
            .map_or_else(Page::default, |answer| self.page(wanted, answer));
        self.pace.took(bytes_of(&page)).await;
        Ok((page, other))
    }

    /// The first keys of a range, with their values, as they were at a revision.
    pub(super) async fn page_at(
        &mut self,
        range: &KeyRange,
        revision: i64,
    ) -> Result<Page, Unread> {
        let (wanted, range) = (range, &self.stored(range));
        let answer = self.ask(async |cluster, limit| {
            let options = GetOptions::new()
                .with_range(range.request_end())
                .with_revision(revision)
                .with_limit(limit);
            cluster.get(range.start(), options).await
        });
        let answer = answer.await?;
        let page = self.page(wanted, answer);
        self.pace.took(bytes_of(&page)).await;
        Ok(page)
    }

    /// The primary's keys for `seen`, a range of the standby, as they were at a revision and under
    /// their names there; without values if those are not wanted.
    pub(super) async fn rows(
        &mut self,
        scope: &Scope,
        seen: &KeyRange,
        revision: Revision,
        has_values: bool,
    ) -> Result<Vec<Row>, Unread> {
        let mut rows = Vec::new();
        let mut rest = scope.range_to_primary(seen);
        while let Some(range) = rest {
            let answer = self.ask(async |cluster, limit| {
                let mut options = GetOptions::new()
                    .with_range(range.request_end())
                    .with_revision(revision.0)
                    .with_limit(limit);
                if !has_values {
                    options = options.with_keys_only();
                }
                cluster.get(range.start(), options).await
            });
            let mut answer = answer.await?;
            if let Some(header) = answer.header() {
                self.latest = Revision(header.revision());
            }
            let has_more = answer.more();
            let (mut last, mut bytes) = (None, 0);
            for kv in answer.take_kvs() {
                let (created, modified) = (kv.create_revision(), kv.mod_revision());
                let (version, lease) = (kv.version(), LeaseId(kv.lease()));
                let (key, value) = kv.into_key_value();
                bytes += key.len() + value.len();
                let key = Bytes::from(key);
                rows.extend(scope.to_standby(&key).map(|name| Row {
                    name,
                    value: value.into(),
                    created: Revision(created),
                    modified: Revision(modified),
                    version,
                    lease: has_values.then_some(lease),
                }));
                last = Some(key);
            }
            self.pace.took(bytes).await;
            rest = last
                .filter(|_| has_more)
                .and_then(|last| range.after(&last));
        }
        Ok(rows)
    }

    /// Reads pages of the wished size from now on, after one with these keys.
    pub(super) fn fit(&mut self, page: &Page) {
        let each = bytes_of(page) / page.keys.len().max(1) + 1;
        let fitting = i64::try_from(PAGE_BYTES / each).unwrap_or(LIMIT_MAX);
        self.limit = fitting.clamp(1, (self.limit * 2).min(LIMIT_MAX));
    }

    /// Reads as many keys at a time as another one, and one more.
    pub(super) fn fit_as(&mut self, other: &Self) {
        self.limit = other.limit + 1;
    }

    fn stored(&self, range: &KeyRange) -> KeyRange {
        self.copies
            .as_ref()
            .map_or_else(|| range.clone(), |copies| copies.range(range))
    }

    fn page(&self, range: &KeyRange, mut answer: GetResponse) -> Page {
        let has_more = answer.more();
        let keys = answer.take_kvs().into_iter().map(KeyValue::from);
        let keys = keys.map(|kv| match &self.copies {
            Some(copies) => KeyValue {
                key: copies.original(range, kv.key),
                ..kv
            },
            None => kv,
        });
        Page {
            keys: keys.collect(),
            has_more,
        }
    }
}

pub(super) fn bytes_of(page: &Page) -> usize {
    let keys = page.keys.iter();
    keys.map(|there| there.key.len() + there.value.len()).sum()
}

/// Keeps the load below a limit.
struct Pace {
    bytes_per_second_max: Option<u64>,
    since: Instant,
    bytes: u64,
}

impl Pace {
    async fn took(&mut self, bytes: usize) {
        let Some(most) = self.bytes_per_second_max else {
            return;
        };
        self.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
        let due = Duration::from_secs_f64(self.bytes as f64 / most.max(1) as f64);
        tokio::time::sleep(due.saturating_sub(self.since.elapsed())).await;
    }
}
