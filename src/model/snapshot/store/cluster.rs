//! Decodes the records of buckets `members`, `members_removed` and `cluster`, and the conf state in
//! `meta`.

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::member::{Member, list};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{RecordDecodeError, text};

/// The record can be stale: etcd 3.5.1 to 3.5.19 never store an update of a member, and the records
/// that `snapshot restore` leaves differ between versions.
pub(in crate::snapshot) fn member(key: &[u8], value: &[u8]) -> Result<Member, RecordDecodeError> {
    let member: Member = json(value)?;
    if member_id(key)? != member.id {
        return Err(RecordDecodeError::Mismatch("members"));
    }
    Ok(member)
}

pub(in crate::snapshot) fn member_id(key: &[u8]) -> Result<MemberId, RecordDecodeError> {
    let digits = text("the id of a member", key)?;
    MemberId::parse_hex(&digits).ok_or(RecordDecodeError::Unknown("its key is not a member id"))
}

/// raft's last configuration. After `snapshot restore` it still lists the members of the source
/// cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfState {
    #[serde(deserialize_with = "list")]
    pub voters: Vec<MemberId>,
    #[serde(deserialize_with = "list")]
    pub learners: Vec<MemberId>,
    /// This and the following fields are for joint consensus, which etcd never uses.
    #[serde(deserialize_with = "list")]
    pub voters_outgoing: Vec<MemberId>,
    #[serde(deserialize_with = "list")]
    pub learners_next: Vec<MemberId>,
    pub auto_leave: bool,
}

pub(in crate::snapshot) fn json<T: DeserializeOwned>(value: &[u8]) -> Result<T, RecordDecodeError> {
    serde_json::from_slice(value).map_err(RecordDecodeError::Json)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downgrade {
    /// The target version; empty once the downgrade has finished.
    #[serde(default, rename = "target-version")]
    pub target: String,
    #[serde(default, rename = "enabled")]
    pub is_enabled: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_read() {
        let stored = br#"{"id":12544681736289351421,"peerURLs":["http://a:1"],"isLearner":true}"#;
        let found = member(b"ae1797c3b9a6a6fd", stored);
        assert!(matches!(found, Err(RecordDecodeError::Mismatch(_))), "{found:?}");
        let id = MemberId(12_544_681_736_289_351_421);
        let found = member(id.to_string().as_bytes(), stored).unwrap();
        let expected = Member {
            id,
            name: String::new(),
            peer_urls: vec!["http://a:1".into()],
            client_urls: vec![],
            is_learner: true,
        };
        assert_eq!(found, expected);
        let found = member(b"7", br#"{"id":7,"peerURLs":null,"name":"m","other":[]}"#).unwrap();
        assert_eq!((found.name.as_str(), found.is_learner), ("m", false));
        for bad in ["", "{", "[]", "{}", r#"{"id":-1}"#, r#"{"id":7.0}"#] {
            assert!(member(b"7", bad.as_bytes()).is_err(), "{bad}");
        }
        let deep = "[".repeat(100_000);
        assert!(member(b"7", deep.as_bytes()).is_err());
        assert!(member_id(b"7g").is_err() && member_id(b"").is_err());
        assert_eq!(member_id(b"ff").unwrap(), MemberId(255));
    }

    #[test]
    fn a_conf_state_is_read() {
        let stored = br#"{"voters":[12544681736289351421],"learners":null,"auto_leave":false}"#;
        let expected = ConfState {
            voters: vec![MemberId(12_544_681_736_289_351_421)],
            ..ConfState::default()
        };
        assert_eq!(json::<ConfState>(stored).unwrap(), expected);
        assert_eq!(json::<ConfState>(b"{}").unwrap(), ConfState::default());
        assert!(json::<ConfState>(br#"{"voters":["a"]}"#).is_err());
        let stored = br#"{"target-version":"3.5.0","enabled":true}"#;
        let found = json::<Downgrade>(stored).unwrap();
        assert_eq!((found.target.as_str(), found.is_enabled), ("3.5.0", true));
    }
}
