//! Finds the clients of a frozen cluster or a standby, from the metrics of its members: they count
//! the requests that they reject, their open watches, and their streams.
//!
//! Only requests that would store something count. A load balancer probes with a revoke, `/health`
//! reads, and etcd revokes an expired lease without a request.
//!
//! # Source
//! etcd 3.4 to 3.7, `server/etcdserver/api/v3rpc/grpc.go` and `storage/mvcc/metrics.go`.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_net::client::{
    AtEndpoint, Failure, FromMember, MemberClients, MemberSurvey, member_names,
};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::member_metrics;

/// The metrics of five members take about 15 s over an idle line of 512 kbit/s.
const DOWNLOAD_MAX: Duration = Duration::from_secs(30);

const REQUESTS: &str = "grpc_server_handled_total";
const STARTED: &str = "grpc_server_started_total";
const START_TIME: &str = "process_start_time_seconds";
const WATCHES: &str = "etcd_debugging_mvcc_watcher_total";
const MEMBER: &str = "etcd_server_id";
const PEERS: &str = "etcd_network_active_peers";

const WRITES: [&str; 7] =
    ["Put", "Txn", "DeleteRange", "LeaseGrant", "Lock", "Campaign", "Proclaim"];
/// The codes of "corrupt cluster" and "database space exceeded". The services for locks and
/// elections report both as `Unknown`.
const REJECTIONS: [&str; 3] = ["DataLoss", "ResourceExhausted", "Unknown"];

/// One reading of a cluster's members.
#[derive(Clone, Debug, Default)]
pub struct ClientActivity(MemberSurvey<MemberActivity>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MemberActivity {
    /// Since the member started.
    rejected_writes: u64,
    open_watches: u64,
    /// Each client that renews leases has one.
    renewal_streams: u64,
    /// The watch streams that were ever opened since the member started, at `started_at`.
    watch_streams: u64,
    started_at: u64,
    connected_peers: BTreeSet<MemberId>,
}

impl MemberActivity {
    fn parse(metrics: &str) -> Result<FromMember<Self>, Failure> {
        let mut id = None;
        let mut value = Self::default();
        let mut ended_renewals = 0;
        for sample in metrics.lines().filter_map(Sample::parse) {
            match sample.name {
                MEMBER => id = sample.member("server_id"),
                WATCHES => value.open_watches = sample.value,
                PEERS if sample.value > 0 => value.connected_peers.extend(sample.member("Remote")),
                REQUESTS if sample.is_rejected_write() => value.rejected_writes += sample.value,
                REQUESTS if sample.is_of("LeaseKeepAlive") => ended_renewals += sample.value,
                STARTED if sample.is_of("LeaseKeepAlive") => value.renewal_streams += sample.value,
                STARTED if sample.is_of("Watch") => value.watch_streams += sample.value,
                START_TIME => value.started_at = sample.value,
                _ => {}
            }
        }
        value.renewal_streams = value.renewal_streams.saturating_sub(ended_renewals);
        let foreign = || Failure::Refused("the response is not from a member of etcd".into());
        let member = id.ok_or_else(foreign)?;
        Ok(FromMember { member, value })
    }
}

impl ClientActivity {
    pub async fn read(members: &MemberClients) -> Self {
        let survey = members.survey(|client| {
            Box::pin(async {
                let metrics =
                    member_metrics(client, DOWNLOAD_MAX).await.map_err(Failure::Refused)?;
                MemberActivity::parse(&metrics)
            })
        });
        Self(survey.await)
    }

    /// Why this reading and an `earlier` one cannot rule out writers. A voter that is not connected
    /// to the majority needs no reading, because no client can write through it.
    pub fn blind_spot(&self, earlier: &Self) -> Option<String> {
        let Self(now) = self;
        let Self(before) = earlier;
        let errors = [now, before].into_iter().find(|it| !it.errors.is_empty());
        let reason = errors.map_or_else(
            || "no endpoint leads there".to_owned(),
            |survey| survey.describe_errors().cause().to_owned(),
        );
        if now.responses.is_empty() {
            return Some(format!("no member's /metrics can be read ({reason})"));
        }
        let Some(voters) = &now.voters else {
            return Some("its endpoints do not list its members, as with grpc-proxy".to_owned());
        };
        let is_read = |id| now.responses.contains_key(id) && before.responses.contains_key(id);
        let mut unread = Vec::from_iter(voters.iter().filter(|voter| !is_read(&voter.id)));
        if 2 * unread.len() < voters.len() {
            unread.retain(|voter| {
                let mut members = now.values().chain(before.values());
                members.any(|member| member.connected_peers.contains(&voter.id))
            });
        }
        let names = member_names(unread);
        (!names.is_empty()).then(|| format!("the /metrics of {names} cannot be read ({reason})"))
    }

    /// The writes that were rejected since an `earlier` reading. `None` if no member is in both.
    pub fn rejected_since(&self, earlier: &Self) -> Option<u64> {
        let counts = self.0.responses.iter().filter_map(|(id, now)| {
            let now = &now.value;
            let before = earlier.0.responses.get(id)?.value.rejected_writes;
            // A restart resets the counter.
            let count = now.rejected_writes.checked_sub(before);
            Some(count.unwrap_or(now.rejected_writes))
        });
        counts.reduce(|sum, count| sum + count)
    }

    /// `None` if no member was read.
    pub fn open_watches(&self) -> Option<u64> {
        let counts = self.0.values().map(|member| member.open_watches);
        counts.reduce(|sum, count| sum + count)
    }

    /// Like [`Self::open_watches`], but also `None` through grpc-proxy, which has its own watches.
    pub fn clients_watches(&self) -> Option<u64> {
        self.open_watches().filter(|_| !self.0.is_through_proxy)
    }

    pub fn renewal_streams(&self) -> u64 {
        self.0.values().map(|member| member.renewal_streams).sum()
    }

    /// True if any member has rejected a write since it started.
    pub fn has_rejected_writes(&self) -> bool {
        self.0.values().any(|member| member.rejected_writes > 0)
    }

    /// One signal for each member that has watches. It changes with every new watch stream there.
    pub fn reader_signals(&self) -> Vec<LeaseSignal> {
        let watched = self.0.responses.iter().filter(|(_, member)| member.value.open_watches > 0);
        let signals = watched.map(|(id, AtEndpoint { value, .. })| LeaseSignal::Readers {
            member: *id,
            started_at: value.started_at,
            streams: value.watch_streams,
        });
        signals.collect()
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
        Some(Self { name, labels: labels.trim_end_matches('}'), value })
    }

    fn label(&self, name: &str) -> Option<&'a str> {
        let mut labels = self.labels.split(',');
        let value = labels.find_map(|label| label.strip_prefix(name)?.strip_prefix('='))?;
        Some(value.trim_matches('"'))
    }

    fn member(&self, label: &str) -> Option<MemberId> {
        MemberId::parse_hex(self.label(label)?)
    }

    fn is_of(&self, method: &str) -> bool {
        let is_of_etcd =
            self.label("grpc_service").is_some_and(|it| it.starts_with("etcdserverpb"));
        is_of_etcd && self.label("grpc_method") == Some(method)
    }

    fn is_rejected_write(&self) -> bool {
        let has = |name, values: &[&str]| self.label(name).is_some_and(|it| values.contains(&it));
        has("grpc_method", &WRITES) && has("grpc_code", &REJECTIONS)
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::member::Member;

    use super::*;

    fn add(activity: &mut ClientActivity, metrics: &str) {
        let FromMember { member, value } = MemberActivity::parse(metrics).unwrap();
        let endpoint = String::new();
        let response = AtEndpoint { endpoint, value };
        activity.0.responses.insert(member, response);
    }

    /// A reading of one member, which has handled `count` requests of one kind.
    fn reading(id: &str, method: &str, code: &str, count: &str) -> ClientActivity {
        let metrics = format!(
            "# HELP {REQUESTS} Total number of RPCs.\n\
             {REQUESTS}{{grpc_code=\"{code}\",grpc_method=\"{method}\"}} {count}\n\
             {WATCHES} 2\n{MEMBER}{{server_id=\"{id}\"}} 1\n"
        );
        let mut activity = ClientActivity::default();
        add(&mut activity, &metrics);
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
        assert!(MemberActivity::parse("go_goroutines 7\n").is_err());
    }

    /// A reading of some of the voters 1 to 3, which are connected to `peer`.
    fn reading_of(members: &str, peer: u8) -> ClientActivity {
        let mut activity = ClientActivity::default();
        let voters = (1..=3).map(|id| Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: false,
        });
        activity.0.voters = Some(voters.collect());
        for id in members.chars() {
            let metrics =
                format!("{MEMBER}{{server_id=\"{id}\"}} 1\n{PEERS}{{Remote=\"{peer}\"}} 1\n");
            add(&mut activity, &metrics);
        }
        activity
    }

    #[test]
    fn every_running_voter_must_be_read_twice() {
        for (earlier, later, peer, is_blind) in [
            ("123", "123", 3, false),
            ("", "", 3, true),
            ("12", "12", 3, true),
            ("12", "123", 3, true),
            ("123", "12", 3, true),
            // The third member is down.
            ("12", "12", 1, false),
            // A minority cannot tell which members are down.
            ("1", "1", 1, true),
        ] {
            let found = reading_of(later, peer).blind_spot(&reading_of(earlier, peer));
            assert_eq!(found.is_some(), is_blind, "{earlier} {later} {peer}");
        }
        let mut behind_proxy = reading_of("123", 3);
        behind_proxy.0.voters = None;
        assert!(behind_proxy.blind_spot(&behind_proxy).is_some());
    }
}
