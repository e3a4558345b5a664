//! Detects members of the standby that are down or have different data. etcd lets a member without
//! the seed join a restored cluster, and every other check reads only one member.
//!
//! A linearizable read never returns a lower revision than an earlier one, whichever member serves
//! it. That holds during writes, and needs no scan of the keys.

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::{AtEndpoint, MemberClients, MemberSurvey, Responder, member_names};
use futures_util::future::BoxFuture;
use itertools::Itertools as _;

type Reading = AtEndpoint<Responder>;

/// Names the voters that serve no read at any of the endpoints.
pub fn find_missing(members: &MemberClients) -> BoxFuture<'_, Option<Message>> {
    Box::pin(async move {
        let names = member_names(read(members).await.missing());
        (!names.is_empty()).then(|| {
            message![
                "no endpoint of the standby serves reads from {names}. With a member down, the \
                 standby tolerates fewer failures, and etcd may refuse to add the learner for \
                 replication back",
                hint = "repair the member; if it is healthy, add its URL to --standby-endpoints"
            ]
        })
    })
}

/// Describes the difference, if there is one. Other checks report the endpoints that do not respond
/// or that belong to another cluster.
pub fn find_divergence(members: &MemberClients) -> BoxFuture<'_, Option<Message>> {
    Box::pin(async move {
        let first = read(members).await;
        let readings = first.responses.values();
        let highest = readings.max_by_key(|reading| reading.value.revision)?;
        behind(highest, &first).next()?;
        let second = read(members).await;
        let urls = behind(highest, &second).map(describe).join(", ");
        let ahead = describe(highest);
        let revision = highest.value.revision;
        (!urls.is_empty()).then(|| {
            message![
                "THE STANDBY'S MEMBERS HAVE DIFFERENT DATA: {ahead} has revision {revision}, which \
                 is missing at {urls}",
                hint = "seed the standby again, and restore the same file into each member's data \
                        directory; see the runbook rebuild-site.md",
                hint = "if the primary is lost, stop the members that are missing data instead"
            ]
            .or_id("standby-members-differ")
        })
    })
}

fn behind<'a>(
    highest: &Reading,
    survey: &'a MemberSurvey<Responder>,
) -> impl Iterator<Item = &'a Reading> {
    let highest = highest.value;
    survey.responses.values().filter(move |reading| {
        reading.value.cluster == highest.cluster && reading.value.revision < highest.revision
    })
}

fn describe(reading: &Reading) -> String {
    format!("{} (member {})", reading.endpoint, reading.value.member)
}

fn read(members: &MemberClients) -> BoxFuture<'_, MemberSurvey<Responder>> {
    members.survey(|client| Box::pin(async { Ok(client.catch_up(b"-").await?.into()) }))
}
