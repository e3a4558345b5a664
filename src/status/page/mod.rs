//! The JSON of `/status`: `json_schema` has the whole page, and each other file one of its sections
//! or values.

pub(crate) mod application_endpoint;
pub(crate) mod archive;
pub(crate) mod certificates;
mod event_sentence;
pub(crate) mod events;
pub(crate) mod json_schema;
pub(crate) mod members;
pub(crate) mod phase;
pub(crate) mod promotion;
pub(crate) mod scope_keys;
pub(crate) mod sites;
pub(crate) mod snapshot;
pub(crate) mod source;
pub(crate) mod source_kinds;
pub(crate) mod standby_space;
pub(crate) mod state;
pub(crate) mod users;
pub(crate) mod writability;
