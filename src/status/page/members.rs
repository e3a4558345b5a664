//! The section of the status page that lists the primary's members and the learner's connections to
//! them. Pure.

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_net::peer::Transport;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MemberPage {
    /// In hexadecimal.
    pub id: String,
    /// Empty for etcd-syncer's learner, which publishes no name.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
    pub is_leader: bool,
    /// True for the learner of this stream, which all of its instances share.
    pub is_us: bool,
    /// The member has connected to this instance.
    pub reaches_us: bool,
    /// This instance has connected to the member.
    pub is_reached: bool,
}

impl MemberPage {
    /// True for a voter that is running, but has not connected to this instance.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.is_learner && self.is_reached && !self.reaches_us
    }
}

pub(crate) fn members(
    transport: &Transport,
    learner: MemberId,
    leader: Option<MemberId>,
) -> Vec<MemberPage> {
    let streams = transport.streams();
    let members = transport.members().into_iter().map(|member| {
        let streams = streams.iter().find(|streams| streams.member == member.id);
        MemberPage {
            id: member.id.to_string(),
            name: member.name,
            peer_urls: member.peer_urls,
            is_learner: member.is_learner,
            is_leader: Some(member.id) == leader,
            is_us: member.id == learner,
            reaches_us: streams.is_some_and(|streams| streams.message_served),
            is_reached: streams.is_some_and(|streams| streams.msgapp_dialled),
        }
    });
    members.collect()
}
