//! Tests of the offline election against a model of raft, and of `.snap` file decoding.

mod election;
mod raft_model;
mod snap_file;
