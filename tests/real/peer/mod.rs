//! Tests of the transport and the learner against a real primary, without a standby. This directory
//! contains their harness, and tests of resuming and of snapshots.

mod resume;
mod snapshots;
mod test_learner;
