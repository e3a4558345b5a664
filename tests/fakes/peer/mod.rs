//! The other side of the peer port: a scripted member, a raw HTTP client, and the code that runs
//! the transport and the learner's task against them.

pub mod fake_member;
pub mod harness;
pub mod learner_task;
pub mod raw_client;
