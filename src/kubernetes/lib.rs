//! The keys and values of a Kubernetes API server, as a recovery needs to know them. Pure.
//!
//! Decisions read only a few fields of an object, by their numbers. `display` decodes whole
//! objects by a generated table, and no value that is written comes from it.

mod category;
mod deletion_mark;
mod display;
mod formats;
mod key_layout;
mod live_object;
mod namespace;
mod object;

pub use category::Category;
pub use deletion_mark::DeletionMark;
pub use display::{Decoded, differs_only_in_status};
pub use formats::{as_json, as_protobuf, encryption_key_of, may_be_object};
pub use key_layout::{
    containers_of, definitions_of, helm_release_of, is_namespace, is_volume, namespaces_of,
};
pub use live_object::{
    has_other_claim, is_controller_manager_lease, renewal_time, with_live_schedule,
};
pub use namespace::Namespace;
pub use object::{Object, defined_versions, without_owner};
