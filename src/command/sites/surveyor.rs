//! Reads both sites, and compares the readings. Adds no entry to either log, except for a login.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::topology::Topology;
use etcd_syncer_config::{ClusterConfig, DEFAULT_STREAM};
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_replica::standby::claim_lease_id;
use etcd_syncer_roles::{Contents, End, Roles, Site, SiteState, Survey, Unreadable};
use futures_util::future::{self, BoxFuture, FutureExt as _};
use tokio::time::timeout;

use super::record_history::choice_in_history;
use super::site_reader::{READ_WITHIN, SiteReader, misnamed, unreachable};

pub struct Surveyor {
    source: Option<SiteReader>,
    target: SiteReader,
    /// The name of the sites' stream is not configured.
    discovers_stream: bool,
}

impl Surveyor {
    pub fn new(source: Option<&ClusterConfig>, target: &ClusterConfig, stream: &str) -> Self {
        Self {
            source: source.map(|source| SiteReader::new(source, Role::PRIMARY, stream)),
            target: SiteReader::new(target, Role::STANDBY, stream),
            discovers_stream: false,
        }
    }

    /// With this, `discover` finds the name of the sites' stream in their records.
    pub fn of_any_stream(source: Option<&ClusterConfig>, target: &ClusterConfig) -> Self {
        Self { discovers_stream: true, ..Self::new(source, target, DEFAULT_STREAM) }
    }

    /// Like `read`, but first looks for the name of the stream if that is not configured.
    pub async fn discover(&mut self) -> Survey {
        let mut survey = self.read().await;
        let is_named = |end| survey.state(end).is_some_and(|state| state.is_named);
        if !self.discovers_stream || End::BOTH.into_iter().any(is_named) {
            return survey;
        }
        let Some(stream) = self.find_stream(&mut survey).await else {
            return survey;
        };
        for reader in self.source.iter_mut().chain([&mut self.target]) {
            reader.stream.clone_from(&stream);
        }
        self.read().await
    }

    /// Without its records, a standby would look like a primary. So a site counts as unreadable if
    /// the search for them fails.
    async fn find_stream(&self, survey: &mut Survey) -> Option<String> {
        let sites =
            [(self.source.as_ref(), &mut survey.source), (Some(&self.target), &mut survey.target)];
        for (reader, site) in sites {
            let Some(reader) = reader.filter(|_| site.reading.is_ok()) else {
                continue;
            };
            match timeout(READ_WITHIN, reader.stream_between_sites().boxed()).await {
                Ok(Ok(Some(stream))) => return Some(stream),
                Ok(Ok(None)) => {}
                Ok(Err(failure)) => site.reading = Err(unreachable(failure.detail().cause())),
                Err(_) => site.reading = Err(unreachable("no response to a read of its streams")),
            }
        }
        None
    }

    pub fn read(&self) -> BoxFuture<'_, Survey> {
        Box::pin(async {
            let first = self.read_once(true).await;
            let (Ok(source), Ok(target)) = (&first.source.reading, &first.target.reading) else {
                return first;
            };
            // A write or a move may have passed between the readings of the two sites.
            let is_ahead = source.is_ahead_of(target) || target.is_ahead_of(source);
            if !is_ahead && first.roles() != Roles::Undecided && !first.has_split_brain() {
                return first;
            }
            let mut second = self.read_once(true).await;
            if let (Ok(later_source), Ok(later_target)) =
                (&mut second.source.reading, &mut second.target.reading)
            {
                later_source.has_diverged |= source.is_ahead_of(later_target);
                later_target.has_diverged |= target.is_ahead_of(later_source);
            }
            if !self.discovers_stream {
                self.check_stream_name(&mut second).boxed().await;
            }
            second
        })
    }

    /// Under a wrong stream name, a healthy pair seems to have no records. Choosing a primary would
    /// then freeze the other site, so both sites count as misnamed.
    async fn check_stream_name(&self, survey: &mut Survey) {
        let (Some(source_reader), &Ok(source), &Ok(target)) =
            (&self.source, &survey.source.reading, &survey.target.reading)
        else {
            return;
        };
        let lacks_records = source.contents == Contents::Data && target.contents == Contents::Data;
        if !survey.topology.is_pair() || !lacks_records || survey.roles() != Roles::Undecided {
            return;
        }
        let search = future::try_join(
            self.target.other_stream_from(source.cluster).boxed(),
            source_reader.other_stream_from(target.cluster).boxed(),
        );
        match timeout(READ_WITHIN, search).await {
            Ok(Ok((Some(stream), _) | (_, Some(stream)))) => {
                let error = misnamed(format!(
                    "the sites' stream is called {}, so check --stream",
                    stream.in_quotes()
                ));
                survey.source.reading = Err(error.clone());
                survey.target.reading = Err(error);
            }
            // A failed search must not keep the operator from choosing a primary.
            result => tracing::debug!(?result, "found no other stream between the sites"),
        }
    }

    /// Reads only the target, for a failover that has already waited for the source in vain.
    pub fn read_target(&self) -> BoxFuture<'_, Survey> {
        self.read_once(false)
    }

    /// The member of the site at `end` that responded last.
    pub(super) fn client(&self, end: End) -> Option<&Cluster> {
        match end {
            End::Source => self.source.as_ref()?.client(),
            End::Target => self.target.client(),
        }
    }

    fn read_once(&self, with_source: bool) -> BoxFuture<'_, Survey> {
        Box::pin(async move {
            let reading_source = async {
                match self.source.as_ref().filter(|_| with_source) {
                    Some(source) => source.read().await,
                    None => Err(unreachable("no member with a quorum responds")),
                }
            };
            let (source, target) = future::join(reading_source, self.target.read()).await;
            let [source_id, target_id] =
                [&source, &target].map(|site| Some(site.as_ref().ok()?.state.cluster));
            let mut source = source.and_then(|reading| reading.checked(target_id));
            let target = target.and_then(|reading| reading.checked(source_id));
            let topology =
                if self.target.site.is_some() { Topology::Pair } else { Topology::OneWay };
            if !topology.is_pair()
                && let (Ok(found), Ok(target)) = (&source, &target)
            {
                source = of_this_pair(*found, target.cluster);
            }
            let name = self.source.as_ref().map_or("the old primary", |source| &source.name);
            let mut survey = Survey {
                source: Site { name: name.to_owned(), reading: source },
                target: Site { name: self.target.name.clone(), reading: target },
                topology,
                stream: self.target.stream.clone(),
            };
            for end in End::BOTH {
                self.check_claim(&mut survey, end).boxed().await;
            }
            self.check_deleted_choice(&mut survey).boxed().await;
            survey
        })
    }

    /// An empty site is the standby if it has the lease that stands for its first checkpoint.
    async fn check_claim(&self, survey: &mut Survey, end: End) {
        let (Some(&state), Some(other), Some(member)) =
            (survey.state(end), survey.state(end.other()), self.client(end))
        else {
            return;
        };
        if state.contents != Contents::Empty {
            return;
        }
        let lease = [claim_lease_id(&self.target.stream, other.cluster)];
        let claimed =
            SiteState { contents: Contents::Checkpoint, partner: Some(other.cluster), ..state };
        let reading = match timeout(READ_WITHIN, member.describe_leases(&lease)).await {
            Ok(Ok(found)) if found.iter().any(Option::is_some) => Ok(claimed),
            Ok(Ok(_)) => Ok(state),
            Ok(Err(failure)) => Err(unreachable(failure.detail().cause())),
            Err(_) => Err(unreachable("no response to a read of its leases")),
        };
        set_reading(survey, end, reading);
    }

    /// Searches the history of a site without records for its last choice, and updates `survey`.
    /// A primary whose keys were all deleted looks like one that was never chosen, so an outdated
    /// claim from a backup of the other site would get it frozen.
    async fn check_deleted_choice(&self, survey: &mut Survey) {
        let Some(end) = survey.replaced_without_records() else {
            return;
        };
        let (Some(&state), Some(member)) = (survey.state(end), self.client(end)) else {
            return;
        };
        let search = choice_in_history(member, &self.target.stream, state.revision);
        let reading = match timeout(READ_WITHIN, search).await {
            Ok(Ok(time)) => Ok(SiteState { chosen_at: survey.later_choice(end, time), ..state }),
            Ok(Err(failure)) => Err(unreachable(failure.detail().cause())),
            Err(_) => Err(unreachable("no response to a read of its history")),
        };
        set_reading(survey, end, reading);
    }
}

fn set_reading(survey: &mut Survey, end: End, reading: Result<SiteState, Unreadable>) {
    match end {
        End::Source => survey.source.reading = reading,
        End::Target => survey.target.reading = reading,
    }
}

/// Without names, the source's address may move with the clients, and the source may have a stream
/// of the same name from a third cluster.
fn of_this_pair(source: SiteState, target: ClusterId) -> Result<SiteState, Unreadable> {
    match source.partner {
        _ if source.cluster == target => Err(unreachable("its address leads to the other cluster")),
        Some(partner) if partner != target && partner != ClusterId::default() => {
            Ok(source.without_records())
        }
        Some(_) | None => Ok(source),
    }
}
