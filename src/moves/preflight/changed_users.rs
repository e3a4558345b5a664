//! Keeps `switch` and `promote` from silently opening a standby whose users differ from the
//! primary's. A switchover refuses while clients are still being served, and a failover warns.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::probes::stray_users::ReplicatedUsers;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::standby::Auth as _;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;

/// A larger snapshot would delay the switchover, and could fill the temporary directory.
const SNAPSHOT_BYTES_MAX: u64 = 256 << 20;

const ROOT_SKIPPED: &str = "if the instances log in to the standby as \"root\", as this command \
                            does, ROOT'S PASSWORD IS NOT REPLICATED: the standby keeps its own";

#[derive(Default)]
struct Findings {
    /// The changes that another client has certainly made.
    changes: Vec<String>,
    warnings: Vec<Message>,
}

pub(super) async fn check(
    clusters: &Clusters,
    assessment: &Assessment,
    is_planned: bool,
) -> Result<Vec<Caveat>, Fatal> {
    if !clusters.standby.session.has_user() || !assessment.checkpoint.is_consistent() {
        return Ok(Vec::new());
    }
    let can_wait = is_planned && assessment.primary.accepts_writes();
    let primary = clusters.primary.as_ref().filter(|_| can_wait);
    let found = compare(clusters, primary).await.unwrap_or_else(|error| Findings {
        changes: Vec::new(),
        warnings: vec![message!["could not check the standby's users: ", error]],
    });
    if !found.changes.is_empty() {
        return Err(fatal![
            Cause::Failed,
            "another client has changed the standby's users: ",
            found.changes.join("; "),
            hint = "first run ",
            Command::syncer("check --repair")
        ]
        .with_id("standby-users-changed"));
    }
    let warnings = found.warnings.into_iter();
    Ok(warnings.map(|text| Caveat::new("users", text)).collect())
}

async fn compare(clusters: &Clusters, primary: Option<&ClusterConfig>) -> Result<Findings, Fatal> {
    let mut found = Findings::default();
    let mut standby = clusters.standby().await?;
    if !standby.is_auth_enabled().await? {
        return Ok(found);
    }
    let recorded = clusters.recorded(&mut standby).await?;
    let Some(replicated) = ReplicatedUsers::of(&recorded, &clusters.standby) else {
        return Ok(found);
    };
    drop(recorded);
    if replicated.skips_root() {
        found.warnings.push(ROOT_SKIPPED.into());
    }
    let strays = replicated.stray_users(&mut standby, primary).await?;
    found.changes = strays.confirmed;
    if !strays.suspected.is_empty() {
        found.warnings.push(message![
            "compared with the primary's users at the checkpoint, ",
            strays.suspected.join("; "),
            hint = "unless that is intended, correct it after the promotion"
        ]);
    }
    let Some(primary) = primary else {
        return Ok(found);
    };
    let comparing = replicated.stray_passwords(standby.cluster(), primary, SNAPSHOT_BYTES_MAX);
    match comparing.await {
        Ok(passwords) => found.changes.extend(passwords.descriptions()),
        Err(error) => found.warnings.push(message![
            "the standby's passwords were not compared: ",
            error.message.cause(),
            hint = "compare them with ",
            Command::syncer("check")
        ]),
    }
    Ok(found)
}
