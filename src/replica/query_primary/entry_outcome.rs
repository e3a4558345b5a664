//! Puts a question about the outcome of an entry to every member of the primary.

use std::sync::Arc;

use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::resolve::{
    DigestKey, Fact, KeyMeta, PredictedWrite, Presence, PrimaryState, Question, Reading, Subject,
    WriteReport,
};
use etcd_syncer_model::pipeline::{Response, members_differ};
use etcd_syncer_net::client::{
    Cluster, Failure, FromMember, MemberClients, MemberSurvey, Responder, over,
};
use itertools::Itertools as _;

use crate::keys::key_meta::key_meta;

pub(super) struct MemberQuery<'a> {
    pub(super) members: &'a MemberClients,
    pub(super) members_min: usize,
    pub(super) primary: ClusterId,
    /// The state before the entry.
    pub(super) state: &'a PrimaryState,
}

/// What a member must have in common with the replicated state.
#[derive(Clone, Copy)]
struct Origin {
    cluster: ClusterId,
    revision: Revision,
}

/// The reads that show whether a revision contains a write.
struct WriteCheck {
    revision: Revision,
    digest_key: DigestKey,
    ranges: Vec<ExpectedRange>,
}

struct ExpectedRange {
    range: BoundedRange,
    /// `None` if the range must be empty.
    key: Option<KeyMeta>,
}

impl MemberQuery<'_> {
    /// The outer error means that too few members respond, and the inner one that they differ.
    pub(super) async fn ask(
        &self,
        question: &Question,
    ) -> Result<Result<Response, Message>, Failure> {
        let origin = Origin { cluster: self.primary, revision: self.state.position().revision };
        let index = self.state.position().index.next();
        tracing::info!(%index, "querying the primary for the outcome of an entry");
        match question {
            Question::Write(write) => {
                let check = Arc::new(self.check_of(write));
                let survey = self.members.survey(move |member| {
                    let check = Arc::clone(&check);
                    Box::pin(async move { find_write(member, origin, &check).await })
                });
                let survey = self.require_enough(survey.await)?;
                Ok(common_presence(&survey).map(|presence| {
                    let write = (**write).clone();
                    Response::Write(Box::new(WriteReport { write, presence }))
                }))
            }
            Question::Current(subjects) => {
                let survey = self.members.survey(move |member| {
                    let subjects = subjects.clone();
                    Box::pin(async move { read_current(member, origin, &subjects).await })
                });
                let survey = self.require_enough(survey.await)?;
                Ok(Ok(Response::Current(survey.values().cloned().collect())))
            }
        }
    }

    fn require_enough<T>(&self, survey: MemberSurvey<T>) -> Result<MemberSurvey<T>, Failure> {
        let responding = survey.responses.len();
        if responding >= self.members_min {
            return Ok(survey);
        }
        if !survey.errors.is_empty() {
            return Err(Failure::Unknown(survey.describe_errors()));
        }
        let voters = self.state.settings().voters;
        Err(Failure::Refused(message![
            "the endpoints lead to only {responding} of {voters} members, which may differ",
            hint = "list every member in --primary-endpoints"
        ]))
    }

    fn check_of(&self, write: &PredictedWrite) -> WriteCheck {
        let puts = write.change.puts.iter().map(|(key, row)| ExpectedRange {
            range: BoundedRange::single(key),
            key: Some(row.meta),
        });
        let parts = |range| {
            let keys = self.state.keys_in(range).map(|(key, _)| key);
            Landmarks::of(keys).split(range)
        };
        let deleted = write.change.deletes.iter().flat_map(parts);
        let deletes = deleted.map(|range| ExpectedRange { range, key: None });
        WriteCheck {
            revision: write.revision,
            digest_key: self.state.digest_key().clone(),
            ranges: puts.chain(deletes).collect(),
        }
    }
}

fn common_presence(survey: &MemberSurvey<Presence>) -> Result<Presence, Message> {
    let members_with = |is_meant: fn(&Presence) -> bool| {
        let responses = survey.responses.iter();
        let members = responses.filter(|(_, response)| is_meant(&response.value));
        members.map(|(member, _)| member).join(", ")
    };
    let with = members_with(|presence| matches!(presence, Presence::Present { .. }));
    let without = members_with(|presence| *presence == Presence::Absent);
    if !with.is_empty() && !without.is_empty() {
        return Err(members_differ(&format!(
            "its members have diverged: a write is on {with}, but not on {without}"
        )));
    }
    // If any member has compacted the revision, the others may not be a majority.
    Ok(survey.values().copied().min().unwrap_or(Presence::Compacted))
}

/// Waits until the member has applied every entry that etcd-syncer has received.
async fn catch_up(member: &Cluster, origin: Origin) -> Result<Responder, Failure> {
    let responder = member.catch_up(b"-").await?;
    if responder.cluster != origin.cluster || responder.revision < origin.revision.0 {
        return Err(Failure::Refused("the member has a different history".into()));
    }
    Ok(responder)
}

async fn commit_index(cluster: &Cluster, member: MemberId) -> Result<RaftIndex, Failure> {
    Ok(cluster.status_of(member).await?.committed)
}

async fn find_write(
    cluster: &Cluster,
    origin: Origin,
    check: &WriteCheck,
) -> Result<FromMember<Presence>, Failure> {
    let Responder { member, revision, .. } = catch_up(cluster, origin).await?;
    let respond = |value| Ok(FromMember { member, value });
    if revision < check.revision.0 {
        return respond(Presence::Absent);
    }
    for ExpectedRange { range, key } in &check.ranges {
        let options = over(range, GetOptions::new()).with_revision(check.revision.0).with_limit(1);
        let response = match cluster.get_large(range.start(), options).await {
            Err(failure) if failure.is_compacted() => return respond(Presence::Compacted),
            response => response?,
        };
        let found = response.kvs().first().map(|found| key_meta(found, &check.digest_key));
        if found != *key {
            return respond(Presence::Absent);
        }
    }
    let committed = commit_index(cluster, member).await?;
    respond(Presence::Present { committed })
}

async fn read_current(
    cluster: &Cluster,
    origin: Origin,
    subjects: &[Subject],
) -> Result<FromMember<Reading>, Failure> {
    // Every later linearizable read includes the entries that are committed now.
    let first = cluster.try_status().await?.committed;
    let responder = catch_up(cluster, origin).await?;
    let mut facts = vec![Fact::Revision(Revision(responder.revision))];
    for subject in subjects {
        facts.extend(read_fact(cluster, responder, subject).await?);
    }
    let last = commit_index(cluster, catch_up(cluster, origin).await?.member).await?;
    Ok(FromMember { member: responder.member, value: Reading { first, last, facts } })
}

/// `None` if the primary's version does not report the subject.
async fn read_fact(
    cluster: &Cluster,
    caught_up: Responder,
    subject: &Subject,
) -> Result<Option<Fact>, Failure> {
    Ok(Some(match subject.clone() {
        Subject::Lease(id) => {
            let exists = cluster.leases_of(caught_up.member).await?.contains(&id);
            Fact::Lease { id, exists }
        }
        Subject::Compaction(revision) => {
            let is_reached = caught_up.revision >= revision.0
                && match cluster.read_at(b"-", revision.0 - 1).await {
                    Err(failure) if failure.is_compacted() => true,
                    read => read.map(|_| false)?,
                };
            Fact::Compaction { revision, is_reached }
        }
        Subject::AuthStatus => match cluster.auth_status().await? {
            Some((is_enabled, revision)) => Fact::AuthStatus { is_enabled, revision },
            None => return Ok(None),
        },
        Subject::User(name) => {
            let mut found = cluster.roles_of(std::slice::from_ref(&name)).await?;
            let roles = found.pop().flatten();
            Fact::User { name, roles }
        }
        Subject::Role(name) => {
            let mut found = cluster.permissions_of(std::slice::from_ref(&name)).await?;
            let permissions = found.pop().flatten();
            Fact::Role { name, permissions }
        }
    }))
}
