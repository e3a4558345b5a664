//! A raft learner that holds its log in memory until the standby has it.
//!
//! ```text
//!              +--> Waiting (the standby is between two states)
//!              |       |
//!   start -----+       | a snapshot, or the log from its first entry
//!              |       v
//!              |    Installing <-- a snapshot that our log does not cover --+
//!              |       |                                                    |
//!              |       v installed                                          |
//!              +--> Following: entries are delivered, the durable index ----+
//!                              comes back and is acknowledged
//! ```
//!
//! [`Learner`] is the task, and lives as long as the process. Its decisions are in pure modules:
//! [`ReceiveBuffer`] checks, orders and limits messages, and [`RaftNode`] is raft.
//!
//! The caller of [`RaftNode`] must, in this order:
//!
//! 1. Feed it each append and heartbeat ([`RaftNode::handle_message`]), appends in the order of
//!    their index if possible.
//! 2. After each input, take everything that [`RaftNode::poll_message`],
//!    [`RaftNode::poll_committed`] and [`RaftNode::poll_event`] yield. Messages may be sent at
//!    once: nothing in them speaks of an index above the durable one.
//! 3. Once the standby holds the effects of the entries up to an index, say so
//!    ([`RaftNode::handle_durable`]); that releases acknowledgements.
//! 4. After any error send nothing more to the primary. An answer could be a false promise.
//!
//! Deliberately absent: a clock tick, so it never campaigns; a vote, so it never elects.

mod ack;
mod answers;
mod convert;
mod delivery;
mod error;
mod history;
mod lag;
mod log;
mod logger;
mod membership;
mod node;
mod overlap;
mod patience;
mod receive;
mod reorder;
mod task;
#[cfg(test)]
mod tests;
mod unheard;
mod view;
mod waiting;

pub use ack::{Ack, AckGate};
pub use convert::{ConvertError, conf_state_to_raft};
pub use delivery::{Delivery, Installed};
pub use error::LearnerError;
pub use history::{NewHistory, of_members};
pub use log::Cut;
pub use membership::{MemberChange, Membership, MembershipError, conf_change};
pub use node::{Event, Offered, RaftNode};
pub use receive::{DiscardCounts, ReceiveBuffer};
pub use task::{Channels, Learner, LearnerEnd};
pub use view::LearnerView;
