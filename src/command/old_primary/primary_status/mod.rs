//! Finds out whether a primary is lost, frozen or accepting writes, for the commands and for the
//! guard of the old primary.

mod query;
mod responses;

pub use query::require_one_cluster;
pub use query::{Patience, PrimaryMembers, sort_endpoints};
pub use responses::{
    MemberResponse, PrimaryStatus, QueriedMember, QueryError, ReportedStatus, Status,
};
