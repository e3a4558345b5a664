//! etcd's peer protocol (`rafthttp`), between the learner and the members of the primary. IO. The
//! raft source runs one [`Transport`] per instance. This directory contains the peer port's HTTP
//! server, the clients that dial and poll members, the stream codec, and snapshot spooling.
//!
//! ```text
//!               members                                 learner
//!   GET /members, /version <-- poll, join
//!   members' streams       <-- dial --> codec --+--> filter --> Inbound
//!   POST /raft             --> server ----------+
//!   POST /raft/snapshot    --> server --> spool --------------> Inbound
//!   streams served here    <-- server <--+
//!   POST /raft             <-- post <----+--- link <-- filter <-- Transport::send
//! ```
//!
//! The reader of a stream is the side that dials it, so there are four streams per member: two in
//! each direction. Messages fall back to `POST /raft` while a stream is down. Order is not
//! guaranteed between channels, or between POSTs.
//!
//! A member's peer port trusts every client, and several mistakes by a learner crash the member.
//! All output therefore passes one of two checks: [`filter`] for messages (it lists these mistakes
//! as the hard rules H1 to H19), and `SafeStatus` for HTTP status codes.
//!
//! Before the learner is added, [`reachability`] tests whether members can reach its URL.
//!
//! Deliberately absent: a connection pool (members close idle connections after 5 s), parsing of
//! spooled databases, `X-PeerURLs` under the learner's id, and any way to propose an entry.
//!
//! # Source
//! etcd 3.4 to 3.7 `server/etcdserver/api/rafthttp`.

pub mod codec;
mod config;
mod dial;
pub mod filter;
pub mod handshake;
mod inbound;
pub mod member_flags;
mod member_link;
pub mod member_lookup;
mod member_poll;
pub mod member_queries;
pub mod message_kind;
mod post;
pub mod reachability;
pub mod removed_member;
mod server;
pub mod snapshot;
mod snapshot_backoff;
mod state;
pub mod stats;
mod transport;
pub mod v2_listing;
pub mod version;
mod voter_acks;

pub use config::TransportConfig;
pub use filter::Refused;
pub use handshake::Identity;
pub use inbound::Inbound;
pub use snapshot::ReceivedSnapshot;
pub use state::PreJoinSender;
pub use stats::Stats;
pub use transport::{MemberStreams, Transport};
