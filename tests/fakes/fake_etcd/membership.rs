//! The fake cluster's list of members: itself, and at most one learner.

use etcd_client::proto::PbMember;
use tonic::Status;

use super::{LEARNER, MEMBER, Member};

/// etcd-client does not export this request.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AddRequest {
    #[prost(string, repeated, tag = "1")]
    peer_urls: Vec<String>,
    #[prost(bool, tag = "2")]
    is_learner: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RemoveRequest {
    #[prost(uint64, tag = "1")]
    id: u64,
}

impl Member {
    pub(super) fn members(&self) -> Vec<PbMember> {
        let voter = PbMember { id: MEMBER, ..PbMember::default() };
        let learner = self.learner.clone().map(|urls| PbMember {
            id: LEARNER,
            peer_ur_ls: urls,
            is_learner: true,
            ..PbMember::default()
        });
        std::iter::once(voter).chain(learner).collect()
    }

    pub(super) fn add_learner(&mut self, request: AddRequest) -> Result<(), Status> {
        assert!(request.is_learner, "the fake has only one voter");
        let mut urls = request.peer_urls;
        urls.sort();
        match &self.learner {
            None => self.learner = Some(urls),
            Some(known) if known.iter().any(|url| urls.contains(url)) => {
                return Err(Status::failed_precondition("etcdserver: Peer URLs already exists"));
            }
            Some(_) => {
                let text = "etcdserver: too many learner members in cluster";
                return Err(Status::failed_precondition(text));
            }
        }
        Ok(())
    }

    pub(super) fn remove_learner(&mut self, request: &RemoveRequest) -> Result<(), Status> {
        assert_ne!(request.id, MEMBER, "the only voter was removed");
        let removed = self.learner.take_if(|_| request.id == LEARNER);
        removed.map(drop).ok_or_else(|| Status::not_found("etcdserver: member not found"))
    }
}
