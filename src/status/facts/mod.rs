//! What is known about a stream: what an instance's tasks publish, and what is polled from the
//! clusters.

pub(crate) mod board;
pub(crate) mod checks;
pub(crate) mod instance_facts;
pub(crate) mod learner;
pub(crate) mod poll_primary_flags;
pub(crate) mod poll_standby_space;
pub(crate) mod readings;
pub(crate) mod stored_streams;
pub(crate) mod upstream;
pub(crate) mod write_rate;
