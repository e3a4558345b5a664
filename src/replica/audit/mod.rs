//! The audit: compares the standby's keys with the ledger, one page at a time between batches, and
//! repairs the differences. `auditor` has the schedule and the progress of a pass, and `page_read`
//! reads each page in the background.
//!
//! Only the stream should write its keys, so a difference is a client's mistake or corruption.
//! [`super::stray`] detects a client's write within seconds. The audit finds changes that left no
//! trace in the standby's history, and saves and repairs them in the same way.
//!
//! `check --repair` requests an immediate audit by writing a reserved key, which is deleted when
//! the audit completes.

mod auditor;
mod page_read;
mod run_and_repair;

pub use auditor::AuditResult;
pub(super) use auditor::Auditor;
