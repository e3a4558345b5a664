//! Configures the clients of an S3 bucket from its URL and the environment. IO.

use std::sync::Arc;

use etcd_syncer_base::text::Message;
use object_store::ObjectStore;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use reqwest::Url;

use super::credentials::{CredentialsSource, Variables, check_is_printable};
use super::http::{Connector, endpoint_url};
use super::location::Bucket;
use super::s3_credentials::{self, CredentialsFile};
use super::service::{Form, Operation, Service, Transport};

pub(super) struct S3 {
    builder: AmazonS3Builder,
    transport: Transport,
    virtual_host: Option<Url>,
    variables: Variables,
    file: Option<CredentialsFile>,
}

impl S3 {
    pub(super) fn new(bucket: &Bucket, variables: &Variables) -> Result<Self, Message> {
        let file = CredentialsFile::find(bucket, variables)?;
        let mut settings = variables.clone();
        settings.retain(|name, _| name.starts_with("AWS_"));
        settings.extend(bucket.region.clone().map(|region| ("AWS_REGION".to_owned(), region)));
        let mut builder = AmazonS3Builder::new();
        if let Some(file) = &file {
            settings.extend(file.read()?);
            builder = builder.with_credentials(Arc::new(file.clone()));
        }
        for (name, value) in &settings {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                check_is_printable(name, value)?;
                builder = builder.with_config(key, value);
            }
        }
        let inherited = [Key::S3Endpoint, Key::Endpoint].map(|key| builder.get_config_value(&key));
        let endpoint = bucket.endpoint.iter().chain(inherited.iter().flatten()).next();
        let endpoint = endpoint.map(|text| endpoint_url(text)).transpose()?;
        if let Some(endpoint) = &endpoint {
            builder = with_endpoint(builder, endpoint);
            s3_credentials::check_token_destination(endpoint, &settings)?;
        }
        let region = builder.get_config_value(&Key::Region).unwrap_or_default();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !region.chars().chain(bucket.name.chars()).all(is_plain) {
            return Err("the name of the bucket or the region is invalid".into());
        }
        let is_http = endpoint.as_ref().is_some_and(|url| url.scheme() == "http");
        let ca_file = bucket.ca_file.as_ref().or(variables.get("AWS_CA_BUNDLE"));
        Ok(Self {
            builder: builder.with_bucket_name(&bucket.name).with_allow_http(is_http),
            transport: Transport { is_http, ca_file: ca_file.cloned() },
            virtual_host: endpoint.and_then(|url| virtual_host(url, &bucket.name)),
            variables: settings,
            file,
        })
    }
}

impl Service for S3 {
    fn transport(&self) -> &Transport {
        &self.transport
    }

    fn build(
        &self,
        form: &Form,
        connector: Connector,
    ) -> object_store::Result<Box<dyn ObjectStore>> {
        let mut builder = self
            .builder
            .clone()
            .with_retry(connector.patience.retries())
            .with_http_connector(connector);
        if let Some(endpoint) = &form.virtual_host {
            builder = with_endpoint(builder, endpoint).with_virtual_hosted_style_request(true);
        }
        if form.has_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        Ok(Box::new(builder.build()?))
    }

    /// Some stores need the bucket in the host name, and Object Lock needs a checksum header that
    /// other stores reject.
    fn other_form(&self, operation: Operation, accepted: Option<&Form>) -> Option<Form> {
        let mut other = accepted.cloned().unwrap_or_default();
        match operation {
            Operation::List if accepted.is_none() => {
                other.virtual_host = Some(self.virtual_host.clone()?);
            }
            Operation::Write => other.has_checksum = !other.has_checksum,
            Operation::List | Operation::Other => return None,
        }
        Some(other)
    }

    fn credentials_source(&self) -> CredentialsSource {
        s3_credentials::source(self.file.as_ref(), &self.variables)
    }

    fn secrets(&self) -> Vec<String> {
        let renewed = self.file.as_ref().and_then(|file| file.read().ok());
        renewed.iter().chain([&self.variables]).flat_map(s3_credentials::secrets).collect()
    }
}

fn with_endpoint(builder: AmazonS3Builder, endpoint: &Url) -> AmazonS3Builder {
    builder.with_config(Key::S3Endpoint, endpoint.as_str().trim_end_matches('/'))
}

/// `None` for an IP address. Providers' consoles show the endpoint with or without the bucket.
fn virtual_host(mut endpoint: Url, bucket: &str) -> Option<Url> {
    let domain = endpoint.domain()?;
    let domain = domain.strip_prefix(&format!("{bucket}.")).unwrap_or(domain);
    endpoint.set_host(Some(&format!("{bucket}.{domain}"))).ok()?;
    Some(endpoint)
}
