//! Rehearses a promotion on a temporary local copy of the standby, for `etcd-syncer drill`.
//!
//! ```text
//! standby --snapshot--> etcd on this machine --promote--> report
//! ```

use std::fs::File;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_command::local_etcd::{LocalEtcd, POLL_EVERY, START_MAX, Workplace};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_net::client::{MemberStatus, Role};
use etcd_syncer_replica::StoredOptions;
use etcd_syncer_replica::standby::PeerPort;
use tokio::time::Instant;

use super::context::clusters::Clusters;
use super::context::lost_contact::LostContact;
use super::context::options::{Handover, Sharing};
use super::preflight::assess::assess;
use super::report::promotion::PromotionReport;
use super::report::step_timings::{FinishedStep, StepKind, StepLog};
use super::run_move::{Confirmed, run_move};
use super::step_order_and_deadlines::MoveKind;
use super::steps::prepare_switch::CatchUpMode;
use super::steps::raise_index::IndexGoal;

/// Promotes a copy of the standby. Neither the standby nor the primary is changed.
pub(crate) async fn drill(
    clusters: &Clusters,
    workplace: &Workplace,
    mut show: impl FnMut(&FinishedStep),
) -> Result<PromotionReport, Fatal> {
    let began = Instant::now();
    let directory = workplace.create_directory()?;
    let snapshot = directory.path().join("snapshot.db");
    let file = File::create(&snapshot)
        .map_err(|error| fatal![Cause::Failed, "cannot write a snapshot: {error}"])?;
    let standby = clusters.standby.connect(Role::STANDBY).await?;
    // Check the record now: on the copy, a refusal would be retried like a slow start.
    let mut connection = clusters.connect_standby().await?;
    let record = clusters
        .record(&mut connection.standby)
        .await?
        .ok_or_else(|| clusters.no_stream_error(connection.cluster))?;
    require_standby(record)?;
    // The copy does not accept the client certificate in place of a rejected password.
    connection.standby.cluster().check_password().await?;
    let bytes = standby.save(file).await?;
    let user = &clusters.standby.user;
    // With a password, the copy has the same one, and the certificate only admits this process.
    let is_login = clusters.standby.access == StandbyLogin::Certificate;
    let copy = LocalEtcd::start(workplace, &directory, &snapshot, is_login.then_some(user))?;
    // Downloading and restoring a large database can take longer than `START_MAX`.
    let started = Instant::now();
    // The copy is written like the standby, because that decides how long the margin takes.
    let is_ordered = has_ordered_writes(&clusters.standby, connection.cluster).await;
    let peer_port = is_ordered.then(|| copy.peer_port.clone());
    let standby = ClusterConfig {
        endpoints: vec![copy.url.clone()],
        session: clusters.standby.session.as_user(user).with_tls(Some(copy.tls.clone())),
        peer_port: peer_port.clone(),
        ..clusters.standby.clone()
    };
    let original = clusters.standby().await?;
    let stored = StoredOptions::read(original.cluster(), &clusters.stream).await?;
    let rehearsal = Clusters {
        force: true,
        // The copy has no clients.
        handover: Handover { are_clients_stopped: true, ..Handover::default() },
        sharing: Sharing {
            keeps_history: stored.compaction == CompactionPolicy::None,
            ..Sharing::default()
        },
        ..Clusters::of_standby(standby, clusters.stream.clone())
    };
    let mut assessment = loop {
        match assess(&rehearsal, MoveKind::Failover).await {
            Ok(promotable) => break promotable.assessment,
            Err(error) if started.elapsed() > START_MAX => return Err(copy.explain(&error)),
            Err(_) => tokio::time::sleep(POLL_EVERY).await,
        }
    };
    // The drill rehearses a loss of the primary at this moment.
    assessment.lost_contact = LostContact::default();
    let of_standby = original.cluster().status().await?;
    let of_host = rehearsal.standby().await?.cluster().status().await?;
    show(&copy_step(bytes, &of_standby, &of_host, began.elapsed()));
    let mut show = |step: &FinishedStep| show(&of_copy(step));
    // The copy has neither the raft index nor the flags of the real standby.
    let goal = IndexGoal::after(&assessment, &assessment.checkpoint, false);
    let tokens_hang = goal.forecast(clusters).await?.is_some();
    let confirmed = Confirmed {
        kind: MoveKind::Failover,
        mode: CatchUpMode::Exact,
        archive_end: None,
        readers: None,
    };
    let report = run_move(&rehearsal, &assessment, confirmed, StepLog::new(&mut show)).await?;
    show(&ordered_writes_step(peer_port.as_ref()));
    Ok(PromotionReport { tokens_hang, ..report })
}

async fn has_ordered_writes(standby: &ClusterConfig, cluster: ClusterId) -> bool {
    let Some(port) = &standby.peer_port else {
        return false;
    };
    port.probe(&standby.cluster(Role::STANDBY, Duration::ZERO), cluster).await;
    port.status().fallback.is_none()
}

fn ordered_writes_step(port: Option<&PeerPort>) -> FinishedStep {
    let proposed = port.map_or(0, |port| port.status().proposed);
    let what = message!["transactions that the copy got as ordered writes: {proposed}"];
    FinishedStep { id: "ordered-writes", what, seconds: 0.0, kind: StepKind::Detail }
}

/// Reports the copy with both versions of etcd. It warns if their minor versions differ.
fn copy_step(
    bytes: u64,
    standby: &MemberStatus,
    copy: &MemberStatus,
    took: Duration,
) -> FinishedStep {
    let minor = |status: &MemberStatus| status.parsed_version().map(Version::major_minor);
    let (theirs, ours) = (standby.version.escaped(), copy.version.escaped());
    let mut what = message!["copied the standby ({bytes} bytes) from etcd {theirs} to etcd {ours}"];
    let mut kind = StepKind::Progress;
    if minor(standby) != minor(copy) {
        kind = StepKind::Warning;
        what = message![
            what,
            ", so a real failover may behave differently",
            hint = "install the standby's version on this host, or select it with --etcd-dir"
        ];
    }
    FinishedStep { id: "standby-copied", what, seconds: took.as_secs_f64(), kind }
}

fn require_standby(record: StreamRecord) -> Result<(), Fatal> {
    if !record.promotion().is_some_and(|promotion| promotion.is_open()) {
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        "the standby was promoted, so there is none to fail over to",
        hint = "set up a standby for that cluster"
    ]
    .with_id("no-standby"))
}

/// Demotes the progress of the copy's promotion, which would read as if it changed the standby.
fn of_copy(step: &FinishedStep) -> FinishedStep {
    let kind = match step.kind {
        StepKind::Progress | StepKind::Detail => StepKind::Detail,
        StepKind::Warning => StepKind::Warning,
    };
    FinishedStep { kind, ..step.clone() }
}
