//! Builds the S3 clients of a bucket, and finds out which form of request its store accepts. IO.
//!
//! Some stores need the bucket in the host name, and Object Lock needs a checksum header that other
//! stores reject. A rejected request is therefore repeated in the other forms.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use etcd_syncer_base::text::Message;
use etcd_syncer_net::error_chain::with_causes;
use object_store::ObjectStore;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::client::HttpClient;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use reqwest::Url;

use super::credentials::{self, CredentialsFile, CredentialsSource, Variables};
use super::http::{self, Connector, Patience};
use super::location::Bucket;
use super::response::is_rejection;

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// Finds the addressing.
    List,
    /// Finds out whether a checksum is needed.
    Write,
    Other,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Form {
    /// An endpoint whose host name includes the bucket.
    virtual_host: Option<Url>,
    has_checksum: bool,
}

pub(super) struct Clients {
    builder: AmazonS3Builder,
    is_http: bool,
    ca_file: Option<String>,
    prefix: Path,
    virtual_host: Option<Url>,
    variables: Variables,
    file: Option<CredentialsFile>,
    state: Mutex<State>,
}

struct State {
    http: HttpClient,
    /// The last content of the CA file. `None` if it was unreadable, or if there is no such file.
    ca_content: Option<Vec<u8>>,
    /// `None` until a request has succeeded.
    accepted: Option<Form>,
    built: BTreeMap<(Form, Patience), Arc<dyn ObjectStore>>,
}

impl Clients {
    /// Sends no request.
    pub(super) fn new(
        bucket: &Bucket,
        prefix: Path,
        variables: &Variables,
    ) -> Result<Self, Message> {
        let file = CredentialsFile::find(bucket, variables)?;
        let mut settings = variables.clone();
        settings.retain(|name, _| name.starts_with("AWS_"));
        settings.extend(
            bucket
                .region
                .clone()
                .map(|region| ("AWS_REGION".to_owned(), region)),
        );
        let mut builder = AmazonS3Builder::new();
        if let Some(file) = &file {
            settings.extend(file.read()?);
            builder = builder.with_credentials(Arc::new(file.clone()));
        }
        for (name, value) in &settings {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                credentials::check_is_printable(name, value)?;
                builder = builder.with_config(key, value);
            }
        }
        let inherited = [Key::S3Endpoint, Key::Endpoint].map(|key| builder.get_config_value(&key));
        let endpoint = bucket
            .endpoint
            .iter()
            .chain(inherited.iter().flatten())
            .next();
        let endpoint = endpoint.map(|text| endpoint_url(text)).transpose()?;
        if let Some(endpoint) = &endpoint {
            builder = with_endpoint(builder, endpoint);
            credentials::check_token_destination(endpoint, &settings)?;
        }
        let region = builder.get_config_value(&Key::Region).unwrap_or_default();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !region.chars().chain(bucket.name.chars()).all(is_plain) {
            return Err("the name of the bucket or the region is invalid".into());
        }
        let is_http = endpoint.as_ref().is_some_and(|url| url.scheme() == "http");
        let ca_file = bucket.ca_file.as_ref().or(variables.get("AWS_CA_BUNDLE"));
        let clients = Self {
            builder: builder
                .with_bucket_name(&bucket.name)
                .with_allow_http(is_http),
            is_http,
            ca_file: ca_file.cloned(),
            prefix,
            virtual_host: endpoint.and_then(|url| virtual_host(url, &bucket.name)),
            variables: settings,
            file,
            state: Mutex::new(State {
                ca_content: content_of(ca_file),
                http: http::client(is_http, ca_file)?,
                accepted: None,
                built: BTreeMap::new(),
            }),
        };
        let built = clients.client(&Form::default(), Patience::Brief);
        built.map_err(|error| with_causes(&error))?;
        Ok(clients)
    }

    /// If the other form fails too, the result is the first error.
    pub(super) async fn request<T, F: Future<Output = io::Result<T>>>(
        &self,
        operation: Operation,
        patience: Patience,
        send: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> io::Result<T> {
        let accepted = self.state().accepted.clone();
        let form = accepted.clone().unwrap_or_default();
        let error = match send(self.client(&form, patience)?).await {
            Ok(response) => {
                self.state().accepted.get_or_insert(form);
                return Ok(response);
            }
            Err(error) => error,
        };
        let mut other = form.clone();
        match operation {
            Operation::List if accepted.is_none() => {
                other.virtual_host.clone_from(&self.virtual_host)
            }
            Operation::Write => other.has_checksum = !form.has_checksum,
            Operation::List | Operation::Other => {}
        }
        if other == form || !is_rejection(&error) {
            return Err(error);
        }
        // The virtual host may not exist, which is no reason to wait.
        let response = send(self.client(&other, Patience::Brief)?)
            .await
            .map_err(|_| error)?;
        self.state().accepted = Some(other);
        Ok(response)
    }

    pub(super) fn credentials_source(&self) -> CredentialsSource {
        CredentialsSource::of(self.file.as_ref(), &self.variables)
    }

    /// The values that no message may contain.
    pub(super) fn secrets(&self) -> Vec<String> {
        let renewed = self.file.as_ref().and_then(|file| file.read().ok());
        renewed
            .iter()
            .chain([&self.variables])
            .flat_map(credentials::secrets)
            .collect()
    }

    fn client(
        &self,
        form: &Form,
        patience: Patience,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        let key = (form.clone(), patience);
        let mut state = self.state();
        self.reload_ca(&mut state);
        if let Some(client) = state.built.get(&key) {
            return Ok(Arc::clone(client));
        }
        let connector = Connector {
            client: state.http.clone(),
            patience,
        };
        let mut builder = self
            .builder
            .clone()
            .with_http_connector(connector)
            .with_retry(patience.retries());
        if let Some(endpoint) = &form.virtual_host {
            builder = with_endpoint(builder, endpoint).with_virtual_hosted_style_request(true);
        }
        if form.has_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let client = Arc::new(PrefixStore::new(builder.build()?, self.prefix.clone()));
        Ok(Arc::clone(state.built.entry(key).or_insert(client)))
    }

    fn reload_ca(&self, state: &mut State) {
        let content = content_of(self.ca_file.as_ref());
        if content == state.ca_content {
            return;
        }
        state.ca_content = content;
        match http::client(self.is_http, self.ca_file.as_ref()) {
            Ok(http) => {
                state.http = http;
                state.built.clear();
                tracing::info!("reloaded the CA of the archive's store");
            }
            Err(error) => tracing::warn!("keeping the previous CA of the archive's store: {error}"),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Only detects a change. `http::client` reports why a file is unreadable.
fn content_of(ca_file: Option<&String>) -> Option<Vec<u8>> {
    std::fs::read(ca_file?).ok()
}

fn with_endpoint(builder: AmazonS3Builder, endpoint: &Url) -> AmazonS3Builder {
    builder.with_config(Key::S3Endpoint, endpoint.as_str().trim_end_matches('/'))
}

/// `None` for an IP address. Providers' consoles show the endpoint with or without the bucket.
fn virtual_host(mut endpoint: Url, bucket: &str) -> Option<Url> {
    let domain = endpoint.domain()?;
    let domain = domain.strip_prefix(&format!("{bucket}.")).unwrap_or(domain);
    endpoint
        .set_host(Some(&format!("{bucket}.{domain}")))
        .ok()?;
    Some(endpoint)
}

fn endpoint_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(|url| {
        let is_uri = url.as_str().parse::<hyper::Uri>().is_ok();
        is_uri && ["http", "https"].contains(&url.scheme()) && !text.contains('@')
    });
    url.ok_or("the endpoint is invalid: expected https://HOST:PORT or http://HOST:PORT")
}
