//! The benchmark's "reading" part: the CPU time of `history` and `show` for a snapshot, beside
//! etcd's own tools, for three shapes of data.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer_harness::{Cluster, binary, repository};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use crate::load::value;
use crate::setup::Setup;

const PREFIX: &str = "/registry/";
const RUNS: usize = 3;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) enum Shape {
    /// Values of 64 bytes, under keys in no order.
    SmallKeys,
    /// Texts of 20 lines with 50 bytes each.
    Texts,
    Deployments,
}

#[derive(Debug, Serialize)]
pub(crate) struct Cost {
    pub(crate) shape: Shape,
    pub(crate) keys: u64,
    pub(crate) what: &'static str,
    /// The median, including the member's time for a request.
    pub(crate) cpu_seconds: f64,
}

pub(crate) async fn run(setup: &Setup) -> Result<Vec<Cost>> {
    let many = 4 * setup.conditions.keys;
    let mut costs = Vec::new();
    for (shape, keys) in [
        (Shape::SmallKeys, many),
        (Shape::SmallKeys, many / 10),
        (Shape::Texts, many / 4),
        (Shape::Deployments, many / 10),
        (Shape::Deployments, many / 100),
    ] {
        let mut primary = setup.standby().start().await?;
        fill(&primary, shape, keys).await?;
        let directory = tempfile::tempdir()?;
        primary.save(0, &directory.path().join("saved.db")).await?;
        let etcdctl = setup.binaries.etcdctl.as_path();
        let etcdutl = etcdctl.with_file_name("etcdutl");
        let own = Path::new(binary());
        let get = format!(
            "get --prefix {PREFIX} --command-timeout=1m --endpoints={}",
            primary.endpoints()
        );
        for (what, program, line) in [
            ("`etcdutl snapshot status`", etcdutl.as_path(), "snapshot status saved.db".to_owned()),
            ("`history`", own, format!("history --snapshot=saved.db --prefix={PREFIX}")),
            ("`show` of one key", own, format!("show --snapshot=saved.db {}", key(0))),
            ("`etcdctl get` and etcd", etcdctl, get),
            ("`show` of the prefix", own, format!("show --snapshot=saved.db --prefix={PREFIX}")),
        ] {
            let mut times = Vec::new();
            for _ in 0..RUNS {
                let before = primary.process(0)?.cpu_seconds()?;
                let time = cpu_seconds(program, &line, directory.path())?;
                let served = if program == etcdctl {
                    primary.process(0)?.cpu_seconds()? - before
                } else {
                    0.0
                };
                times.push(time + served);
            }
            times.sort_by(f64::total_cmp);
            costs.push(Cost { shape, keys, what, cpu_seconds: times[RUNS / 2] });
        }
    }
    Ok(costs)
}

fn key(number: u64) -> String {
    let name = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!("{PREFIX}deployments/team-{}/{name:016x}", number % 100)
}

fn letters(bytes: usize) -> Vec<u8> {
    value(bytes).iter().map(|byte| b'a' + byte % 26).collect()
}

async fn fill(primary: &Cluster, shape: Shape, keys: u64) -> Result<()> {
    let object = std::fs::read(repository().join("fixtures/kubernetes/deployment.stored"))?;
    let client = primary.client().await?;
    let puts = stream::iter(0..keys).map(|number| {
        let value = match shape {
            Shape::SmallKeys => letters(64),
            Shape::Texts => Vec::from_iter((0..20).map(|_| letters(49))).join(&b'\n'),
            Shape::Deployments => object.clone(),
        };
        let put = Txn::new().and_then([TxnOp::put(key(number), value, None)]);
        let mut kv = client.kv_client();
        async move { kv.txn(put).await.map(drop) }
    });
    Ok(puts.buffer_unordered(256).try_collect().await?)
}

/// The user and system time of a command, as the shell measures it.
fn cpu_seconds(program: &Path, line: &str, directory: &Path) -> Result<f64> {
    let script = "TIMEFORMAT='%3U %3S'; time \"$@\" > /dev/null";
    let mut bash = std::process::Command::new("bash");
    bash.args(["-c", script, "bash"]).arg(program).args(line.split(' '));
    let output = bash.current_dir(directory).stdin(Stdio::null()).output()?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{line}: {errors}");
    let times = errors.lines().last().context("no times")?.split(' ');
    Ok(times.map(str::parse::<f64>).sum::<Result<f64, _>>()?)
}
