//! Keeps the clients of a bucket, and finds out which form of request its store accepts: a rejected
//! request is repeated in another form. IO.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use etcd_syncer_base::text::Message;
use etcd_syncer_net::error_chain::with_causes;
use object_store::ObjectStore;
use object_store::client::HttpClient;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use parking_lot::Mutex;

use super::azure::Azure;
use super::credentials::Variables;
use super::http::{self, Connector, Patience};
use super::location::{Api, Bucket};
use super::response::is_rejection;
use super::s3::S3;
use super::service::{Form, Operation, Service, Transport};

pub(super) struct Clients {
    pub(super) service: Box<dyn Service>,
    prefix: Path,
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
        let service: Box<dyn Service> = match bucket.api {
            Api::S3 => Box::new(S3::new(bucket, variables)?),
            Api::Azure => Box::new(Azure::new(bucket, variables)?),
        };
        let Transport { is_http, ca_file } = service.transport();
        let clients = Self {
            state: Mutex::new(State {
                ca_content: content_of(ca_file.as_ref()),
                http: http::client(*is_http, ca_file.as_ref())?,
                accepted: None,
                built: BTreeMap::new(),
            }),
            service,
            prefix,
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
        let accepted = self.state.lock().accepted.clone();
        let form = accepted.clone().unwrap_or_default();
        let error = match send(self.client(&form, patience)?).await {
            Ok(response) => {
                self.state.lock().accepted.get_or_insert(form);
                return Ok(response);
            }
            Err(error) => error,
        };
        let other = self.service.other_form(operation, accepted.as_ref());
        let Some(other) = other.filter(|_| is_rejection(&error)) else {
            return Err(error);
        };
        // The virtual host may not exist, which is no reason to wait.
        let response = send(self.client(&other, Patience::Brief)?).await.map_err(|_| error)?;
        self.state.lock().accepted = Some(other);
        Ok(response)
    }

    fn client(
        &self,
        form: &Form,
        patience: Patience,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        let key = (form.clone(), patience);
        let mut state = self.state.lock();
        self.reload_ca(&mut state);
        if self.service.reload_credentials() {
            state.built.clear();
        }
        if let Some(client) = state.built.get(&key) {
            return Ok(Arc::clone(client));
        }
        let connector = Connector { client: state.http.clone(), patience };
        let objects = self.service.build(form, connector)?;
        let client = Arc::new(PrefixStore::new(objects, self.prefix.clone()));
        Ok(Arc::clone(state.built.entry(key).or_insert(client)))
    }

    fn reload_ca(&self, state: &mut State) {
        let Transport { is_http, ca_file } = self.service.transport();
        let content = content_of(ca_file.as_ref());
        if content == state.ca_content {
            return;
        }
        state.ca_content = content;
        match http::client(*is_http, ca_file.as_ref()) {
            Ok(http) => {
                state.http = http;
                state.built.clear();
                tracing::info!("reloaded the CA of the archive's store");
            }
            Err(error) => tracing::warn!("keeping the previous CA of the archive's store: {error}"),
        }
    }
}

/// Only detects a change. `http::client` reports why a file is unreadable.
fn content_of(ca_file: Option<&String>) -> Option<Vec<u8>> {
    std::fs::read(ca_file?).ok()
}
