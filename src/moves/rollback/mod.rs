//! Undoes an unfinished move, after a failed step or for `--abort`.

pub(super) mod abort;
pub(super) mod after_failure;
