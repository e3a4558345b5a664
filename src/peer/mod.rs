//! The transport between us and the members of the primary: etcd's peer protocol. IO.
//!
//! ```text
//!               members                                 learner
//!   GET /members, /version <-- poll, join
//!   their streams          <-- dial --> codec --+--> filter --> Inbound
//!   POST /raft             --> server ----------+       |
//!   POST /raft/snapshot    --> server --> spool --------|-----> Inbound
//!   our streams            <-- server <--+              |
//!   POST /raft             <-- post <----+--- link <-- filter <-- Transport::send
//! ```
//!
//! A member's peer port trusts every client, and several mistakes of a learner crash it. So all
//! output passes one of two checks: [`filter`] for messages (it lists these mistakes), and
//! `server::answer` for status codes.
//!
//! Before there is a learner, [`knock`] finds out whether members can reach us.
//!
//! Deliberately absent: any connection pool, looking into the databases that are spooled,
//! `X-PeerURLs` in the name of a learner, and everything that would propose an entry.
//!
//! # Source
//! etcd 3.4 to 3.7 `server/etcdserver/api/rafthttp`.

pub mod codec;
mod config;
mod dial;
pub mod filter;
pub mod flags;
pub mod former;
pub mod handshake;
mod inbound;
pub mod join;
pub mod kind;
pub mod knock;
mod link;
pub mod members;
mod pause;
mod poll;
mod post;
mod server;
mod shared;
pub mod snapshot;
pub mod stats;
mod transport;
pub mod version;
mod voter;

pub use config::TransportConfig;
pub use filter::Refused;
pub use handshake::Identity;
pub use inbound::Inbound;
pub use snapshot::Received;
pub use stats::Stats;
pub use transport::{MemberStreams, Transport};
