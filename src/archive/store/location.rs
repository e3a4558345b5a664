//! Parses the URL of an archive. Pure.

use std::fmt;
use std::path::PathBuf;

use etcd_syncer_base::text::{Message, message};
use reqwest::Url;

/// Displayed as its URL, which contains no secret.
#[derive(Clone, Debug)]
pub struct Location {
    url: Url,
    pub(super) kind: Kind,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Directory(PathBuf),
    Bucket(Bucket),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Api {
    #[default]
    S3,
    Azure,
}

/// A bucket, or a container in Azure. Whatever is `None` comes from the environment.
#[derive(Clone, Debug, Default)]
pub(super) struct Bucket {
    pub(super) api: Api,
    pub(super) name: String,
    /// Percent-encoded.
    pub(super) prefix: String,
    pub(super) endpoint: Option<String>,
    /// Only for S3.
    pub(super) region: Option<String>,
    /// Only for Azure.
    pub(super) account: Option<String>,
    pub(super) credentials_file: Option<String>,
    pub(super) ca_file: Option<String>,
}

const EXPECTED: &str = "expected file:///ABSOLUTE/PATH, s3://BUCKET/PREFIX or \
                        az://CONTAINER/PREFIX?account=NAME";

impl Location {
    pub fn is_directory(&self) -> bool {
        matches!(self.kind, Kind::Directory(_))
    }

    /// No error quotes the text, which may contain a misplaced secret.
    pub fn parse(text: &str) -> Result<Self, Message> {
        let text = text.trim();
        let url = Url::from_file_path(text).or_else(|()| Url::parse(text));
        let url = url.map_err(|_| EXPECTED)?;
        let kind = match url.scheme() {
            _ if url.fragment().is_some() => return Err(EXPECTED.into()),
            "file" if url.query().is_none() => {
                Kind::Directory(url.to_file_path().map_err(|()| EXPECTED)?)
            }
            "s3" if text.contains('@') => {
                return Err(message![
                    "the URL must not contain credentials",
                    hint = "set AWS_ACCESS_KEY_ID \
                            and AWS_SECRET_ACCESS_KEY, or append ?credentials-file=FILE"
                ]);
            }
            "s3" if url.port().is_none() => Kind::Bucket(Bucket::of(&url, Api::S3)?),
            "az" if url.port().is_none() && !text.contains('@') => {
                Kind::Bucket(Bucket::of(&url, Api::Azure)?)
            }
            _ => return Err(EXPECTED.into()),
        };
        Ok(Self { url, kind })
    }

    /// The URL and the name of the stream whose directory is at `path` below this location.
    pub(super) fn of_stream_at(&self, path: &str) -> Option<(Url, String)> {
        let directory = format!("{}/{path}", self.url.path().trim_end_matches('/'));
        let (parent, stream) = directory.trim_end_matches('/').rsplit_once('/')?;
        let mut url = self.url.clone();
        url.set_path(parent);
        Some((url, stream.to_owned()))
    }
}

impl Bucket {
    fn of(url: &Url, api: Api) -> Result<Self, Message> {
        let mut bucket = Self {
            api,
            name: url.host_str().ok_or(EXPECTED)?.to_owned(),
            prefix: url.path().to_owned(),
            ..Self::default()
        };
        for (name, value) in url.query_pairs() {
            *match &*name {
                "endpoint" => &mut bucket.endpoint,
                "region" if api == Api::S3 => &mut bucket.region,
                "account" if api == Api::Azure => &mut bucket.account,
                "credentials-file" => &mut bucket.credentials_file,
                "ca-file" => &mut bucket.ca_file,
                _ => {
                    let own = match api {
                        Api::S3 => "region",
                        Api::Azure => "account",
                    };
                    return Err(message![
                        "unknown parameter",
                        hint = "the parameters are endpoint, {own}, credentials-file and ca-file"
                    ]);
                }
            } = Some(value.into_owned());
        }
        Ok(bucket)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(f)
    }
}
