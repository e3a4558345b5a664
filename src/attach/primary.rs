//! The checks of `attach` on the primary: members, versions and clocks through its peer URLs;
//! login, alarms and log retention through its client URLs.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use etcd_client::AlarmType;
use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, message};
use etcd_syncer_command::old_primary::freeze_alarms::half_frozen_by;
use etcd_syncer_config::{ClusterConfig, Config, RaftSettings};
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_net::peer::member_flags::Flags;
use etcd_syncer_net::peer::member_lookup::Lookup;
use etcd_syncer_net::peer::member_queries;
use etcd_syncer_source::raft::find_own_learner;
use futures_util::future::join_all;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use itertools::Itertools as _;
use tokio::time::Instant;

use super::check_rules;
use super::checklist::{Check, Checklist, joined};

/// The timeout for a member's response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The tolerated clock difference. etcd warns at the same threshold.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
/// The minimum time over which the write rate is measured.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(2);

const ONE_VOTER: &str = "the primary has one member. A second member cannot start unless its \
                         --initial-cluster lists the learner, and until it starts, the primary \
                         has no quorum";
const ONE_VOTER_REMEDY: &str = "before you add a member to the primary, detach the learner";

/// The primary, as its members report it at their peer URLs.
#[derive(Debug)]
pub(super) struct PrimaryMembers {
    pub(super) cluster: ClusterId,
    pub(super) members: Vec<Member>,
    /// The id of the learner that already has this instance's advertised URL.
    pub(super) learner_id: Option<MemberId>,
    /// The voters that responded.
    pub(super) voters: Vec<Voter>,
}

#[derive(Clone, Debug)]
pub(super) struct Voter {
    pub(super) member: Member,
    /// The peer URL at which the voter responded.
    pub(super) url: String,
    pub(super) version: Version,
    clock_skew: Option<Duration>,
    /// The voter's command-line flags, as far as it exposes them.
    pub(super) flags: Flags,
}

impl PrimaryMembers {
    /// Queries the members. Fails if they are unreachable or belong to different clusters.
    pub(super) async fn query(
        config: &Config,
        peers: &RaftSettings,
        report: &mut Checklist<'_>,
    ) -> Result<Self, Check> {
        let lookup =
            find_own_learner(peers).await.map_err(|error| Check::error("primary", error, None))?;
        let (cluster, members, learner_id) = match lookup {
            Lookup::Found(found) => {
                (found.identity.cluster, found.members, Some(found.identity.us))
            }
            Lookup::NotListed { cluster, members } => (cluster, members, None),
        };
        let listed = members.iter().filter(|member| !member.is_learner);
        // A configured URL does not tell which member responds at it, unless there is only one.
        let has_one_voter = listed.clone().count() == 1;
        let configured = if has_one_voter { peers.urls.known() } else { Vec::new() };
        let queries = listed.map(|member| query_voter(config, peers, member, &configured));
        let (voters, unreachable): (_, Vec<_>) =
            join_all(queries).await.into_iter().partition_result();
        let primary = Self { cluster, members, learner_id, voters };
        primary.check_members(&unreachable, report);
        if has_one_voter {
            report.warning("quorum", ONE_VOTER, Some(ONE_VOTER_REMEDY.into()));
        }
        primary.check_versions(report);
        primary.check_clocks(report);
        Ok(primary)
    }

    /// The lowest etcd version that a voter runs.
    pub(super) fn lowest_version(&self) -> Option<Version> {
        self.voters.iter().map(|voter| voter.version).min()
    }

    fn check_members(&self, unreachable: &[Message], report: &mut Checklist<'_>) {
        let cluster = self.cluster;
        let count = self.voters.len();
        if unreachable.is_empty() {
            let voters = pluralize(count, "voter");
            return report
                .ok("members", format!("reached {voters} of cluster {cluster}; none is missing"));
        }
        let found = message![
            "some members of cluster {cluster} do not respond at the peer URLs that they \
             advertise: ",
            joined(unreachable)
        ];
        let remedy = "restore these members first: changing the membership of a degraded cluster \
                      is unsafe. If they are running, make their advertised peer URLs reachable \
                      from this host";
        let needs_all = self.lowest_version().is_none_or(check_rules::needs_all_voters);
        let is_strict = |voter: &Voter| voter.flags.value("strict-reconfig-check") != Some("false");
        let refuses_learner = self.learner_id.is_none()
            && self.voters.iter().any(is_strict)
            && count < check_rules::voters_needed_to_add(count + unreachable.len());
        if needs_all || refuses_learner || count <= unreachable.len() {
            report.error("members", found, Some(remedy.into()));
        } else {
            report.warning("members", found, Some(remedy.into()));
        }
    }

    fn check_versions(&self, report: &mut Checklist<'_>) {
        let versions: BTreeSet<Version> = self.voters.iter().map(|voter| voter.version).collect();
        let names = format!("etcd {}", versions.iter().join(", "));
        let unknown = versions.iter().find_map(|version| Rules::of(*version).err());
        if let Some(unknown) = unknown {
            report.error("release", unknown, None);
        } else if versions.len() > 1 {
            let remedy = "finish the upgrade first: replication halts at an entry that these \
                          versions apply differently";
            report.warning("release", names, Some(remedy.into()));
        } else if versions.iter().any(|version| version.is_beyond_known()) {
            let remedy = "check for an update of etcd-syncer: this etcd version is newer than \
                          those it knows, and replication halts at an entry that the version may \
                          apply differently";
            report.warning("release", names, Some(remedy.into()));
        } else {
            report.ok("release", names);
        }
    }

    fn check_clocks(&self, report: &mut Checklist<'_>) {
        let worst = self.voters.iter().max_by_key(|voter| voter.clock_skew);
        let Some((worst, skew)) = worst.and_then(|voter| Some((voter, voter.clock_skew?))) else {
            return;
        };
        if skew <= CLOCK_SKEW_MAX {
            return report.ok("clocks", "synchronized with the members' clocks");
        }
        let found = format!(
            "the clocks of {} and this host differ by {}",
            worst.member.name.escaped(),
            HumanDuration(skew)
        );
        let remedy =
            "synchronize the clocks: certificate validation and reported ages depend on them";
        report.warning("clocks", found, Some(remedy.into()));
    }

    /// The lowest value of a flag among the voters.
    pub(super) fn lowest_flag(&self, flag: &str, default: u64) -> u64 {
        let values = self.voters.iter().map(|voter| voter.flags.number(flag));
        values.map(|value| value.unwrap_or(default)).min().unwrap_or(default)
    }

    /// The last index that a member has acknowledged, if the leader reports it.
    pub(super) fn acknowledged_by(&self, member: MemberId) -> Option<RaftIndex> {
        self.voters.iter().filter_map(|voter| voter.flags.acknowledged_by(member)).max()
    }

    /// The largest request that any voter accepts.
    pub(super) fn request_bytes_max(&self) -> u64 {
        let values = self.voters.iter().filter_map(|voter| voter.flags.number("max-request-bytes"));
        values.max().unwrap_or(check_rules::REQUEST_BYTES)
    }
}

/// Tries the peer URLs that the member advertises, and then the `configured` ones.
async fn query_voter(
    config: &Config,
    peers: &RaftSettings,
    member: &Member,
    configured: &[String],
) -> Result<Voter, Message> {
    let tls = peers.tls.as_ref();
    let mut why = Message::plain("no peer URL");
    for url in member.peer_urls.iter().chain(configured).unique() {
        let began = Instant::now();
        let clock = member_queries::fetch_clock(tls, url, RESPONSE_TIMEOUT).await;
        // The member read its clock at about the midpoint of the request.
        let local_time = SystemTime::now() - began.elapsed() / 2;
        match member_queries::fetch_version(tls, url, RESPONSE_TIMEOUT).await {
            Ok(versions) => {
                let client = config.primary.as_ref();
                let client = client.and_then(|client| client.session.tls());
                let flags = match member.client_urls.first() {
                    Some(url) => {
                        Flags::fetch(client, url, RESPONSE_TIMEOUT).await.unwrap_or_default()
                    }
                    None => Flags::default(),
                };
                let skew =
                    clock.ok().map(|member_time| match member_time.duration_since(local_time) {
                        Ok(ahead) => ahead,
                        Err(behind) => behind.duration(),
                    });
                return Ok(Voter {
                    member: member.clone(),
                    url: url.clone(),
                    version: versions.server,
                    clock_skew: skew,
                    flags,
                });
            }
            Err(error) => why = error.with_causes(),
        }
    }
    Err(message![member.name.escaped(), " (", why].with_detail(")"))
}

/// A connection to the primary's client API.
pub(super) struct PrimaryConnection {
    pub(super) cluster: Cluster,
    /// The used size of the primary's database.
    pub(super) used_bytes: u64,
    at: Instant,
    index: RaftIndex,
}

impl PrimaryConnection {
    /// Connects as the user that will add the learner, and checks its permissions and the alarms.
    pub(super) async fn connect(
        config: &Config,
        primary: &PrimaryMembers,
        report: &mut Checklist<'_>,
    ) -> Result<Self, Check> {
        let client = client(config, primary, report).map_err(|check| *check)?;
        let members = client.members();
        for (endpoint, cluster) in members.clusters(RESPONSE_TIMEOUT).await {
            if cluster != primary.cluster {
                let found = message![
                    format!(
                        "--primary-endpoints belong to cluster {cluster} ({endpoint}), but \
                         --primary-peer-urls to {}",
                        primary.cluster
                    ),
                    hint = "specify the same cluster in both options"
                ];
                return Err(Check::error("client URLs", found, None));
            }
        }
        let refused = |fatal, remedy| Check::error("client URLs", fatal, remedy);
        let cluster = client.connect(Role::PRIMARY).await;
        let remedy = "check --primary-endpoints and the login";
        let cluster = cluster.map_err(|fatal| refused(fatal, Some(remedy.into())))?;
        if let Err(fatal) = cluster.require_root().await {
            if cluster.session().is_password_rejected() {
                return Err(refused(fatal, None));
            }
            let remedy = "to add a member, grant --primary-user the root role, or set \
                          --primary-cert to the certificate of a user with that role";
            return Err(refused(fatal, Some(remedy.into())));
        }
        let user = cluster.session().user();
        let login = user.map(|user| format!(" as {}", user.escaped()));
        report.ok("client URLs", format!("connected{}", login.unwrap_or_default()));
        let status = cluster.status().await.map_err(|fatal| refused(fatal, None))?;
        let connection = Self {
            cluster,
            used_bytes: status.used_bytes,
            at: Instant::now(),
            index: status.committed,
        };
        connection.check_alarms(report).await;
        Ok(connection)
    }

    async fn check_alarms(&self, report: &mut Checklist<'_>) {
        let alarms = self.cluster.alarms().await;
        let frozen = half_frozen_by(alarms.as_deref().unwrap_or_default());
        match alarms {
            Ok(_) if !frozen.is_empty() => {
                let remedy = message![
                    "finish the switchover with ",
                    Command::syncer("switch"),
                    ", or abort it with ",
                    Command::syncer("switch --abort")
                ];
                let found = "the primary is frozen for a switchover";
                report.error("alarms", found, Some(remedy));
            }
            Ok(alarms) if alarms.is_empty() => report.ok("alarms", "none"),
            Ok(alarms) => {
                let found = alarm_list(&alarms);
                let disarm = Command::etcdctl(Side::Primary, "alarm disarm");
                let remedy = message!["repair the primary first, then run ", disarm];
                report.error("alarms", found, Some(remedy));
            }
            Err(fatal) => report.warning("alarms", fatal.message, None),
        }
    }

    /// Reports how long an instance may be down before it needs a snapshot.
    pub(super) async fn check_log(&self, primary: &PrimaryMembers, report: &mut Checklist<'_>) {
        tokio::time::sleep(RATE_WINDOW_MIN.saturating_sub(self.at.elapsed())).await;
        let Ok(index) = self.cluster.index().await else {
            return report.warning("log", "the primary stopped responding", None);
        };
        let written = self.index.distance_to(index);
        let within = self.at.elapsed();
        let Some(version) = primary.lowest_version() else {
            return;
        };
        let kept = primary
            .voters
            .iter()
            .map(|voter| voter.flags.catch_up_entries())
            .min()
            .unwrap_or_default();
        let window = check_rules::log_retention(version, kept, written, within);
        let kept = HumanCount(kept);
        let Some(lasts) = window.lasts else {
            return report.ok("log", format!("retains {kept} entries; the primary is idle"));
        };
        let found = format!(
            "retains {kept} entries ({} at the current write rate); a longer outage requires a \
             snapshot",
            HumanDuration(lasts)
        );
        match window.remedy {
            Some(remedy) => report.warning("log", found, Some(remedy.into())),
            None => report.ok("log", found),
        }
    }
}

/// The client settings for the primary: from the options, or else from the client URLs that its
/// members advertise.
fn client(
    config: &Config,
    primary: &PrimaryMembers,
    report: &mut Checklist<'_>,
) -> Result<ClusterConfig, Box<Check>> {
    if let Some(client) = &config.primary {
        return Ok(client.clone());
    }
    let urls = primary.voters.iter().flat_map(|voter| &voter.member.client_urls);
    let endpoints: Vec<String> = urls.cloned().collect();
    let option = format!("--primary-endpoints={}", endpoints.join(","));
    if endpoints.is_empty() || endpoints.iter().any(|url| !url.starts_with("http:")) {
        let found = "the primary's client URLs are not known, but are needed to add a member";
        let remedy = format!("set {option}, with --primary-cacert");
        return Err(Check::error("client URLs", found, Some(remedy.into())).into());
    }
    let found =
        "--primary-endpoints is missing, so the standby cannot be verified against the primary";
    let remedy = format!("set {option}, for this command and for `run`");
    report.warning("proof", found, Some(remedy.into()));
    let flags = ConnectionFlags { endpoints: endpoints.clone(), ..ConnectionFlags::default() };
    Ok(ClusterConfig {
        endpoints,
        connection_flags: flags,
        user: "nobody".to_owned(),
        access: StandbyLogin::NoPassword,
        session: AuthSession::new(None),
        timeout: RESPONSE_TIMEOUT,
        peer_port: None,
    })
}

/// A size in bytes, formatted for messages.
pub(super) fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

pub(super) fn alarm_list(alarms: &[(MemberId, AlarmType)]) -> String {
    let named = |&(member, alarm): &(_, AlarmType)| format!("{} of {member}", alarm.as_str_name());
    alarms.iter().map(named).join(", ")
}
