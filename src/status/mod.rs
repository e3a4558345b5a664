//! The HTTP status server, for operators, Prometheus and health probes. It runs on its own thread,
//! so that it responds even when replication is stuck. This directory contains the board that tasks
//! publish to, the sections of the status page, the health rules, the metrics and the web page.
//!
//! | path | response |
//! | --- | --- |
//! | `/` | a web page, which fetches the next two |
//! | `/status` | the full status, as JSON ([`Page`]) |
//! | `/history` | lag and write rate of the last hour, as JSON |
//! | `/metrics` | the figures of `/status` for Prometheus |
//! | `/healthz` | 200 while the process runs |
//! | `/readyz` | 200 while the instance replicates, could take over, or is promoted; else 503 |
//! | `/insync` | 200 while the standby is verified to be in sync; else 503 with the reason |

mod board;
mod build;
mod certificates;
mod chart_history;
#[cfg(test)]
mod compatibility_tests;
mod events;
mod health;
mod key_counts;
mod learner;
mod legacy_leases;
mod log_retention;
mod loss;
mod members;
mod metrics;
mod other_writers;
mod page;
mod phase_name;
mod promotion;
mod scope_keys;
mod server;
mod snapshot;
mod snapshot_stage;
mod source;
mod source_health;
mod source_kinds;
mod streams;
mod sync_log;
mod users;
mod web;
mod write_rate;

pub use board::{Board, Joined, MemberUrls, Phase, Unwritten};
pub use events::{EventPage, Events};
pub use health::COMMIT_INDEX_KNOWN_AFTER;
pub use key_counts::count_keys;
pub use learner::{DiscardCounts, LearnerStatus};
pub use log_retention::poll_log_retention;
pub use members::MemberPage;
pub use page::{CheckPage, HeadroomPage, LossPage, Page, RevisionPage};
pub use phase_name::PhaseName;
pub use promotion::{LeaseLeftBehind, OldPrimaryState, PromotionPage};
pub use scope_keys::KeysPage;
pub use server::serve;
pub use snapshot::SnapshotPage;
pub use snapshot_stage::SnapshotStage;
pub use source::{SourcePage, SourceRow, SourceView};
pub use source_kinds::StatusTraits;
pub use streams::{StoredState, StoredStream, stored_streams, waiting_lease};

#[cfg(test)]
pub(crate) use compatibility_tests::released;
