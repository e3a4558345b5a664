//! Ordered writes: the fast path that sends several transactions to the standby's leader in one
//! raft proposal. The directory contains leader discovery, the proof of its identity, proposal
//! encoding and validation, the fallback to the client API, and the proposals that the client API
//! would refuse: of a large revision, and of writes to a frozen cluster.
//!
//! etcd's client API reorders concurrent requests, and sequential requests cost one fsync each. A
//! `MsgProp` on the leader's peer port carries any number of entries, which are appended in order:
//!
//! ```text
//! transactions 1 .. n-1 ----MsgProp----> peer port of the leader     no result
//! transaction n ----------------Txn----> client API                  its guard confirms them all
//! ```
//!
//! The leader has stepped the proposal by the time it responds, so the last transaction is ordered
//! after it, whichever member receives it. Correctness depends only on the guards: a dropped,
//! delayed or duplicated proposal does no harm. After any failure, writes use the client API, and
//! [`PeerPort`] decides when to retry.

mod behind_freeze;
mod fallback;
mod leader;
mod oversized;
mod proof;
mod proposal;
mod send_group;
mod validation;

pub use fallback::{OrderedStatus, PeerPort, PortChoice};
pub use oversized::{OVERSIZED_BYTES_MAX, OversizedProposal};
pub use send_group::{GROUP_BYTES_MAX, GROUP_LEN_MAX};
pub(super) use send_group::{OrderedWriter, Sent};
