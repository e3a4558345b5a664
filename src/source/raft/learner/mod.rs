//! A raft learner that keeps entries in memory until they are durable in the standby. The raft
//! source runs it between the peer transport and the replica. This directory contains the learner's
//! task, its raft-rs wrapper, buffering, and the checks for a restored primary.
//!
//! ```text
//!              +--> Waiting (the standby is not at a consistent index)
//!              |       |
//!   start -----+       | a snapshot, or the log from its first entry
//!              |       v
//!              |    Installing <-- a snapshot beyond the learner's log -------+
//!              |       |                                                      |
//!              |       v installed                                            |
//!              +--> Following: entries are delivered, and acknowledged once --+
//!                              the standby reports them durable
//! ```
//!
//! [`Learner`] is the task, and lives as long as the process. Its logic is in pure modules:
//! [`ReceiveBuffer`] validates, reorders and limits messages, and [`RaftNode`] wraps raft-rs.
//!
//! The caller of [`RaftNode`] must, in this order:
//!
//! 1. Pass it each append and heartbeat ([`RaftNode::handle_message`]), with appends in index order
//!    if possible.
//! 2. After each input, drain [`RaftNode::poll_message`], [`RaftNode::poll_committed`] and
//!    [`RaftNode::poll_event`]. Messages may be sent immediately: they acknowledge no index above
//!    the durable one.
//! 3. Report each index up to which the standby has applied the entries
//!    ([`RaftNode::handle_durable`]). This produces the withheld acknowledgements.
//! 4. After any error, send nothing more to the primary. A response could acknowledge entries that
//!    will never be durable.
//!
//! The node is never ticked, so it never campaigns. It never receives vote requests, so it never
//! votes.

mod ack_gate;
mod ack_loss;
mod convert;
mod delivery;
mod error;
mod lag;
mod leader;
mod log_match;
mod logger;
mod memory_log;
mod node;
mod outbound;
mod receive;
mod reorder;
mod restore_check;
mod snapshot_deadline;
mod snapshot_wait;
mod task;
#[cfg(test)]
mod tests;

pub use convert::conf_state_to_raft;
pub use delivery::{Delivery, Installed};
pub use error::LearnerError;
pub use etcd_syncer_base::etcd::membership::{MemberChange, Membership, conf_change};
pub use node::{Event, RaftNode, SnapshotOutcome};
pub use receive::ReceiveBuffer;
pub use restore_check::{NewHistory, check_member_history};
pub use task::{Channels, Learner, LearnerEnd};
