//! Finds out whether a primary is itself the standby of a third cluster, which makes its stream the
//! second hop of a chain.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, message};
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::{Mode, Scope};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::shared::stream_names;

/// The stream that replicates into the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    pub stream: String,
    /// The cluster that the stream replicates.
    pub primary: ClusterId,
    /// An instance of that stream signals its contact with that cluster.
    pub is_connected: bool,
}

/// A stream that writes keys into a primary, and has not been promoted there.
#[derive(Clone, Debug)]
pub struct FirstHop {
    pub stream: String,
    /// The cluster that the stream replicates.
    pub primary: ClusterId,
    pub mode: Mode,
    /// The stream copies all keys, so the cluster has no clients of its own.
    pub is_whole: bool,
    /// The stream reads keys under the names that the second hop writes.
    reads_copies: bool,
}

impl FirstHop {
    /// Lists the streams that write keys of `scope` into `primary`. The records of `own_stream` are
    /// ignored: with named sites, they decide the roles instead.
    pub async fn list(
        primary: &Cluster,
        scope: &Scope,
        own_stream: Option<&str>,
    ) -> Result<Vec<Self>, Failure> {
        let mut names = stream_names(primary).await?;
        names.retain(|name| Some(name.as_str()) != own_stream);
        let mut found = Vec::new();
        for stream in names {
            if let Some(stored) = primary.read(&reserved::checkpoint_key(&stream)).await? {
                let record = StreamRecord::decode(&stored.value)
                    .map_err(|why| Failure::Refused(Message::plain(why)))?;
                let hop = Self::of(stream, &record, scope);
                found.extend(hop.map_err(|error| Failure::Refused(error.message))?);
            }
        }
        Ok(found)
    }

    fn of(stream: String, record: &StreamRecord, scope: &Scope) -> Result<Option<Self>, Fatal> {
        if record.is_open() {
            return Ok(None);
        }
        let checkpoint = record.checkpoint();
        let theirs = checkpoint.checked_scope()?;
        let mut written = theirs.standby_ranges().iter();
        let is_replicated = written.any(|keys| !scope.ranges_to_standby(keys).is_empty());
        let mode = checkpoint.scope.mode;
        let mut copies = scope.standby_ranges().iter();
        let reads_copies = copies.any(|keys| !theirs.ranges_to_standby(keys).is_empty());
        Ok(is_replicated.then_some(Self {
            stream,
            primary: checkpoint.primary,
            mode,
            is_whole: theirs.is_whole(),
            reads_copies,
        }))
    }

    /// Refuses a second hop into `standby` if this stream would copy its keys back. A key that is
    /// deleted in one cluster could then return from the other.
    pub fn check_no_cycle(&self, standby: ClusterId) -> Result<(), Fatal> {
        if self.primary != standby || !self.reads_copies {
            return Ok(());
        }
        let records = reserved::stream_prefix(&self.stream);
        Err(fatal![
            Cause::Failed,
            format!(
                "stream {} already replicates these keys in the opposite direction",
                self.stream.in_quotes()
            ),
            hint = "give each direction its own prefixes",
            hint = "only if that stream will never run again, delete its records with ",
            Command::etcdctl(Side::Primary, "del --prefix --").arg(records)
        ]
        .with_id("replication-cycle"))
    }

    /// True if the stream has its keys to itself, so that their clients are in another cluster.
    fn makes_a_standby(&self) -> bool {
        !self.mode.is_shared()
    }

    /// True if the stream's keys may have leases, which only its ledger knows until a promotion.
    /// That also holds for a stream that shares its keys with the primary's clients.
    pub fn withholds_leases(&self) -> bool {
        self.mode.traits().foreign_primary.is_none()
    }
}

impl Upstream {
    /// Finds a [`FirstHop`] that makes `primary` a standby. Prefers one that has lost contact.
    pub async fn find(
        primary: &Cluster,
        scope: &Scope,
        own_stream: Option<&str>,
    ) -> Result<Option<Self>, Failure> {
        let hops = FirstHop::list(primary, scope, own_stream).await?;
        let mut found = Vec::new();
        for hop in hops.into_iter().filter(FirstHop::makes_a_standby) {
            let contact = LeaseSignal::LeaderContact.lease(&hop.stream);
            let is_connected = primary.has_lease(contact).await?;
            found.push(Self { stream: hop.stream, primary: hop.primary, is_connected });
        }
        Ok(found.into_iter().min_by_key(|found| found.is_connected))
    }

    pub fn describe(&self) -> Message {
        let stream = self.stream.in_quotes();
        let primary = self.primary;
        message!["the primary is itself the standby of cluster {primary} (stream {stream})"]
    }

    /// The remedy for records that no longer describe a replication.
    pub fn removal_hint(&self) -> Message {
        let records = reserved::stream_prefix(&self.stream);
        message![
            "only if that stream will never run again, delete its records with ",
            Command::etcdctl(Side::Primary, "del --prefix --").arg(records)
        ]
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Promotion, PromotionStep};
    use etcd_syncer_model::pipeline::scope::Prefixes;

    use super::*;

    fn prefixes(include: &'static str, mode: Mode) -> Prefixes {
        Prefixes { include: vec![include.into()], mode, ..Prefixes::default() }
    }

    fn checkpoint(include: &'static str, mode: Mode) -> Checkpoint {
        Checkpoint::initial(ClusterId(1), [0; 32], prefixes(include, mode))
    }

    fn promoted(step: PromotionStep) -> StreamRecord {
        StreamRecord::Promoted(Promotion {
            checkpoint: checkpoint("/app", Mode::Exclusive),
            step,
            ..Promotion::as_is(ClusterId(1), [0; 32], 0)
        })
    }

    #[test]
    fn only_a_stream_that_writes_replicated_keys_is_a_first_hop() {
        let scope = Scope::new(prefixes("/app", Mode::Exclusive)).unwrap();
        let following = |include, mode| StreamRecord::Following(checkpoint(include, mode));
        for (case, record, makes_a_standby, withholds_leases) in [
            ("the same keys", following("/app", Mode::Exclusive), true, true),
            ("some of the keys", following("/app/a", Mode::Exclusive), true, true),
            ("other keys", following("/other", Mode::Exclusive), false, false),
            ("shared keys", following("/app", Mode::Shared), false, true),
            ("ZooKeeper", following("/app", Mode::ZooKeeper), false, false),
            ("being promoted", promoted(PromotionStep::Fenced), true, true),
            ("promoted", promoted(PromotionStep::Open), false, false),
        ] {
            let hop = FirstHop::of("first".to_owned(), &record, &scope).unwrap();
            let hop = hop.as_ref();
            assert_eq!(hop.is_some_and(FirstHop::makes_a_standby), makes_a_standby, "{case}");
            assert_eq!(hop.is_some_and(FirstHop::withholds_leases), withholds_leases, "{case}");
        }
    }
}
