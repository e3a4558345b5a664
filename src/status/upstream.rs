//! Finds out whether a primary is itself the standby of a third cluster, which makes its stream the
//! second hop of a chain.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, message};
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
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

impl Upstream {
    /// Finds a stream that has keys of `scope` to itself in `primary`. The records of `own_stream`
    /// are ignored: with named sites, they decide the roles instead.
    pub async fn find(
        primary: &Cluster,
        scope: &Scope,
        own_stream: Option<&str>,
    ) -> Result<Option<Self>, Failure> {
        let mut names = stream_names(primary).await?;
        names.retain(|name| Some(name.as_str()) != own_stream);
        let mut found = Vec::new();
        for stream in names {
            let stored = primary.read(&reserved::checkpoint_key(&stream)).await?;
            let checkpoint = match stored.map(|stored| StreamRecord::decode(&stored.value)) {
                Some(Ok(record)) if !record.is_open() => record.checkpoint().clone(),
                Some(Err(why)) => return Err(Failure::Refused(Message::plain(why))),
                Some(Ok(_)) | None => continue,
            };
            let theirs =
                checkpoint.checked_scope().map_err(|error| Failure::Refused(error.message))?;
            let mut written = theirs.standby_ranges().iter();
            let is_replicated = written.any(|keys| !scope.ranges_to_standby(keys).is_empty());
            if theirs.is_shared() || !is_replicated {
                continue;
            }
            let contact = LeaseSignal::LeaderContact.lease(&stream);
            let signals = primary.describe_leases(&[contact]).await?;
            found.push(Self {
                stream,
                primary: checkpoint.primary,
                is_connected: signals.iter().any(Option::is_some),
            });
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
