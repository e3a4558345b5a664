//! The HTTP status server, for operators, Prometheus and health probes. It runs on its own thread,
//! so that it responds even when replication is stuck. This directory contains the facts that tasks
//! publish, the sections of the status page, the health rule, the metrics and the web page.
//!
//! ```text
//! tasks --> InstanceFacts --> Readings --> Health --> Page --> JSON, metrics, probes, web page
//!   +-----> Board ------------------------------------^
//! ```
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

mod application_endpoint;
mod archive;
mod board;
mod build_page;
mod certificates;
mod chart_history;
mod checks;
#[cfg(test)]
mod compatibility_tests;
mod event_sentence;
mod events;
mod failover_risks;
mod health;
mod instance_facts;
mod json_schema;
mod learner;
mod legacy_leases;
mod loss_and_headroom;
mod members;
mod metrics;
mod other_writers;
mod phase;
mod poll_primary_flags;
mod poll_standby_space;
mod promotion;
mod readings;
mod role_verdict;
mod scope_keys;
mod server;
mod sites;
mod snapshot;
mod snapshot_stage;
mod source;
mod source_kinds;
mod standby_space;
mod state;
mod stored_streams;
mod sync_log;
mod sync_summary;
mod upstream;
mod users;
mod verdict;
mod web;
mod writability;
mod write_rate;

pub use application_endpoint::{Destination, Route};
pub use archive::{ArchivePage, ArchiveSetup};
pub use board::Board;
pub use checks::{Checks, ClusterChecks, Others, Reach};
pub use events::{EventPage, Events};
pub use health::{COMMIT_INDEX_KNOWN_AFTER, Health};
pub use instance_facts::{InstanceFacts, Joined, Unwritten};
pub use json_schema::{CheckPage, HeadroomPage, LossPage, Page, RevisionPage, RiskPage};
pub use learner::{DiscardCounts, LearnerStatus};
pub use members::MemberPage;
pub use phase::{Phase, PhaseName};
pub use poll_primary_flags::poll_log_retention;
pub use poll_standby_space::poll_standby_space;
pub use promotion::{LeaseLeftBehind, OldPrimaryState, PromotionPage};
pub use scope_keys::KeysPage;
pub use server::serve;
pub use sites::SitePage;
pub use snapshot::SnapshotPage;
pub use snapshot_stage::SnapshotStage;
pub use source::{SourcePage, SourceRow, SourceView};
pub use source_kinds::StatusTraits;
pub use state::{Severity, State, Verdict};
pub use stored_streams::{StoredState, StoredStream, stored_streams, waiting_lease};
pub use upstream::{FirstHop, Upstream};
pub use verdict::LEARNER_NOT_ADDED;
pub use writability::{Doubt, Proof, Writability};
