//! Finds the clients that still use a frozen cluster, from the metrics of its members: they count
//! the requests that they reject, and their open watches.
//!
//! Only requests that would store something count. A load balancer probes with a revoke, `/health`
//! reads, and etcd revokes an expired lease without a request.
//!
//! # Source
//! etcd 3.4 to 3.7, `server/etcdserver/api/v3rpc/grpc.go` and `storage/mvcc/metrics.go`.

use std::collections::BTreeMap;

use etcd_syncer_base::text::Message;
use etcd_syncer_net::client::MemberClients;
use etcd_syncer_replica::standby::member_metrics;
use futures_util::future::join_all;

const REQUESTS: &str = "grpc_server_handled_total";
const WATCHES: &str = "etcd_debugging_mvcc_watcher_total";
const MEMBER: &str = "etcd_server_id";

const WRITES: [&str; 7] = [
    "Put",
    "Txn",
    "DeleteRange",
    "LeaseGrant",
    "Lock",
    "Campaign",
    "Proclaim",
];
/// The codes of "corrupt cluster" and "database space exceeded". The services for locks and
/// elections report both as `Unknown`.
const REJECTIONS: [&str; 3] = ["DataLoss", "ResourceExhausted", "Unknown"];

/// One reading of a cluster's members.
#[derive(Clone, Debug, Default)]
pub struct ClientActivity {
    /// By member ID, because a load balancer may lead to another member at each reading.
    members: BTreeMap<String, MemberActivity>,
    /// Why an endpoint's metrics are missing.
    pub errors: Vec<UnreadMetrics>,
}

#[derive(Clone, Debug)]
pub struct UnreadMetrics {
    pub endpoint: String,
    pub why: Message,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MemberActivity {
    /// Since the member started.
    rejected_writes: u64,
    open_watches: u64,
}

impl ClientActivity {
    pub async fn read(members: &MemberClients) -> Self {
        let responses = join_all(members.each().map(member_metrics)).await;
        let mut activity = Self::default();
        for (member, response) in members.each().zip(responses) {
            if let Err(why) = response.and_then(|metrics| activity.add(&metrics)) {
                let endpoint = member.endpoint().to_owned();
                activity.errors.push(UnreadMetrics { endpoint, why });
            }
        }
        activity
    }

    fn add(&mut self, metrics: &str) -> Result<(), Message> {
        let mut id = None;
        let mut member = MemberActivity::default();
        for sample in metrics.lines().filter_map(Sample::parse) {
            match sample.name {
                MEMBER => id = sample.label("server_id"),
                WATCHES => member.open_watches = sample.value,
                REQUESTS if sample.is_rejected_write() => member.rejected_writes += sample.value,
                _ => {}
            }
        }
        let id = id.ok_or_else(|| Message::plain("the response is not from a member of etcd"))?;
        self.members.insert(id.to_owned(), member);
        Ok(())
    }

    /// The writes that were rejected since an `earlier` reading. `None` if no member is in both.
    #[must_use]
    pub fn rejected_since(&self, earlier: &Self) -> Option<u64> {
        let counts = self.members.iter().filter_map(|(id, now)| {
            let before = earlier.members.get(id)?.rejected_writes;
            // A restart resets the counter.
            let count = now.rejected_writes.checked_sub(before);
            Some(count.unwrap_or(now.rejected_writes))
        });
        counts.reduce(|sum, count| sum + count)
    }

    /// `None` if no member was read.
    #[must_use]
    pub fn open_watches(&self) -> Option<u64> {
        let counts = self.members.values().map(|member| member.open_watches);
        counts.reduce(|sum, count| sum + count)
    }
}

/// A line of Prometheus' text format whose labels contain no comma or space.
struct Sample<'a> {
    name: &'a str,
    labels: &'a str,
    value: u64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (series, value) = line.split_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        // Large counts have an exponent.
        let value = format!("{:.0}", value.parse::<f64>().ok()?).parse().ok()?;
        Some(Self {
            name,
            labels: labels.trim_end_matches('}'),
            value,
        })
    }

    fn label(&self, name: &str) -> Option<&'a str> {
        let mut labels = self.labels.split(',');
        let value = labels.find_map(|label| label.strip_prefix(name)?.strip_prefix('='))?;
        Some(value.trim_matches('"'))
    }

    fn is_rejected_write(&self) -> bool {
        let has = |name, values: &[&str]| self.label(name).is_some_and(|it| values.contains(&it));
        has("grpc_method", &WRITES) && has("grpc_code", &REJECTIONS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reading of one member, which has handled `count` requests of one kind.
    fn reading(id: &str, method: &str, code: &str, count: &str) -> ClientActivity {
        let metrics = format!(
            "# HELP {REQUESTS} Total number of RPCs.\n\
             {REQUESTS}{{grpc_code=\"{code}\",grpc_method=\"{method}\"}} {count}\n\
             {WATCHES} 2\n{MEMBER}{{server_id=\"{id}\"}} 1\n"
        );
        let mut activity = ClientActivity::default();
        activity.add(&metrics).unwrap();
        activity
    }

    #[test]
    fn only_rejected_writes_of_the_same_member_count() {
        let earlier = reading("a", "Put", "DataLoss", "5");
        for (id, method, code, count, rejected) in [
            ("a", "Put", "DataLoss", "5", Some(0)),
            ("a", "Txn", "ResourceExhausted", "8", Some(3)),
            ("a", "LeaseGrant", "DataLoss", "1e+06", Some(999_995)),
            // The member has restarted.
            ("a", "Put", "DataLoss", "2", Some(2)),
            ("a", "LeaseRevoke", "DataLoss", "9", Some(0)),
            ("a", "Txn", "OK", "9", Some(0)),
            ("b", "Put", "DataLoss", "9", None),
        ] {
            let later = reading(id, method, code, count);
            assert_eq!(later.rejected_since(&earlier), rejected, "{later:?}");
            assert_eq!(later.open_watches(), Some(2));
        }
    }

    #[test]
    fn the_metrics_of_a_proxy_are_no_evidence() {
        let mut activity = ClientActivity::default();
        assert!(activity.add("go_goroutines 7\n").is_err());
        assert_eq!(activity.open_watches(), None);
    }
}
