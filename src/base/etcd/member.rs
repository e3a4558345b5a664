//! A member of an etcd cluster, with the JSON encoding used in member lists, conf changes and
//! databases. Pure.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/membership/member.go`.

use serde::{Deserialize, Deserializer, Serialize};

use super::ids::MemberId;
use super::url::canonical;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: MemberId,
    #[serde(rename = "peerURLs", default, deserialize_with = "list")]
    pub peer_urls: Vec<String>,
    /// Empty until the member has started. Always empty for etcd-syncer's learner.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Empty while `name` is empty.
    #[serde(rename = "clientURLs", default, deserialize_with = "list")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
}

impl Member {
    /// True if `url` is one of the member's peer URLs, compared in canonical form.
    pub fn has_peer_url(&self, url: &str) -> bool {
        let url = canonical(url);
        self.peer_urls.iter().any(|own| canonical(own) == url)
    }
}

/// Deserializes a list that may be `null`, as Go encodes a nil slice.
pub fn list<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_json_round_trips_with_64_bit_ids() {
        let read = r#"[{"id":18446744073709551615,"peerURLs":["http://a:1"],"isLearner":true},
            {"clientURLs":["http://b:2"],"id":3253638346498665230,"name":"m1","peerURLs":null}]"#;
        let members: Vec<Member> = serde_json::from_str(read).unwrap();
        assert_eq!(members[0].id, MemberId(u64::MAX));
        assert!(members[0].is_learner && !members[1].is_learner);
        assert_eq!(
            serde_json::to_string(&members).unwrap(),
            r#"[{"id":18446744073709551615,"peerURLs":["http://a:1"],"isLearner":true},"#
                .to_owned()
                + r#"{"id":3253638346498665230,"peerURLs":[],"name":"m1","clientURLs":["http://b:2"]}]"#
        );
    }
}
