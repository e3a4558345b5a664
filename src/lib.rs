//! Replicates an etcd cluster (the primary) into an independent one (the standby), as a raft
//! learner of the primary.
//!
//! This library is for the program and its tests, and changes with every release. Only the
//! program's inputs, outputs and stored formats are stable across releases:
//! `deploy/guide/upgrades.md`.
//!
//! # The way of an entry
//!
//! ```text
//! Transport -> Learner -> CommittedEntry -> Resolver -> Update -> Planner -> Batch
//!           -> Replica::commit -> StreamWriter -> Standby
//! ```
//!
//! An [`Update`](pipeline::plan::Update) is the seam: a position of the primary, and the
//! [`Change`](pipeline::resolve::Change) there. Every source ends in updates; only the raft log
//! needs the resolver. From the resolver to the batch nothing does IO.
//!
//! # The way of a snapshot
//!
//! ```text
//! Transport -> Database -> Contents -> Diff -> Update -> Batch -> Replica::commit
//!           -> StreamWriter -> Standby
//! ```
//!
//! # The way of a promotion
//!
//! ```text
//! look -> promote -> drain -> Replica::fence -> Promoting -> open -> PromotionReport
//! ```
//!
//! `switch` freezes the primary where `promote` drains it. Each step is a phase of the one
//! [`StreamRecord`](ledger::checkpoint::StreamRecord).
//!
//! # The folders
//!
//! [`ledger`] defines the records stored in the standby beside the keys: the checkpoint and the
//! primary state. [`snapshot`] reads the primary's databases, which [`replica`] installs.
//! [`daemon`] is the life of the process, [`replay`] puts files in the learner's place, and
//! [`status`] shows both. [`watch`] and [`zookeeper`] are the sources without a raft log.
//! [`attach`] looks before the primary gets its learner, and [`switchover`] has the verbs that move
//! clients. [`client`] is the only way to the client ports of either cluster, and [`etcd`] holds
//! the vocabulary: ids, releases, ranges, messages.
//!
//! # Invariants
//!
//! 1. The standby is the learner's disk. The learner keeps no state of its own that matters.
//! 2. Nothing above the durable index is acknowledged ([`source::raft::learner::AckGate`], and once more in
//!    [`peer::filter`]), unless the primary has made a voter of the learner.
//! 3. Every write to the standby is fenced by the checkpoint, and written with it. A lost answer is
//!    settled by reading the checkpoint.
//! 4. A revision of the primary is never split over two transactions ([`pipeline::plan`]).
//! 5. The effect of an entry is decided against the primary state, never by trying it on the
//!    standby ([`pipeline::resolve`]).
//! 6. An entry that is not understood stops the stream. It is never skipped.
//! 7. Data that is received but not yet durable is bounded in bytes.
//! 8. Our keys in the standby are apart ([`pipeline::reserved`]), and so are keys that are not in
//!    the stream's [`pipeline::scope`]: neither is written, deleted or compared.
//! 9. Values, passwords and hashes are never shown: the types that hold them do not print them.
//!
//! Deliberately absent: a vote, a campaign, a proposal to the primary, a tick of raft's clock, a
//! cache of values, an automatic retry of writes.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::wildcard_enum_match_arm
    )
)]

pub mod cli;
pub mod client;
pub mod command;
pub mod config;
pub mod daemon;
pub mod etcd;
pub mod exit;
pub mod ledger;
pub mod peer;
pub mod pipeline;
pub mod replica;
pub mod snapshot;
pub mod source;
pub mod standby;
pub mod status;
pub mod text;
pub mod tls;
pub mod zookeeper;
