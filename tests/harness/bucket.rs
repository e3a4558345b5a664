//! One interface to the servers of both kinds of bucket, so that the same tests run on each.

use anyhow::Result;

use super::archive::Archive;
use super::azurite::{AZURE_KEY, Azurite};
use super::s3::{S3, S3_SECRET};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    S3,
    Azure,
}

pub enum Bucket {
    S3(S3),
    Azure(Azurite),
}

impl Bucket {
    pub async fn start(provider: Provider) -> Result<Self> {
        Ok(match provider {
            Provider::S3 => Self::S3(S3::start().await?),
            Provider::Azure => Self::Azure(Azurite::start().await?),
        })
    }

    pub fn endpoint(&self) -> String {
        match self {
            Self::S3(s3) => s3.endpoint(),
            Self::Azure(azurite) => azurite.endpoint(),
        }
    }

    pub fn secret(&self) -> &'static str {
        match self {
            Self::S3(_) => S3_SECRET,
            Self::Azure(_) => AZURE_KEY,
        }
    }

    /// The archive in Azure is encrypted, so that one run on each provider covers both forms.
    pub fn archive_via(&self, endpoint: &str) -> Result<Archive> {
        match self {
            Self::S3(s3) => Archive::at(s3.url_via(endpoint))?.encrypted_on_request(),
            Self::Azure(azurite) => Archive::at(azurite.url_via(endpoint))?.encrypted(),
        }
    }

    pub async fn stop(&mut self) -> Result<()> {
        match self {
            Self::S3(s3) => s3.process.kill().map(drop),
            Self::Azure(azurite) => azurite.stop().await,
        }
    }

    pub async fn restart(&mut self) -> Result<()> {
        match self {
            Self::S3(s3) => s3.restart().await,
            Self::Azure(azurite) => azurite.restart().await,
        }
    }
}
