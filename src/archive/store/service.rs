//! The interface between a bucket's clients and the configuration of S3 or Azure.

use etcd_syncer_base::time::Timestamp;
use object_store::ObjectStore;
use reqwest::Url;

use super::credentials::CredentialsSource;
use super::http::Connector;

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// Finds the addressing.
    List,
    /// Finds out whether a checksum is needed.
    Write,
    Other,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Form {
    /// An endpoint whose host name includes the bucket.
    pub(super) virtual_host: Option<Url>,
    pub(super) has_checksum: bool,
}

pub(super) struct Transport {
    pub(super) is_http: bool,
    pub(super) ca_file: Option<String>,
}

/// What differs between S3 and Azure.
pub(super) trait Service: Send + Sync {
    fn transport(&self) -> &Transport;
    fn build(
        &self,
        form: &Form,
        connector: Connector,
    ) -> object_store::Result<Box<dyn ObjectStore>>;
    /// The form in which a rejected request is repeated.
    fn other_form(&self, operation: Operation, accepted: Option<&Form>) -> Option<Form>;
    /// Returns true if the clients must be built again, to use renewed credentials.
    fn reload_credentials(&self) -> bool {
        false
    }
    /// When the credentials expire, if they say so themselves.
    fn expiry(&self) -> Option<Timestamp> {
        None
    }
    fn credentials_source(&self) -> CredentialsSource;
    /// The values that no message may contain.
    fn secrets(&self) -> Vec<String>;
}
