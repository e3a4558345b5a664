//! The keys and values of a Kubernetes API server, as a recovery needs to know them. Pure.
//!
//! `display` decodes whole objects by a generated table, for people and for decisions. No value
//! that is written comes from that table: `update` combines the stored bytes of two objects.

mod category;
mod content;
mod controller_manager;
mod deletion_mark;
mod display;
mod editable;
mod effects;
mod formats;
mod key_layout;
mod namespace;
mod object;
mod update;

pub use category::Category;
pub use controller_manager::{is_controller_manager_lease, renewal_time};
pub use deletion_mark::DeletionMark;
pub use display::{Decoded, differs_only_in_status};
pub use effects::{
    ActiveCronJob, Deployment, ObjectName, Pod, ReclaimableVolume, Service, StatefulSet,
    pods_beside,
};
pub use formats::{as_json, as_protobuf, encryption_key_of, may_be_object};
pub use key_layout::{
    ancestor, containers_of, definitions_of, helm_release_of, history_owners_of, is_namespace,
    is_secret_or_config_map, is_volume, namespaces_of,
};
pub use namespace::Namespace;
pub use object::{Object, claim_key_of, defined_versions, has_other_claim, without_owner};
pub use update::{Obstacle, Update, Versions};
