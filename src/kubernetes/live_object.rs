//! Compares a past object with the one that the cluster has now, for what an undo must not revert.
//! Pure.
//!
//! # Source
//! `batch.v1.CronJob` and `coordination.v1.Lease` of `k8s.io/api`.

use bytes::Bytes;
use prost::Message as _;

use crate::formats::{PROTOBUF, as_protobuf};
use crate::key_layout::is_volume;
use crate::object::{Envelope, claim_of};

const CONTROLLER_MANAGER_LEASE: &[u8] = b"/leases/kube-system/kube-controller-manager";

/// All fields of a CronJob.
#[derive(prost::Message)]
struct CronJob {
    #[prost(bytes = "bytes", optional, tag = "1")]
    metadata: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    spec: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    status: Option<Bytes>,
}

#[derive(prost::Message)]
struct Lease {
    #[prost(message, required, tag = "2")]
    spec: LeaseSpec,
}

#[derive(prost::Message)]
struct LeaseSpec {
    #[prost(message, required, tag = "4")]
    renew_time: Time,
}

#[derive(prost::Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

fn envelope_of(kind: &str, value: &[u8]) -> Option<Envelope> {
    let envelope = Envelope::decode(as_protobuf(value)?).ok()?;
    (envelope.type_meta.kind == kind).then_some(envelope)
}

/// A past CronJob with the live status. With its past status, it would repeat its last run.
/// `None` for any other object.
pub fn with_live_schedule(past: &[u8], live: &[u8]) -> Option<Bytes> {
    let mut envelope = envelope_of("CronJob", past)?;
    let mut cron_job = CronJob::decode(envelope.body).ok()?;
    cron_job.status = CronJob::decode(envelope_of("CronJob", live)?.body).ok()?.status;
    envelope.body = cron_job.encode_to_vec().into();
    Some([PROTOBUF, &envelope.encode_to_vec()].concat().into())
}

/// True for a PersistentVolume that now belongs to a claim of another name or namespace.
pub fn has_other_claim(key: &[u8], past: &[u8], live: &[u8]) -> bool {
    is_volume(key) && claim_of(live).is_some_and(|claim| Some(claim) != claim_of(past))
}

pub fn is_controller_manager_lease(key: &[u8]) -> bool {
    key.ends_with(CONTROLLER_MANAGER_LEASE)
}

/// When the holder of a Lease has last renewed it, in seconds since the Unix epoch.
pub fn renewal_time(lease: &[u8]) -> Option<i64> {
    let lease = Lease::decode(envelope_of("Lease", lease)?.body).ok()?;
    Some(lease.spec.renew_time.seconds)
}
