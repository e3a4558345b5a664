//! Keeps the client URLs of the primary's members in the data directory. A lost primary may return
//! with only members that `--primary-endpoints` does not list, and cannot be asked before. IO.

use std::convert::Infallible;
use std::io;

use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::service_files;
use etcd_syncer_source::Context;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

const FILE: &str = "primary-members.json";

#[derive(Serialize, Deserialize)]
struct KnownMembers {
    /// The list applies only while `--primary-endpoints` is unchanged.
    configured: Vec<String>,
    urls: Vec<String>,
}

/// Writes the file whenever the primary's member list changes.
pub(super) async fn record(context: &Context) -> Infallible {
    let mut members = context.control.primary_members.subscribe();
    let mut recorded = Vec::new();
    while let Some(primary) = &context.config.primary
        && members.changed().await.is_ok()
    {
        let urls = members.borrow().as_ref().map(|list| list.urls.clone());
        let Some(urls) = urls.filter(|urls| *urls != recorded) else {
            continue;
        };
        recorded.clone_from(&urls);
        let configured = primary.endpoints.clone();
        if let Err(error) = write(&context.config, &KnownMembers { configured, urls }) {
            tracing::warn!(%error, "cannot write {FILE}: only --primary-endpoints will be guarded");
        }
    }
    std::future::pending().await
}

/// The primary at its configured, discovered and recorded URLs.
pub(super) fn primary(context: &Context) -> Option<ClusterConfig> {
    let mut primary = context.primary_config()?;
    match read(&context.config) {
        Ok(known) if known.configured == context.config.primary.as_ref()?.endpoints => {
            primary.endpoints = primary.endpoints.into_iter().chain(known.urls).unique().collect();
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot read {FILE}: only --primary-endpoints are used");
        }
        Ok(_) | Err(_) => {}
    }
    Some(primary)
}

fn read(config: &Config) -> io::Result<KnownMembers> {
    Ok(serde_json::from_slice(&std::fs::read(config.data_dir.join(FILE))?)?)
}

fn write(config: &Config, known: &KnownMembers) -> io::Result<()> {
    service_files::replace(&config.data_dir.join(FILE), &serde_json::to_vec(known)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_list_is_read() {
        let stored = include_str!("../../fixtures/primary-members.json");
        let known: KnownMembers = serde_json::from_str(stored).unwrap();
        assert_eq!(known.configured, ["http://127.0.0.1:18001"]);
        let urls = [1, 2, 3].map(|member| format!("http://127.0.0.1:1800{member}"));
        itertools::assert_equal(known.urls.into_iter().sorted(), urls);
    }
}
