//! Tests of the offline election against a model of raft, and of `.snap` file decoding.

mod model;
mod safety;
mod snaps;
