//! A connection to one endpoint, with raw gRPC calls for the requests that `etcd-client` lacks.

use std::sync::Arc;

use bytes::Bytes;
use etcd_client::Client;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Status, Streaming};

use super::auth_token::{Token, WithToken};
use super::grpc_codec::{self, Encode, RawCodec};

/// The largest accepted response. etcd accepts no request above 512 MiB, so no value is larger.
pub const RESPONSE_BYTES_MAX: usize = 512 << 20;

#[derive(Clone)]
pub struct Connection {
    /// The `etcd-client` client, shared because it is large and every request clones the
    /// connection.
    pub client: Arc<Client>,
    pub(super) channel: WithToken,
    pub(super) endpoint: Arc<str>,
    pub(super) leader_required: bool,
}

impl Connection {
    /// Sends one raw protobuf request to a gRPC path such as `/etcdserverpb.Auth/UserAdd`.
    pub async fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let response = self.call_encoded(path, grpc_codec::encode(request)).await?;
        grpc_codec::decode(response)
    }

    /// Not generic, so that tonic's client is compiled once and not for each type of message.
    fn call_encoded(
        &self,
        path: &'static str,
        request: Encode,
    ) -> BoxFuture<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            let mut grpc = self.ready().await?;
            let path = PathAndQuery::from_static(path);
            let response = grpc.unary(self.with_metadata(request), path, RawCodec);
            Ok(response.await?.into_inner())
        })
    }

    /// Opens a bidirectional stream of raw protobuf messages.
    pub(super) async fn open_stream(
        &self,
        path: &'static str,
        requests: impl Stream<Item = Encode> + Send + 'static,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut grpc = self.ready().await?;
        let path = PathAndQuery::from_static(path);
        let response = grpc.streaming(self.with_metadata(requests), path, RawCodec);
        Ok(response.await?.into_inner())
    }

    /// The same TCP connection, on which `call` sends another token and requires no leader.
    pub(super) fn with_token(&self, token: Token) -> Self {
        let mut connection = self.clone();
        connection.channel.token = token;
        connection.leader_required = false;
        connection
    }

    async fn ready(&self) -> Result<Grpc<WithToken>, Status> {
        let mut grpc =
            Grpc::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        grpc.ready().await.map_err(|error| {
            let mut status = Status::unavailable(error.to_string());
            status.set_source(error.into());
            status
        })?;
        Ok(grpc)
    }

    fn with_metadata<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if self.leader_required {
            let value = tonic::metadata::MetadataValue::from_static("true");
            request.metadata_mut().insert("hasleader", value);
        }
        request
    }
}
