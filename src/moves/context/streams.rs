//! Selects the streams that `promote` and `switch` act on, and runs a step for each of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, Message, message};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_command::stream::standby_login::StandbyConnection;
use etcd_syncer_command::stream::wait_for_stream::with_direction_hint;
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::StoredOptions;
use etcd_syncer_status::{StoredState, StoredStream, stored_streams};
use futures_util::future::{join_all, try_join_all};
use itertools::Itertools as _;

use super::clusters::Clusters;
use super::group::Group;
use super::options::Sharing;
use super::shared_cluster_id;

/// The identifier of the refusal to fail over from a primary that accepts writes.
pub(crate) const PRIMARY_WRITABLE: &str = "primary-accepts-writes";

/// More names than this are counted instead of listed.
const NAMES_MAX: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The stream of `--stream`.
    One,
    /// Every stream from etcd.
    All,
    /// Every stream from the cluster at `--primary-endpoints`.
    AllOfPrimary,
}

#[derive(Debug)]
pub struct Streams {
    /// Never empty.
    pub selected: Vec<Clusters>,
    /// The streams that are not selected and still replicate into the standby.
    pub others: Vec<String>,
    wanted: Wanted,
    /// The cluster ID of each stream's primary.
    primaries: BTreeMap<String, String>,
}

impl Streams {
    pub(crate) async fn select(base: &Clusters, wanted: Wanted) -> Result<Self, Fatal> {
        let StandbyConnection { standby, cluster, .. } =
            base.connect_standby().await.map_err(|failure| connection_error(base, failure))?;
        let stored = match stored_streams(standby.cluster()).await {
            // The list is only for a warning, which must not block a failover.
            Err(failure) if wanted == Wanted::One => {
                tracing::warn!(%failure, "cannot list the standby's other streams");
                Vec::new()
            }
            stored => stored?,
        };
        let mut selected = match wanted {
            Wanted::One => vec![base.clone()],
            Wanted::All | Wanted::AllOfPrimary => group(base, &stored, wanted).await?,
        };
        if selected.is_empty() {
            return Err(with_direction_hint(
                fatal![
                    Cause::Failed,
                    "cluster {cluster} has no stream from etcd",
                    hint = "pass the standby's client URLs with --standby-endpoints"
                ],
                &base.standby,
            ));
        }
        let primaries = BTreeMap::from_iter(stored.iter().filter_map(|stream| {
            let primary = &stream.checkpoint.as_ref()?.primary_cluster_id;
            Some((stream.name.clone(), primary.clone()))
        }));
        let others: Vec<_> = stored
            .into_iter()
            .filter(|stream| stream.state != StoredState::Promoted)
            .filter(|stream| selected.iter().all(|own| own.stream != stream.name))
            .map(|stream| stream.name)
            .collect();
        let options = selected
            .iter()
            .map(|clusters| StoredOptions::read(standby.cluster(), &clusters.stream));
        let options = try_join_all(options).await?;
        let sharing = Sharing {
            has_other_streams: !others.is_empty(),
            keeps_history: options
                .iter()
                .any(|options| options.compaction == CompactionPolicy::None),
        };
        for clusters in &mut selected {
            clusters.sharing = sharing;
        }
        Ok(Self { selected, others, wanted, primaries })
    }

    /// The index in `selected` of the stream that stands for all: one that replicates the cluster
    /// at `--primary-endpoints`, or else the first.
    pub(crate) fn representative(&self) -> usize {
        self.selected.iter().position(|clusters| clusters.primary.is_some()).unwrap_or_default()
    }

    fn is_all_streams(&self) -> bool {
        self.selected.iter().any(|clusters| clusters.group.is_all_streams())
    }

    /// Runs a check for all streams at once, and fails with the first stream's error.
    pub async fn check<'a, T>(
        &'a self,
        check: impl AsyncFn(&'a Clusters) -> Result<T, Fatal>,
    ) -> Result<Vec<T>, Fatal> {
        let checks = self.selected.iter().map(|clusters| check(clusters));
        let results = join_all(checks).await;
        let has_any_passed = results.iter().any(Result::is_ok);
        if let Some(error) = self.refuse_healthy_primaries(&results) {
            return Err(error);
        }
        let mut passed = Vec::new();
        for (clusters, result) in self.selected.iter().zip(results) {
            match result {
                Ok(value) => passed.push(value),
                Err(error) if has_any_passed && self.wanted == Wanted::AllOfPrimary => {
                    let error = shared_cluster_id::explain(clusters, error).await;
                    return Err(with_stream_name(clusters, error));
                }
                Err(error) => return Err(with_stream_name(clusters, error)),
            }
        }
        Ok(passed)
    }

    /// The error for a failover of all streams, if some of their primaries accept writes, and all
    /// streams of another primary have passed their checks.
    fn refuse_healthy_primaries<T>(&self, results: &[Result<T, Fatal>]) -> Option<Fatal> {
        let primary_of = |stream: &str| self.primaries.get(stream);
        let names = self.selected.iter().map(|clusters| clusters.stream.as_str());
        let failed = Vec::from_iter(
            names
                .clone()
                .zip(results)
                .filter_map(|(name, result)| Some((name, result.as_ref().err()?))),
        );
        let healthy = Vec::from_iter(failed.iter().filter_map(|(name, error)| {
            (error.message.id() == Some(PRIMARY_WRITABLE)).then_some(*name)
        }));
        let lost = Vec::from_iter(names.filter(|name| {
            let mut failed = failed.iter();
            failed.all(|(other, _)| primary_of(other) != primary_of(name))
        }));
        if healthy.is_empty() || lost.is_empty() {
            return None;
        }
        Some(fatal![
            Cause::Failed,
            format!(
                "the primary of {} accepts writes, so clients would write to both clusters (split \
                 brain): {}",
                pluralize(healthy.len(), "stream"),
                list_of_streams(&healthy)
            ),
            hint = format!(
                "fail over only the other streams, each with --stream instead of --all-streams: {}",
                list_of_streams(&lost)
            )
        ].with_id(PRIMARY_WRITABLE))
    }

    /// Fails if a stream was moved from the standby to the primary, and does not replicate back. A
    /// switchover of all streams would leave its keys behind on the frozen primary.
    pub(crate) async fn require_none_left_behind(&self, standby: ClusterId) -> Result<(), Fatal> {
        let Some(first) = self.selected.first().filter(|_| self.is_all_streams()) else {
            return Ok(());
        };
        let primary = first.connect_primary().await?;
        let mut left = stored_streams(&primary)
            .await
            .map_err(|failure| primary.fatal("read the streams of", &failure))?;
        left.retain(|stream| {
            let source =
                stream.checkpoint.as_ref().map(|checkpoint| &checkpoint.primary_cluster_id);
            stream.state == StoredState::Promoted
                && source == Some(&standby.to_string())
                && !first.group.names().contains(&stream.name)
        });
        if left.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = left.iter().map(|stream| &stream.name).collect();
        Err(fatal![
            Cause::Failed,
            format!(
                "the standby would open without the later writes of {}, which moved to the primary \
                 and do not replicate back: {}",
                pluralize(names.len(), "stream"),
                list_of_streams(&names)
            ),
            hint = "start a stream in this direction for each (see multiple-streams.md)"
        ])
    }

    /// The warning about the streams that still write to the standby, if there are any.
    pub fn warning(&self) -> Option<Message> {
        let alternative =
            if self.is_all_streams() { "" } else { ", or move all streams with --all-streams" };
        (!self.others.is_empty()).then(|| {
            message![
                format!(
                    "the standby has {} that will keep writing keys: {}",
                    pluralize(self.others.len(), "other stream"),
                    list_of_streams(&self.others)
                ),
                hint = "keep clients away from those keys{alternative}"
            ]
        })
    }
}

pub fn list_of_streams(names: &[impl AsRef<str>]) -> String {
    let mut shown = names.iter().take(NAMES_MAX).map(|name| name.as_ref().escaped());
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// After an earlier move, the cluster that the options call the standby may be the lost primary.
fn connection_error(base: &Clusters, failure: Failure) -> Fatal {
    if !failure.is_retryable() {
        return failure.into();
    }
    let other_site = base.primary.as_ref().and_then(|primary| primary.site());
    let (Some(site), Some(other_site)) = (base.standby.site(), other_site) else {
        return with_direction_hint(failure.into(), &base.standby);
    };
    let failover = Command::syncer("promote").option("to", other_site);
    fatal![
        Cause::CannotTell,
        "{site}, the site that is to get the clients, does not respond: ",
        failure.detail(),
        hint = message!["if {site} is the lost primary, fail over to {other_site} with ", failover]
    ]
}

/// Names the stream in an error, and in the commands for one stream that the error suggests.
pub(crate) fn with_stream_name(clusters: &Clusters, error: Fatal) -> Fatal {
    if !clusters.group.is_all_streams() {
        return error;
    }
    let stream = clusters.stream.in_quotes();
    let connections = clusters.connections();
    let message = error.message.map_commands(|command| {
        if command.is_promotion() { command } else { connections.connect(command) }
    });
    fatal![error.cause, "stream {stream}: ", message]
}

/// The options for each stream of `--all-streams`.
async fn group(
    base: &Clusters,
    stored: &[StoredStream],
    wanted: Wanted,
) -> Result<Vec<Clusters>, Fatal> {
    let primary_of =
        |stream: &StoredStream| Some(stream.checkpoint.as_ref()?.primary_cluster_id.clone());
    let is_foreign = |stream: &StoredStream| {
        let checkpoint = stream.checkpoint.as_ref();
        checkpoint.is_some_and(|checkpoint| checkpoint.foreign_primary.is_some())
    };
    let mut streams: Vec<_> = stored.iter().filter(|stream| !is_foreign(stream)).collect();
    let primaries: Vec<_> =
        streams.iter().filter_map(|stream| primary_of(stream)).unique().collect();
    let mut given = None;
    if primaries.len() > 1 {
        let status = PrimaryStatus::query(base.primary.as_ref()).await;
        let mut ids = status.statuses().map(|status| status.cluster.to_string());
        given = ids.find(|id| primaries.contains(id));
    }
    let is_of_another = |stream: &StoredStream| given.is_some() && primary_of(stream) != given;
    if wanted == Wanted::AllOfPrimary {
        streams.retain(|stream| !is_of_another(stream));
    } else if primaries.len() > 1 && !base.recovery.data_dirs.is_empty() {
        return Err(fatal![
            Cause::Usage,
            "--data-dir cannot be combined with --all-streams, because the streams have different \
             primaries",
            hint = "run `etcd-syncer replay` for the streams of that primary first"
        ]);
    }
    let is_promoted = |stream: &&&StoredStream| stream.state == StoredState::Promoted;
    let promoted = streams.iter().filter(is_promoted).map(|stream| stream.name.clone());
    let names = streams.iter().map(|stream| stream.name.clone());
    let group = Group::of(names.collect(), promoted.collect());
    let members = streams.into_iter().map(|stream| Clusters {
        stream: stream.name.clone(),
        group: Arc::clone(&group),
        primary: base.primary.clone().filter(|_| !is_of_another(stream)),
        ..base.clone()
    });
    Ok(members.collect())
}

#[cfg(test)]
impl Streams {
    pub(crate) fn example(selected: Vec<Clusters>, others: Vec<String>) -> Self {
        Self { selected, others, wanted: Wanted::One, primaries: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use etcd_syncer_config::StandbyArgs;

    use super::*;

    fn green_stream() -> Clusters {
        let words = ["switch", "--standby-endpoints=http://s:2379"];
        let matches = StandbyArgs::augment_args(clap::Command::new("")).get_matches_from(words);
        let standby = StandbyArgs::from_arg_matches(&matches).unwrap();
        Clusters::of_standby(standby.check().unwrap(), "green".to_owned())
    }

    #[test]
    fn a_missing_stream_or_a_lost_standby_suggests_the_other_direction() {
        let clusters = green_stream();
        let suggests = |error: Fatal| error.message.hints().any(|hint| hint.contains("swap"));
        let silent = Failure::Unknown("no response".into());
        let denied = Failure::Refused("permission denied".into());
        assert!(suggests(clusters.no_stream_error(ClusterId(1))));
        assert!(suggests(connection_error(&clusters, silent)));
        assert!(!suggests(connection_error(&clusters, denied)));
    }

    #[test]
    fn a_hint_for_one_of_all_streams_names_that_stream() {
        let given = green_stream();
        let blue = Clusters {
            stream: "blue".to_owned(),
            group: Group::of(vec!["blue".to_owned(), "green".to_owned()], Vec::new()),
            ..given.clone()
        };
        let hints = message![Command::syncer("resync"), Command::syncer("switch --abort")];
        let mut connections = given.connections();
        connections.is_for_all_streams = true;
        let error =
            with_stream_name(&blue, Fatal::new(Cause::Failed, hints)).completed(&connections);
        let commands: Vec<_> = error.message.commands().map(ToString::to_string).collect();
        assert!(commands[0].ends_with("--stream=blue"), "{commands:?}");
        assert!(commands[1].ends_with("--all-streams"), "{commands:?}");
    }
}
