//! Two sites with the production guide's logins, two instances and the manual's hook.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Login, PATIENCE, Process, STREAM, Version, clusters, free_port,
    wait_same_keys_and_values,
};

use super::operator::{Operator, commands};
use crate::e2e::promote::write_client_data;

pub(super) struct Scene {
    // Field order is drop order: the instances must exit before their directory is deleted.
    instances: Vec<Process>,
    second_instance: String,
    pub(super) operator: Operator,
    pub(super) paris: Cluster,
    pub(super) berlin: Cluster,
    /// The last revision that clients saw in paris.
    pub(super) seen: i64,
}

pub(super) fn as_setting(flag: &str) -> String {
    flag.trim_start_matches('-').replacen('=', ": ", 1)
}

fn site(name: &str, cluster: &Cluster) -> Result<String> {
    let security = cluster.security().context("the cluster is not secured")?;
    let mut text = format!(
        "  {name}:\n    endpoints: {}\n    on-open: sh -e on-open.sh\n",
        cluster.endpoints()
    );
    for flag in security.primary_args()? {
        writeln!(
            text,
            "    {}",
            as_setting(&flag).trim_start_matches("primary-")
        )?;
    }
    if security.password().is_some() {
        text += "    password-file: password\n";
    }
    Ok(text)
}

/// The manual's hook, with a kubectl that prints its arguments.
fn hook() -> Result<String> {
    let blocks = commands("docs/guides/moving-clients.md")?;
    let script = blocks.iter().find(|block| block.starts_with("#!"));
    let script = script.context("the manual has no hook")?;
    Ok(format!("kubectl() {{ echo \"$@\"; }}\n{script}\n"))
}

impl Scene {
    /// Returns once berlin is the standby of paris, which has `members`. The file gets `settings`.
    pub(super) async fn start(members: usize, settings: &str) -> Result<Self> {
        let paris = Cluster::builder(Version::V3_5).secured(Login::ProductionPrimary);
        let berlin = Cluster::builder(Version::V3_6).secured(Login::ProductionStandby);
        let (paris, berlin) = clusters(paris.members(members), berlin).await?;
        let address = || anyhow::Ok(format!("127.0.0.1:{}", free_port()?));
        let (first, second) = (address()?, address()?);
        let config = format!(
            "stream: {STREAM}\ndata-dir: first\nlisten-status: {}\n\
             advertise-peer-url: https://{first}\n\
             replica-peer-urls: https://{first},https://{second}\n\
             {settings}\nsites:\n{}{}",
            address()?,
            site("paris", &paris)?,
            site("berlin", &berlin)?,
        );
        let operator = Operator::new(&berlin, &config)?;
        std::fs::write(operator.terminal.directory().join("on-open.sh"), hook()?)?;
        operator.enter("etcd-syncer attach --to berlin").await?;
        let mut scene = Self {
            instances: Vec::new(),
            second_instance: format!(
                "etcd-syncer run --data-dir=second --advertise-peer-url=https://{second} \
                 --listen-status={}",
                address()?
            ),
            operator,
            // Use one member: up to 3.5, another member may not know the login's token yet.
            seen: write_client_data(&paris.client_of(0).await?).await?,
            paris,
            berlin,
        };
        scene.start_instances()?;
        scene.wait_in_sync(&scene.paris, &scene.berlin).await?;
        Ok(scene)
    }

    pub(super) fn start_instances(&mut self) -> Result<()> {
        for command in ["etcd-syncer run", &self.second_instance] {
            self.instances.push(self.operator.terminal.start(command)?);
        }
        Ok(())
    }

    pub(super) async fn stop_instances(&mut self) -> Result<()> {
        while let Some(mut instance) = self.instances.pop() {
            instance.terminate(PATIENCE).await?;
        }
        Ok(())
    }

    pub(super) fn open(&mut self, runbook: &str) -> Result<()> {
        self.operator.open(&format!("deploy/runbooks/{runbook}"))
    }

    async fn wait_in_sync(&self, primary: &Cluster, standby: &Cluster) -> Result<()> {
        let status = self
            .operator
            .repeat_until_success("etcd-syncer status")
            .await;
        status.with_context(|| self.instances[0].log_excerpt())?;
        Box::pin(wait_same_keys_and_values(primary, standby, PATIENCE)).await?;
        standby.require_auth().await?;
        Ok(())
    }

    /// Fails unless a write to `primary` reaches `standby`.
    pub(super) async fn assert_replicates(
        &self,
        primary: &Cluster,
        standby: &Cluster,
    ) -> Result<()> {
        let value = fastrand::u64(..).to_string();
        primary
            .client_of(0)
            .await?
            .put("probe", &*value, None)
            .await?;
        self.wait_in_sync(primary, standby).await?;
        // In a standby, the write would have been reverted.
        ensure!(read(primary, "probe").await? == Some(value));
        Ok(())
    }
}

pub(super) async fn read(cluster: &Cluster, key: &str) -> Result<Option<String>> {
    let found = cluster.client_of(0).await?.get(key, None).await?;
    let value = found.kvs().first().map(|entry| entry.value_str());
    Ok(value.transpose()?.map(str::to_owned))
}
