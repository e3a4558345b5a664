//! Drives the Go consistency checker in `clients/judge/`, and checks its verdict against what the
//! report of a switchover or failover announced.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use etcd_syncer_harness::{CertificateSpec, Cluster, Version};
use serde::Deserialize;
use serde_json::Value;

use etcd_syncer_harness::go_client::GoClient;

pub(super) const JUDGE: &str = "clients/judge";

#[derive(Debug, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) violations: BTreeMap<String, Finding>,
    /// Counts of requests and events by kind, and of anomalies that the documentation allows.
    #[serde(flatten)]
    pub(crate) counts: BTreeMap<String, usize>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Finding {
    pub(super) count: usize,
    #[allow(dead_code, reason = "printed when a test fails")]
    example: String,
}

impl Verdict {
    fn excuse(&mut self, kind: &str) {
        let found = self.violations.remove_entry(kind);
        self.counts.extend(found.map(|(kind, finding)| (kind, finding.count)));
    }
}

pub(crate) struct Clients {
    program: GoClient,
    version: Version,
    /// Whether a move has reported merged revisions, which allows mod revisions to differ.
    has_merged: bool,
    /// Whether a cluster was compacted since the last verdict, by the test or by a move that
    /// reported it.
    is_compacted: bool,
}

impl Clients {
    /// With TLS, the clients authenticate to both clusters as root, with a certificate from the
    /// primary's CA. The standby accepts that certificate after its next restart.
    pub(crate) async fn connect(
        primary: &Cluster,
        standby: &mut Cluster,
        version: Version,
    ) -> Result<Self> {
        Self::connect_via(&primary.client_address(0)?, primary, standby, version).await
    }

    /// Like `connect`, but through another address of the primary.
    pub(crate) async fn connect_via(
        address: &str,
        primary: &Cluster,
        standby: &mut Cluster,
        version: Version,
    ) -> Result<Self> {
        let mut args = vec![address.to_owned()];
        if let Some((primary_tls, standby_tls)) = primary.security().zip(standby.security()) {
            let both = format!("{}.both", standby_tls.ca_file());
            std::fs::write(&both, format!("{}{}", primary_tls.ca.pem(), standby_tls.ca.pem()))?;
            let root = primary_tls.issue_like(&CertificateSpec::new("root", &[]), "judge")?;
            standby.add_arg(&format!("--trusted-ca-file={both}"));
            args.push(both);
            args.extend([root.cert, root.key].map(|file| file.display().to_string()));
        }
        Ok(Self {
            program: GoClient::start(JUDGE, &args).await?,
            version,
            has_merged: false,
            is_compacted: false,
        })
    }

    /// Starts the clients, with this pause after each request.
    pub(crate) async fn begin_paced(&mut self, pause: Duration) -> Result<()> {
        let command = format!("begin {}ms", pause.as_millis());
        self.program.send_command(&command).await.map(drop)
    }

    pub(super) async fn burst(&mut self) -> Result<()> {
        self.program.send_command("burst 10s").await.map(drop)
    }

    /// Makes the checker save the primary's history, so that the primary can be compacted.
    pub(crate) async fn archive(&mut self) -> Result<()> {
        self.is_compacted = true;
        self.program.send_command("archive").await.map(drop)
    }

    /// Moves the clients to the standby. With `may_lose`, writes after the report's revision may be
    /// missing there.
    pub(crate) async fn move_to(
        &mut self,
        standby: &Cluster,
        report: &Value,
        may_lose: bool,
    ) -> Result<()> {
        let member = standby.current_members()[0];
        let mut command = format!("move {}", standby.client_address(member)?);
        if may_lose {
            command += &format!(" {}", report["revision"]);
        }
        let is_reported = |impact| {
            report["clients"].as_str().is_some_and(|reported| reported.starts_with(impact))
        };
        self.has_merged |= is_reported("merged");
        self.is_compacted |= !is_reported("same");
        self.program.send_command(&command).await.map(drop)
    }

    /// Stops the clients and checks their recorded history. Both clusters must be reachable.
    pub(crate) async fn verdict(&mut self) -> Result<Verdict> {
        let mut verdict: Verdict =
            serde_json::from_value(self.program.send_command("verdict").await?)?;
        if self.has_merged {
            verdict.excuse("other mod revision in an old read");
            verdict.excuse("put repeated in a move");
        }
        let count = verdict.counts["compacted_watches"];
        if !std::mem::take(&mut self.is_compacted) && count > 0 {
            let example = "the report promised that watches stay valid".to_owned();
            verdict
                .violations
                .insert("unannounced compaction".to_owned(), Finding { count, example });
        }
        // etcd 3.4.23 drops the delete events of its compact revision.
        if self.version == Version::V3_4 && count > 0 {
            verdict.excuse("missed delete in the first revision");
        }
        Ok(verdict)
    }
}
