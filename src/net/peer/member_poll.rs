//! The transport's task that polls the primary for its member list and the voters' versions. IO.
//!
//! The list determines which members are dialled. Lists can differ briefly, because each member
//! responds from its own applied state. So a member is added when any list contains it, and removed
//! when none does. Up to etcd 3.5, a restarted member replays its old lists, so a list without the
//! learner is ignored. If only such lists arrive for a while, the learner counts as removed.
//!
//! The learner's own `/version` mirrors the voter with the lowest version. A lower value would
//! lower the cluster version of a 3.5 cluster (rule H11), and no value would block an upgrade.
//!
//! # Source
//! etcd 3.5 to 3.7 `server/etcdserver/cluster_util.go` decideClusterVersion,
//! `server/etcdserver/version/monitor.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::member::Member;
use futures_util::future::join_all;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::handshake::Identity;
use super::inbound::Inbound;
use super::member_link::MemberLink;
use super::member_queries::{MemberListing, fetch_members, fetch_version};
use super::state::TransportState;
use super::version::Versions;
use super::voter_acks::is_voter;

pub(super) async fn run(shared: Arc<TransportState>) {
    let mut joined = shared.identity.subscribe();
    loop {
        let identity = joined.wait_for(Option::is_some).await.map(|identity| *identity);
        let Ok(Some(identity)) = identity else {
            return;
        };
        joined.mark_unchanged();
        let poll = Poll {
            shared: Arc::clone(&shared),
            identity,
            versions: BTreeMap::new(),
            foreign_cluster: None,
            removal: RemovalDetector::default(),
        };
        tokio::select! {
            never = poll.run() => match never {},
            // Before joining, the learner can be removed and added again under a new id.
            changed = joined.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

struct Poll {
    shared: Arc<TransportState>,
    identity: Identity,
    /// The last `/version` response of each member.
    versions: BTreeMap<MemberId, Versions>,
    /// The last foreign cluster id that was reported, to suppress repeats.
    foreign_cluster: Option<ClusterId>,
    removal: RemovalDetector,
}

/// Detects that the primary no longer lists the learner. Pure; the time is an argument.
#[derive(Debug, Default)]
struct RemovalDetector {
    /// Members that have listed the learner at some point.
    listed_by: BTreeSet<MemberId>,
    /// Since when no responding member has listed the learner.
    omitted_since: Option<Instant>,
}

/// Long enough for a restarted member to replay its log.
const GONE_AFTER: Duration = Duration::from_secs(10);

impl RemovalDetector {
    /// Records one poll.
    ///
    /// Once the learner counts as removed, returns a member that stopped listing it. A primary
    /// restored from a backup gives no other signal: it does not know the id, so it never responds
    /// with 410.
    fn note(
        &mut self,
        now: Instant,
        listed_by: &[MemberId],
        omitted_by: &[MemberId],
    ) -> Option<MemberId> {
        self.listed_by.extend(listed_by);
        let former = omitted_by.iter().find(|member| self.listed_by.contains(member));
        let Some(former) = former.filter(|_| listed_by.is_empty()) else {
            self.omitted_since = None;
            return None;
        };
        let since = *self.omitted_since.get_or_insert(now);
        (now.duration_since(since) >= GONE_AFTER).then_some(*former)
    }
}

impl Poll {
    async fn run(mut self) -> Infallible {
        let mut ticks = interval(self.shared.config.poll_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.shared.refresh.notified() => {}
            }
            self.poll_all().await;
        }
    }

    async fn poll_all(&mut self) {
        let links = self.shared.links();
        let responses = join_all(links.iter().map(|link| poll_member(&self.shared, link))).await;
        let mut listings = Vec::new();
        let mut listed_by = Vec::new();
        let mut omitted_by = Vec::new();
        for MemberResponse { member, listing, versions } in responses {
            if let Some(versions) = versions {
                self.versions.insert(member, versions);
            }
            match listing {
                Some(listing) if listing.cluster != self.identity.cluster => {
                    self.report_foreign_cluster(member, listing.cluster).await;
                }
                // Every cluster has members, so an empty list is meaningless.
                Some(listing) if listing.members.is_empty() => {}
                Some(listing) if self.lists_learner(&listing.members) => {
                    if is_voter(self.identity.us, &listing.members) {
                        self.shared.set_voter();
                    }
                    listed_by.push(member);
                    listings.push(listing.members);
                }
                Some(_) => omitted_by.push(member),
                None => {}
            }
        }
        let reachable = listed_by.iter().chain(&omitted_by).copied().collect();
        self.shared.reachable_members.send_replace(reachable);
        let removed_by = self.removal.note(Instant::now(), &listed_by, &omitted_by);
        // Before joining, there is no learner to notify.
        if let Some(witness) = removed_by.filter(|_| *self.shared.is_active.borrow()) {
            self.shared.note_removed(witness).await;
        }
        if let Some(roster) = merge(listings) {
            self.shared.set_roster(self.identity.us, roster);
        }
        self.update_versions();
    }

    async fn report_foreign_cluster(&mut self, at: MemberId, theirs: ClusterId) {
        self.versions.remove(&at);
        let is_new = self.foreign_cluster.replace(theirs) != Some(theirs);
        if is_new && *self.shared.is_active.borrow() {
            let theirs = Some(theirs);
            let report = Inbound::ClusterMismatch { at, theirs };
            self.shared.notify_learner(report).await;
        }
    }

    fn lists_learner(&self, members: &[Member]) -> bool {
        members.iter().any(|member| member.id == self.identity.us)
    }

    /// Records the voters' versions, and advertises the lowest as the learner's own (rule H11).
    fn update_versions(&mut self) {
        let lowest = {
            let roster = self.shared.roster.borrow();
            let is_voter = |id: &MemberId| {
                roster.iter().any(|member| {
                    member.id == *id && !member.is_learner && member.id != self.identity.us
                })
            };
            self.versions.retain(|id, _| is_voter(id));
            self.versions.values().min_by_key(|versions| versions.server).copied()
        };
        let running: BTreeSet<_> = self.versions.values().map(|versions| versions.server).collect();
        self.shared.voter_versions.send_replace(running);
        if lowest.is_some() {
            self.shared.versions.send_replace(lowest);
        }
    }
}

/// A field is `None` if its request has failed.
struct MemberResponse {
    member: MemberId,
    listing: Option<MemberListing>,
    versions: Option<Versions>,
}

async fn poll_member(shared: &TransportState, link: &Arc<MemberLink>) -> MemberResponse {
    let Some(url) = link.url() else {
        return MemberResponse { member: link.id, listing: None, versions: None };
    };
    let tls = shared.config.tls.as_ref();
    let limit = shared.config.response_timeout;
    let (listing, versions) =
        tokio::join!(fetch_members(tls, &url, limit), fetch_version(tls, &url, limit),);
    if listing.is_err() && versions.is_err() {
        link.next_url();
    }
    MemberResponse { member: link.id, listing: listing.ok(), versions: versions.ok() }
}

/// The union of the lists; the first record of each member wins.
fn merge(listings: Vec<Vec<Member>>) -> Option<Vec<Member>> {
    let mut members: BTreeMap<MemberId, Member> = BTreeMap::new();
    for member in listings.into_iter().flatten() {
        members.entry(member.id).or_insert(member);
    }
    (!members.is_empty()).then(|| members.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![url.into()],
            name: String::new(),
            client_urls: Vec::new(),
            is_learner: false,
        }
    }

    #[test]
    fn learner_counts_as_removed_after_being_unlisted_for_10_s() {
        let a = MemberId(1);
        let b = MemberId(2);
        let c = MemberId(3);
        let start = Instant::now();
        let mut removal = RemovalDetector::default();
        let mut note = |second, listed_by: &[_], omitted_by: &[_]| {
            removal.note(start + Duration::from_secs(second), listed_by, omitted_by)
        };
        // A member that has not applied the addition yet, even if no other member responds.
        assert_eq!(note(0, &[a, b], &[c]), None);
        assert_eq!(note(1, &[], &[c]), None);
        assert_eq!(note(90, &[], &[c]), None);
        // A restarted member, while another member lists the learner or until it has caught up.
        assert_eq!(note(100, &[b], &[a]), None);
        assert_eq!(note(190, &[b], &[a]), None);
        assert_eq!(note(200, &[], &[a]), None);
        assert_eq!(note(209, &[], &[a]), None);
        assert_eq!(note(210, &[a], &[]), None);
        // A poll without responses restarts the timer.
        assert_eq!(note(300, &[], &[a]), None);
        assert_eq!(note(305, &[], &[]), None);
        assert_eq!(note(310, &[], &[a]), None);
        assert_eq!(note(319, &[], &[a]), None);
        assert_eq!(note(320, &[], &[a]), Some(a));
    }

    #[tokio::test]
    async fn merged_list_is_the_union_of_all_lists() {
        let a = member(1, "a");
        let b = member(2, "b");
        let c = member(3, "c");
        assert!(merge(Vec::new()).is_none());
        let lists = vec![vec![a.clone(), c.clone()], vec![a.clone(), b.clone()]];
        assert_eq!(merge(lists).unwrap(), [a.clone(), b.clone(), c]);
        assert_eq!(merge(vec![vec![a.clone(), b.clone()]; 2]).unwrap(), [a, b]);
    }
}
