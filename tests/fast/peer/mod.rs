//! Tests of the peer transport and the learner's task on loopback sockets, against scripted
//! members. This directory also contains their harness: a fake member and a raw HTTP client.
pub(crate) mod dials;
pub(crate) mod fake_member;
pub(crate) mod hard_rules;
pub(crate) mod harness;
pub(crate) mod learner_snapshots;
pub(crate) mod learner_task;
pub(crate) mod malformed_input;
pub(crate) mod raw_client;
pub(crate) mod routes;
pub(crate) mod snapshot_failures;
pub(crate) mod snapshots;
pub(crate) mod voter;
