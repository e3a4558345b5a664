//! An S3 server in memory, which counts its requests. MinIO would need an hour and gigabytes of disk
//! for the objects of an old archive. It has the operations that etcd-syncer uses, and no login.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use bytes::Bytes;
use reqwest::Url;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;
use xxhash_rust::xxh3::xxh3_64;

use super::test_dir::TestDir;

const PAGE_OBJECTS: usize = 1000;

#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    pub all: u64,
    pub listings: u64,
    pub segment_uploads: u64,
    /// `None` until a segment has been uploaded.
    pub listings_before_upload: Option<u64>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) objects: BTreeMap<String, Bytes>,
    /// The parts of unfinished uploads, by their object and number.
    parts: BTreeMap<String, BTreeMap<u32, Bytes>>,
    requests: Requests,
}

pub struct MemoryS3 {
    state: Arc<Mutex<State>>,
    port: u16,
    directory: TestDir,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

impl MemoryS3 {
    /// Each request takes `latency`.
    pub async fn start(latency: Duration) -> Result<Self> {
        let directory = TestDir::new("memory-s3")?;
        let keys = "[default]\naws_access_key_id=tester\naws_secret_access_key=unchecked";
        std::fs::write(directory.path().join("credentials"), keys)?;
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let router = axum::Router::new().fallback(move |request: Request| async move {
            let response = respond(&shared, request).await;
            tokio::time::sleep(latency).await;
            response.unwrap_or_else(|error| {
                (StatusCode::BAD_REQUEST, error.to_string()).into_response()
            })
        });
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        let serving = tokio::spawn(axum::serve(listener, router).into_future());
        Ok(Self { state, port, directory, _task: AbortOnDropHandle::new(serving) })
    }

    /// The value of `--archive`.
    pub fn url(&self) -> String {
        format!(
            "s3://bucket/etcd?endpoint=http://127.0.0.1:{}&credentials-file={}",
            self.port,
            self.directory.path().join("credentials").display()
        )
    }

    /// The requests since the previous call.
    pub fn take_requests(&self) -> Requests {
        std::mem::take(&mut self.state().requests)
    }

    pub fn has_summary(&self) -> bool {
        let state = self.state();
        let notes = state.objects.range(format!("etcd/{}/v2/", crate::STREAM)..);
        notes.into_iter().any(|(name, _)| name.contains("/summary/"))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn respond(state: &Mutex<State>, request: Request) -> Result<Response> {
    let (head, body) = request.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await?;
    let url = Url::parse(&format!("http://store{}", head.uri))?;
    let query: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    let name = url.path().strip_prefix("/bucket").context("no bucket")?;
    let name = name.trim_start_matches('/');
    let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
    state.requests.all += 1;
    Ok(if query.contains_key("list-type") {
        state.requests.listings += 1;
        state.list(&query).into_response()
    } else if query.contains_key("delete") {
        state.delete(std::str::from_utf8(&body)?).into_response()
    } else if query.contains_key("uploads") || query.contains_key("uploadId") {
        state.upload_in_parts(name, &query, body)?
    } else if head.method == Method::PUT {
        state.put(name, body)
    } else {
        state.get(name, head.headers.contains_key("range"))
    })
}

fn e_tag(content: &[u8]) -> String {
    format!("\"{:016x}\"", xxh3_64(content))
}

impl State {
    fn put(&mut self, name: &str, content: Bytes) -> Response {
        if name.contains("/log/") {
            let requests = &mut self.requests;
            requests.segment_uploads += 1;
            requests.listings_before_upload.get_or_insert(requests.listings);
        }
        let response = [("etag", e_tag(&content))].into_response();
        self.objects.insert(name.to_owned(), content);
        response
    }

    fn upload_in_parts(
        &mut self,
        name: &str,
        query: &BTreeMap<String, String>,
        body: Bytes,
    ) -> Result<Response> {
        if query.contains_key("uploads") {
            return Ok("<Result><UploadId>1</UploadId></Result>".into_response());
        }
        if let Some(number) = query.get("partNumber") {
            let parts = self.parts.entry(name.to_owned()).or_default();
            parts.insert(number.parse()?, body);
            return Ok([("etag", "\"part\"")].into_response());
        }
        let parts = self.parts.remove(name).context("no parts")?;
        let content = Vec::from_iter(parts.into_values()).concat();
        let response = format!("<Result><ETag>{}</ETag></Result>", e_tag(&content));
        self.objects.insert(name.to_owned(), content.into());
        Ok(response.into_response())
    }

    /// The only range that etcd-syncer requests is the first byte.
    fn get(&self, name: &str, has_range: bool) -> Response {
        let Some(content) = self.objects.get(name) else {
            return (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>")
                .into_response();
        };
        let headers = [
            ("etag", e_tag(content)),
            ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT".to_owned()),
        ];
        if !has_range {
            return (headers, content.clone()).into_response();
        }
        let range = [("content-range", format!("bytes 0-0/{}", content.len()))];
        (StatusCode::PARTIAL_CONTENT, headers, range, content.slice(..1)).into_response()
    }

    fn delete(&mut self, request: &str) -> String {
        let mut deleted = String::new();
        for (name, _) in request.split("<Key>").filter_map(|rest| rest.split_once("</Key>")) {
            self.objects.remove(name);
            write!(deleted, "<Deleted><Key>{name}</Key></Deleted>").unwrap();
        }
        format!("<DeleteResult>{deleted}</DeleteResult>")
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let after = query.get("continuation-token").or(query.get("start-after"));
        let mut after = after.map_or(prefix, String::as_str).max(prefix).to_owned();
        let mut rows = String::new();
        if query.contains_key("delimiter") {
            while let Some(directory) = self.next_directory(prefix, &after) {
                write!(rows, "<CommonPrefixes><Prefix>{directory}/</Prefix></CommonPrefixes>")
                    .unwrap();
                // The character after the slash.
                after = format!("{directory}0");
            }
            return format!("<ListBucketResult>{rows}</ListBucketResult>");
        }
        for (place, (name, content)) in
            self.objects_after(prefix, &after).take(PAGE_OBJECTS).enumerate()
        {
            if place + 1 == PAGE_OBJECTS {
                rows.insert_str(
                    0,
                    &format!("<NextContinuationToken>{name}</NextContinuationToken>"),
                );
            }
            write!(
                rows,
                "<Contents><Key>{name}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>\
                 <ETag>{}</ETag><Size>{}</Size></Contents>",
                e_tag(content),
                content.len()
            )
            .unwrap();
        }
        format!("<ListBucketResult>{rows}</ListBucketResult>")
    }

    pub(crate) fn objects_after<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = (&'a String, &'a Bytes)> + use<'a> {
        let later = self.objects.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        later.take_while(move |(name, _)| name.starts_with(prefix))
    }

    fn next_directory(&self, prefix: &str, after: &str) -> Option<String> {
        let mut names = self.objects_after(prefix, after);
        let (directory, _) = names.find_map(|(name, _)| name[prefix.len()..].split_once('/'))?;
        Some(format!("{prefix}{directory}"))
    }
}
