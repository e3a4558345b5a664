//! Reads the steps back that the move of a flat stream prints.

use anyhow::{Context, Result};

#[derive(Debug)]
pub struct WayBack {
    /// Where the file is to be saved.
    pub path: String,
    /// The file with `sites`.
    pub file: String,
    /// The whole command.
    pub rejoin: String,
}

impl WayBack {
    pub fn printed_in(report: &str) -> Result<Self> {
        let read = || {
            let rejoin = report.split('`').find(|part| part.starts_with("etcd-syncer rejoin"))?;
            Some(Self {
                path: report.split_once("save the file below as ")?.1.split(',').next()?.to_owned(),
                file: report[report.find("\nsites:")?..].to_owned(),
                rejoin: rejoin.to_owned(),
            })
        };
        read().with_context(|| format!("no way back in {report}"))
    }
}
