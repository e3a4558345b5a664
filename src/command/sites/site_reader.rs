//! Reads the records and the alarms of one site, from the first member that responds.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::{Phase, Promotion, StreamRecord};
use etcd_syncer_model::pipeline::freeze::{self, GuardPolicy};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::promoted_user;
use etcd_syncer_replica::standby::shared::stream_names;
use etcd_syncer_roles::{Contents, Position, SiteState, Unreadable};
use futures_util::future::{self, FutureExt as _};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{sleep, timeout};

use super::record_history::{parse_time, value_at};
use crate::old_primary::freeze_alarms::{is_out_of_space, write_blocking_members};

/// How long the member that responded last is asked alone.
const HEAD_START: Duration = Duration::from_millis(300);
pub(super) const READ_WITHIN: Duration = Duration::from_secs(4);

pub(super) struct SiteReader {
    pub(super) name: String,
    pub(super) site: Option<String>,
    pub(super) stream: String,
    members: Vec<MemberLogins>,
    preferred: AtomicUsize,
    login_hint: Option<Box<Message>>,
}

/// An interrupted move can leave either user, or both, of which only one has its role.
struct MemberLogins {
    own: Cluster,
    promoted: Cluster,
}

pub(super) struct Reading {
    pub(super) state: SiteState,
    /// Set if the records, which then count as absent, were written under another name.
    foreign: Option<ForeignRecords>,
}

struct ForeignRecords {
    name: String,
    partner: Option<ClusterId>,
}

/// A stream's keys at one revision.
struct StoredKeys {
    record: Option<StreamRecord>,
    open: Option<Bytes>,
    other_open: Option<Bytes>,
    guard: Option<Bytes>,
    site: Option<Bytes>,
}

impl Reading {
    /// Records of a replication from the `other` site cannot have come with a backup of that site.
    pub(super) fn checked(self, other: Option<ClusterId>) -> Result<SiteState, Unreadable> {
        match self.foreign {
            Some(foreign) if other.is_some() && foreign.partner == other => Err(misnamed(format!(
                "its records call it {}, so check the sites' names and endpoints in the file",
                foreign.name.in_quotes()
            ))),
            Some(_) | None => Ok(self.state),
        }
    }
}

fn contents_of(record: Option<&StreamRecord>, revision: i64) -> Contents {
    match record {
        None if revision <= 1 => Contents::Empty,
        None => Contents::Data,
        Some(StreamRecord::Following(_)) => Contents::Checkpoint,
        Some(StreamRecord::Promoted(promotion)) if promotion.is_open() => Contents::Promoted,
        Some(StreamRecord::Promoted(_)) => Contents::Promoting,
    }
}

pub(super) fn unreachable(why: &str) -> Unreadable {
    Unreadable { why: why.into(), is_refused: false, is_misnamed: false, login_hint: None }
}

pub(super) fn misnamed(why: String) -> Unreadable {
    Unreadable { why: Message::plain(why), is_refused: false, is_misnamed: true, login_hint: None }
}

/// A site can lack its login after a restore, or if auth was enabled after its promotion.
fn login_hint(config: &ClusterConfig) -> Option<Message> {
    let site = config.site().filter(|_| config.session.has_user())?;
    let user = config.user.as_str();
    let connect = |command: Command| config.connection_flags.connect(command.as_root());
    let creation = if config.session.credentials().is_some() {
        // etcd rejects a wrong password and an unknown user with the same error.
        message![
            "check that this host has the current password for {site}. If {site} lacks \
             etcd-syncer's user, run ",
            connect(Command::etcdctl(Side::Standby, "user add").names([user])),
            " with the site's password"
        ]
    } else {
        message![
            "if {site} lacks etcd-syncer's user, run ",
            connect(Command::etcdctl(Side::Standby, "user add --no-password").names([user]))
        ]
    };
    Some(message![
        creation,
        ", and then ",
        connect(Command::etcdctl(Side::Standby, "user grant-role").names([user, "root"]))
    ])
}

impl SiteReader {
    pub(super) fn new(config: &ClusterConfig, role: Role, stream: &str) -> Self {
        let members = config.endpoints.iter().map(|endpoint| {
            // A separate token: replication must not continue as the user of a promotion.
            let session = config
                .session
                .as_user(&config.user)
                .with_fallback_user(promoted_user(&config.user));
            let client = |session| {
                let member =
                    ClusterConfig { endpoints: vec![endpoint.clone()], session, ..config.clone() };
                member.cluster(role.with_name("cluster"), Duration::ZERO)
            };
            MemberLogins {
                own: client(session),
                promoted: client(config.as_promoted_user().session),
            }
        });
        Self {
            name: config.connection_flags.host().unwrap_or_default(),
            site: config.site().map(str::to_owned),
            stream: stream.to_owned(),
            members: members.collect(),
            preferred: AtomicUsize::new(0),
            login_hint: login_hint(config).map(Box::new),
        }
    }

    /// The member that responded last.
    pub(super) fn client(&self) -> Option<&Cluster> {
        let member = self.members.get(self.preferred.load(Ordering::Relaxed))?;
        Some(&member.own)
    }

    pub(super) async fn read(&self) -> Result<Reading, Unreadable> {
        let attempts = (0..self.members.len()).map(|index| self.try_member(index).boxed());
        let mut attempts = FuturesUnordered::from_iter(attempts);
        let mut unreadable = unreachable("no endpoint is set");
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(state) => return Ok(state),
                Err(next) if !unreadable.is_refused => unreadable = next,
                Err(_) => {}
            }
        }
        Err(unreadable)
    }

    async fn try_member(&self, index: usize) -> Result<Reading, Unreadable> {
        if index != self.preferred.load(Ordering::Relaxed) {
            sleep(HEAD_START).await;
        }
        let MemberLogins { own: member, promoted } = &self.members[index];
        let reading = async {
            let read = match self.read_member(member).boxed().await {
                // A compaction has passed the revision, or a promotion has replaced the user.
                Err(Failure::AlreadyDone(_) | Failure::Refused(_))
                    if !member.session().is_password_rejected() =>
                {
                    self.read_member(member).boxed().await
                }
                read => read,
            };
            match read {
                Err(denial @ Failure::Refused(_)) if member.session().has_token() => {
                    self.read_member(promoted).boxed().await.or(Err(denial))
                }
                read => read,
            }
        };
        let unreadable = match timeout(READ_WITHIN, reading).await {
            Ok(Ok(state)) => {
                self.preferred.store(index, Ordering::Relaxed);
                return Ok(state);
            }
            Ok(Err(failure)) => Unreadable {
                why: failure.detail(),
                login_hint: self
                    .login_hint
                    .clone()
                    .filter(|_| failure.is_login_rejected() || failure.is_access_denied()),
                is_misnamed: false,
                is_refused: matches!(failure, Failure::Refused(_) | Failure::ConnectionRejected(_)),
            },
            Err(_) => unreachable(&format!("no response from {}", member.endpoint())),
        };
        // A restored cluster blocks a request with an old token, and a partition leaves a dead
        // connection.
        for client in [member, promoted] {
            client.session().forget_login();
            client.switch_endpoint();
        }
        Err(unreadable)
    }

    /// The status follows a linearizable read, so it has every alarm that a majority has.
    async fn read_member(&self, member: &Cluster) -> Result<Reading, Failure> {
        let stream = &self.stream;
        let header = member.catch_up(&reserved::open_key(stream)).await?;
        let (keys, status) = future::try_join(
            Self::read_keys(member, stream, header.revision),
            member.status_of(header.member),
        )
        .await?;
        let alarms = status.alarms;
        let blocking = write_blocking_members(&alarms, &status.version);
        let last = keys.record.as_ref().map(StreamRecord::checkpoint);
        // After a resync, the operator has accepted whatever history the primary has.
        let binding = last.filter(|last| !last.resync && !last.is_by_content());
        let replicated =
            binding.filter(|last| last.phase == Phase::Streaming).map(|last| Position {
                revision: last.revision.0,
                index: if last.source.traits().has_raft_index { last.index.0 } else { 0 },
            });
        let state = SiteState {
            index: status.committed.0,
            replicated: replicated.unwrap_or_default(),
            opened_above: match &keys.record {
                Some(StreamRecord::Promoted(promotion)) => {
                    promotion.raised_to.max(promotion.checkpoint.revision.0)
                }
                Some(StreamRecord::Following(_)) | None => 0,
            },
            has_diverged: binding.is_some_and(|last| last.is_marked_diverged()),
            is_rejoining: matches!(
                &keys.record,
                Some(StreamRecord::Following(checkpoint)) if checkpoint.is_rejoining()
            ),
            cluster: header.cluster,
            revision: header.revision,
            frozen_by: blocking.into_iter().find(|member| freeze::is_member(*member)),
            alarm_by: alarms
                .iter()
                .map(|(member, _)| *member)
                .find(|member| freeze::is_member(*member)),
            is_full: alarms.iter().any(is_out_of_space),
            contents: contents_of(keys.record.as_ref(), header.revision),
            partner: last.map(|last| last.primary),
            written_at: last.map_or(0, |last| last.time),
            had_data: last.is_some_and(|last| last.revision.0 > 1 || !last.is_consistent()),
            chosen_at: keys.open.as_ref().and_then(parse_time),
            other_chosen_at: keys.other_open.as_ref().and_then(parse_time),
            guard: keys.guard.map(|policy| GuardPolicy::decode(&policy)),
            is_named: keys.site.is_some(),
        };
        Ok(self.without_foreign_records(state, keys.site))
    }

    /// Another stream under which this site is the standby of `primary`.
    pub(super) async fn other_stream_from(
        &self,
        primary: ClusterId,
    ) -> Result<Option<String>, Failure> {
        let member = &self.members[self.preferred.load(Ordering::Relaxed)].own;
        let mut streams = stream_names(member).await?;
        streams.retain(|stream| *stream != self.stream);
        for stream in streams {
            // Revision 0 is the latest.
            let keys = Self::read_keys(member, &stream, 0).await?;
            if matches!(keys.record, Some(StreamRecord::Following(last)) if last.primary == primary)
            {
                return Ok(Some(stream));
            }
        }
        Ok(None)
    }

    /// The stream that replicates between named sites, if this site has records of one.
    pub(super) async fn stream_between_sites(&self) -> Result<Option<String>, Failure> {
        let member = &self.members[self.preferred.load(Ordering::Relaxed)].own;
        for stream in stream_names(member).await? {
            let keys = Self::read_keys(member, &stream, 0).await?;
            let last = keys.record.as_ref().map(StreamRecord::checkpoint);
            if keys.site.is_some() && last.is_none_or(|last| !last.scope.mode.is_shared()) {
                return Ok(Some(stream));
            }
        }
        Ok(None)
    }

    fn without_foreign_records(&self, state: SiteState, stored_name: Option<Bytes>) -> Reading {
        match (&self.site, stored_name) {
            (Some(own), Some(stored)) if own.as_bytes() != stored => Reading {
                state: state.without_records(),
                foreign: Some(ForeignRecords {
                    name: String::from_utf8_lossy(&stored).into_owned(),
                    partner: state.partner,
                }),
            },
            (None, _) | (_, None) if state.partner == Some(state.cluster) => {
                Reading { state: state.without_records(), foreign: None }
            }
            _ => Reading { state, foreign: None },
        }
    }

    /// Reads the stream's keys one by one, because a full cluster would reject a transaction.
    async fn read_keys(
        member: &Cluster,
        stream: &str,
        revision: i64,
    ) -> Result<StoredKeys, Failure> {
        let read = |key| value_at(member, key, revision);
        let (record, separate, open, other_open, guard, site) = tokio::try_join!(
            read(reserved::checkpoint_key(stream)),
            read(reserved::promotion_key(stream)),
            read(reserved::open_key(stream)),
            read(reserved::other_open_key(stream)),
            read(reserved::guard_key(stream)),
            read(reserved::site_key(stream)),
        )?;
        let separate =
            separate.map(|bytes| Promotion::decode_separate(&bytes, 0).map(StreamRecord::Promoted));
        let record = record
            .map(|bytes| StreamRecord::decode(&bytes))
            .or(separate)
            .transpose()
            .map_err(|why| Failure::Refused(Message::plain(why)))?;
        Ok(StoredKeys { record, open, other_open, guard, site })
    }
}
