//! The manual's procedures that are too slow for `tests/program/manual_steps`, run in the same way.

#[path = "../../program/manual_steps/output.rs"]
mod output;
#[path = "../../program/manual_steps/page.rs"]
mod page;
#[path = "../../program/manual_steps/scenario.rs"]
mod scenario;

use anyhow::Result;

use self::scenario::Scenario;

#[tokio::test]
async fn rotate_ca() -> Result<()> {
    Scenario::read("soak", "rotate_ca")?.follow().await
}

#[tokio::test]
async fn replace_standby_member() -> Result<()> {
    Scenario::read("soak", "replace_standby_member")?
        .follow()
        .await
}
