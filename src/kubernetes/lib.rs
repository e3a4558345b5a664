//! The keys and values of a Kubernetes API server, as a recovery needs to know them. Pure.
//!
//! `display` decodes whole objects by a generated table, for people, for kubectl and for decisions.
//! No value that is written to etcd comes from that table: `unmark` edits the stored bytes.

mod category;
mod content;
mod controller_manager;
mod deletion_mark;
mod display;
mod editable;
mod effects;
mod formats;
mod key_layout;
mod manifest;
mod namespace;
mod object;
#[cfg(test)]
mod tests;
mod unmark;

pub use category::Category;
pub use content::differs_only_in_status;
pub use controller_manager::{Controllers, is_controller_manager_lease};
pub use deletion_mark::DeletionMark;
pub use display::Decoded;
pub use display::yaml::may_indent;
pub use effects::{
    ObjectName, Pod, Volume, active_cron_job, addresses_of, defined_versions, is_in_rollout,
    pods_beside, volume_key_of,
};
pub use formats::{as_json, as_protobuf, encryption_key_of, may_be_object};
pub use key_layout::{
    address_directory_of, ancestor, containers_of, helm_release_of, history_owners_of, is_claim,
    is_container, is_namespace, is_secret_or_config_map, is_volume, is_workload, namespaces_of,
};
pub use manifest::{ApplyOrder, Manifest};
pub use namespace::Namespace;
pub use object::Object;
pub use unmark::{without_mark, without_owners};
