//! Looks up the learner's member id in the primary, before the transport joins. IO.
//!
//! A learner cannot compute its own id, because the member that added it hashed the current time
//! into it. So the lookup fetches `/members` and finds the member with the advertised peer URL.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/membership/member.go` computeMemberID.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{
    Command, Escape as _, Message, Side, ToMessage, join_by_cause, message,
};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, timeout_at};

use super::handshake::Identity;
use super::member_queries::{FetchError, MemberListing, fetch_members, fetch_version};
use super::version::Versions;
use crate::tls::http_client::HttpError;
use crate::tls::{Tls, is_caused_by_rejection};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    Found(Enrollment),
    NotListed { cluster: ClusterId, members: Vec<Member> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enrollment {
    pub identity: Identity,
    /// Sorted by id, including the learner.
    pub members: Vec<Member>,
    /// From the member whose list was used; `None` if its `/version` request failed.
    pub versions: Option<Versions>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum JoinError {
    NotDiscovered(Message),
    NoAnswer(Causes),
    /// The member with the learner's URL was added without `--learner`, or was promoted later.
    Voter {
        url: String,
        found: Box<Enrollment>,
    },
    /// A retry cannot succeed.
    Misconfigured(Fatal),
}

impl ToMessage for JoinError {
    fn to_message(&self) -> Message {
        match self {
            Self::NotDiscovered(why) => message!["cannot discover the primary's peer URLs: ", why]
                .with_id("primary-unreachable"),
            Self::NoAnswer(causes) => message!["no member of the primary responds: ", causes]
                .with_id("primary-unreachable"),
            Self::Voter { url, found } => {
                let us = found.identity.us;
                message![
                    "member {us} with URL {url} is a voter",
                    hint = "remove it with ",
                    Command::etcdctl(Side::Primary, "member remove").arg(us),
                    ", and add it again with --learner"
                ]
                .with_id("learner-is-voter")
            }
            Self::Misconfigured(fatal) => fatal.to_message(),
        }
    }
}

/// The error for each URL that was tried.
#[derive(Debug)]
pub struct Causes(pub Vec<FailedUrl>);

#[derive(Debug)]
pub struct FailedUrl {
    pub url: String,
    pub error: FetchError,
}

impl Causes {
    /// True if a running member has rejected the connection.
    pub fn has_rejection(&self) -> bool {
        self.0.iter().any(|FailedUrl { error, .. }| {
            matches!(error, FetchError::Http(HttpError::Connect(why)) if why.is_rejection())
                || is_caused_by_rejection(error)
        })
    }
}

impl ToMessage for Causes {
    fn to_message(&self) -> Message {
        join_by_cause(
            self.0.iter().map(|FailedUrl { url, error }| (url.as_str(), error.with_causes())),
        )
    }
}

/// Queries all `primary_peer_urls` concurrently for the member with `advertised_url`.
///
/// URLs are compared as strings, ignoring a trailing slash. `limit` is the timeout per request. A
/// member lists the learner only after applying its addition, so retry on `NotListed`.
pub async fn find_self(
    tls: Option<&Tls>,
    primary_peer_urls: &[String],
    advertised_url: &str,
    limit: Duration,
) -> Result<Lookup, JoinError> {
    if primary_peer_urls.is_empty() {
        return Err(JoinError::Misconfigured(fatal![
            Cause::Usage,
            "no peer URL of the primary is set"
        ]));
    }
    let mut requests: FuturesUnordered<_> = primary_peer_urls
        .iter()
        .map(|url| async move {
            Response { url: url.clone(), listing: fetch_members(tls, url, limit).await }
        })
        .collect();
    let mut responses = Vec::new();
    let mut deadline = Instant::now() + limit * 2;
    while let Ok(Some(response)) = timeout_at(deadline, requests.next()).await {
        let lists_us =
            |listing: &MemberListing| matches!(find_in(listing, advertised_url), Ok(Some(_)));
        if response.listing.as_ref().is_ok_and(lists_us) {
            deadline = deadline.min(Instant::now() + GRACE);
        }
        responses.push(response);
    }
    let Evaluation { mut lookup, url } = evaluate_responses(responses, advertised_url)?;
    if let Lookup::Found(found) = &mut lookup {
        found.versions = fetch_version(tls, &url, limit).await.ok();
    }
    Ok(lookup)
}

/// How long to wait for the remaining members once one lists the learner. A host that is down would
/// otherwise delay the lookup until the timeout.
const GRACE: Duration = Duration::from_secs(1);

struct Response {
    url: String,
    listing: Result<MemberListing, FetchError>,
}

#[derive(Debug)]
struct Evaluation {
    lookup: Lookup,
    /// The URL whose response was used.
    url: String,
}

fn evaluate_responses(
    responses: Vec<Response>,
    advertised_url: &str,
) -> Result<Evaluation, JoinError> {
    let mut listings = Vec::new();
    let mut causes = Vec::new();
    for Response { url, listing } in responses {
        match listing {
            Ok(listing) => listings.push((url, listing)),
            Err(error) => causes.push(FailedUrl { url, error }),
        }
    }
    let Some((first_url, first)) = listings.first() else {
        return Err(JoinError::NoAnswer(Causes(causes)));
    };
    let cluster = first.cluster;
    if let Some((other_url, other)) =
        listings.iter().find(|(_, listing)| listing.cluster != cluster)
    {
        let other = other.cluster;
        return Err(JoinError::Misconfigured(
            fatal![
                Cause::ClusterMismatch,
                "{first_url} belongs to cluster {cluster}, but {other_url} belongs to cluster \
                 {other}",
                hint = "specify the peer URLs of one cluster only"
            ]
            .with_id("peer-urls-of-two-clusters"),
        ));
    }
    for (url, listing) in &listings {
        if let Some(us) = find_in(listing, advertised_url)? {
            let found = Enrollment {
                identity: Identity { cluster, us: us.id },
                members: listing.members.clone(),
                versions: None,
            };
            if !us.is_learner {
                let url = trimmed(advertised_url).to_owned();
                let found = Box::new(found);
                return Err(JoinError::Voter { url, found });
            }
            return Ok(Evaluation { lookup: Lookup::Found(found), url: url.clone() });
        }
    }
    let members = first.members.clone();
    Ok(Evaluation { lookup: Lookup::NotListed { cluster, members }, url: first_url.clone() })
}

fn find_in<'a>(
    listing: &'a MemberListing,
    advertised_url: &str,
) -> Result<Option<&'a Member>, JoinError> {
    let url = trimmed(advertised_url);
    let mut matching = listing.members.iter().filter(|member| member.has_peer_url(url));
    let Some(us) = matching.next() else {
        return Ok(None);
    };
    if let Some(other) = matching.next() {
        let (first, other) = (us.id, other.id);
        return Err(JoinError::Misconfigured(fatal![
            Cause::NotALearner,
            "members {first} and {other} both have the URL {url}",
            hint = "remove the wrong member"
        ]));
    }
    if !us.is_learner && !us.name.is_empty() {
        let name = us.name.escaped();
        return Err(JoinError::Misconfigured(
            fatal![
                Cause::NotALearner,
                "{url} is the URL of {name}, a running member of the primary",
                hint = "use a separate peer URL for etcd-syncer"
            ]
            .with_id("peer-url-of-running-member"),
        ));
    }
    Ok(Some(us))
}

fn trimmed(url: &str) -> &str {
    url.strip_suffix('/').unwrap_or(url)
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::MemberId;

    use super::*;

    fn member(id: u64, url: &str, is_learner: bool) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![url.into()],
            name: String::new(),
            client_urls: Vec::new(),
            is_learner,
        }
    }

    fn response(url: &str, cluster: u64, members: &[Member]) -> Response {
        let cluster = ClusterId(cluster);
        let members = members.to_vec();
        Response { url: url.into(), listing: Ok(MemberListing { cluster, members }) }
    }

    fn silent(url: &str) -> Response {
        let why = "not an etcd member's response: it has no cluster id";
        Response { url: url.into(), listing: Err(FetchError::Implausible(why.into())) }
    }

    #[test]
    fn learner_is_found_by_its_advertised_url() {
        let listed = [member(1, "http://a", false), member(2, "http://us", true)];
        let responses =
            vec![silent("x"), response("y", 5, &listed[..1]), response("z", 5, &listed)];
        let Evaluation { lookup, url } = evaluate_responses(responses, "http://us/").unwrap();
        assert_eq!(url, "z");
        let Lookup::Found(found) = lookup else {
            panic!("{lookup:?}");
        };
        let identity = Identity { cluster: ClusterId(5), us: MemberId(2) };
        assert_eq!(found.identity, identity);
        assert_eq!(found.members, listed);
    }

    #[test]
    fn missing_learner_is_reported_as_not_listed() {
        let listed = [member(1, "http://a", false)];
        let Evaluation { lookup, .. } =
            evaluate_responses(vec![response("y", 5, &listed)], "http://us").unwrap();
        let members = listed.to_vec();
        assert_eq!(lookup, Lookup::NotListed { cluster: ClusterId(5), members });
    }

    #[test]
    fn invalid_member_lists_are_errors() {
        let voter = vec![response("y", 5, &[member(2, "http://us", false)])];
        let twice =
            vec![response("y", 5, &[member(2, "http://us", true), member(3, "http://us/", true)])];
        let two_clusters = vec![response("y", 5, &[]), response("z", 6, &[])];
        let mut running = member(2, "http://us", false);
        running.name = "m2".into();
        let cases = [
            (
                vec![response("y", 5, &[running])],
                "http://us is the URL of m2, a running member of the primary; hint: use a \
                 separate peer URL for etcd-syncer",
            ),
            (
                voter,
                "member 2 with URL http://us is a voter; hint: remove it with `etcdctl \
                 --endpoints=PRIMARY member remove 2`, and add it again with --learner",
            ),
            (twice, "members 2 and 3 both have the URL http://us; hint: remove the wrong member"),
            (
                two_clusters,
                "y belongs to cluster 5, but z belongs to cluster 6; hint: specify the peer URLs \
                 of one cluster only",
            ),
            (
                vec![silent("y"), silent("z")],
                "no member of the primary responds: y, z: not an etcd member's response: it has no \
                 cluster id",
            ),
        ];
        for (responses, wanted) in cases {
            let error = evaluate_responses(responses, "http://us").unwrap_err();
            assert_eq!(error.to_string(), wanted);
        }
    }
}
