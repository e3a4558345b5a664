//! Detects members of the standby that have different data. etcd lets a member without the seed
//! join a restored cluster, and every other check reads only one member.
//!
//! A linearizable read never returns a lower revision than an earlier one, whichever member serves
//! it. That holds during writes, and needs no scan of the keys.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::{Cluster, MemberClients};
use futures_util::future::{BoxFuture, join_all};
use itertools::Itertools as _;

struct Reading<'a> {
    member: &'a Cluster,
    cluster: ClusterId,
    revision: i64,
}

/// Describes the difference, if there is one. Other checks report the endpoints that do not respond
/// or that belong to another cluster.
pub fn find_divergence(members: &MemberClients) -> BoxFuture<'_, Option<Message>> {
    Box::pin(async move {
        if members.each().count() < 2 {
            return None;
        }
        let first = read(members.each().collect()).await;
        let highest = first.iter().max_by_key(|reading| reading.revision)?;
        let second = read(behind(highest, &first)).await;
        let urls = behind(highest, &second)
            .into_iter()
            .map(Cluster::endpoint)
            .join(", ");
        let ahead = highest.member.endpoint();
        let revision = highest.revision;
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

fn behind<'a>(highest: &Reading<'_>, readings: &[Reading<'a>]) -> Vec<&'a Cluster> {
    readings
        .iter()
        .filter(|reading| reading.cluster == highest.cluster && reading.revision < highest.revision)
        .map(|reading| reading.member)
        .collect()
}

async fn read(members: Vec<&Cluster>) -> Vec<Reading<'_>> {
    let reads: Vec<_> = members.iter().map(|member| member.read_header()).collect();
    let headers = join_all(reads).await;
    let readings = members
        .into_iter()
        .zip(headers)
        .filter_map(|(member, header)| {
            let header = header.inspect_err(|_| member.switch_endpoint()).ok()?;
            Some(Reading {
                member,
                cluster: header.cluster,
                revision: header.revision,
            })
        });
    readings.collect()
}
