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

mod announced;
mod board;
mod certificates;
mod events;
mod families;
mod family;
mod history;
mod keys;
mod leases;
mod log_kept;
mod look;
mod members;
mod metrics;
mod older;
mod pace;
mod page;
mod promotion;
#[cfg(test)]
mod released_tests;
mod risk;
mod routes;
mod snapshot;
mod source;
mod source_families;
mod stored;
mod sync;
mod users;
mod web;
mod zookeeper;

pub use board::{Board, Joined, Phase};
pub use events::{EventPage, Events};
pub use keys::{KeysPage, count_keys};
pub use log_kept::watch_log_kept;
pub use members::MemberPage;
pub use page::{CheckPage, HeadroomPage, LossPage, Page, RevisionPage};
pub use promotion::{LeaseLeftBehind, OldPrimaryState, PromotionPage};
pub use routes::serve;
pub use snapshot::SnapshotPage;
pub use source::{SourcePage, SourceRow, SourceView};
pub use stored::{StoredState, StoredStream, stored_streams, waiting_lease};
pub use sync::TOLD_AFTER;

#[cfg(test)]
pub(crate) use released_tests::released;
