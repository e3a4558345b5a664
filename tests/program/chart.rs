//! Runs the checks of the Helm chart, the kustomize overlays and the image, as `make chart` does.

use std::process::Command;

use anyhow::{Context, Result, ensure};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/kubernetes/chart.sh");

#[test]
fn the_chart_and_the_overlays_render_correctly() -> Result<()> {
    let status = Command::new(SCRIPT).status().context(SCRIPT)?;
    ensure!(status.success(), "chart.sh: {status}");
    Ok(())
}
