//! Keeps `switch` and `promote` from silently opening a standby that has stray writes: changes that
//! other clients made to replicated keys.
//!
//! ```text
//! before the freeze   switch waits until the running instance has repaired them
//! after the fence     the command repairs later ones, and any that no instance has seen
//! after the opening   the command lists those made during the promotion
//! ```

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_replica::standby::shared::KeySample;
use etcd_syncer_replica::standby::{EtcdStandby, Standby};
use etcd_syncer_replica::{
    Promoting, Watermark, WatermarkReading, temporary_stray_file, unverified_keys,
};
use tokio::time::Instant;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::step_timings::{Outcome, StepLog};

const REPAIRED_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The timeout for listing late stray writes. It is short because the standby is already open and
/// the command has steps left.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);

/// The keys that may have stray writes.
struct Unverified {
    keys: KeySample,
    /// The point up to which the standby was examined.
    until: Option<Watermark>,
}

async fn unverified(clusters: &Clusters, standby: &mut EtcdStandby) -> Result<Unverified, Fatal> {
    let checkpoint = clusters.checkpoint(standby).await?;
    let scope = checkpoint.checked_scope()?;
    let (keys, until) = unverified_keys(standby, &clusters.stream, &scope).await?;
    Ok(Unverified { keys: KeySample::of(keys.iter()), until })
}

/// Waits until the running instance has repaired all stray writes, and returns the point up to
/// which the standby is verified.
pub(crate) async fn wait_for_repair(clusters: &Clusters) -> Result<Option<Watermark>, Fatal> {
    let mut standby = clusters.standby().await?;
    let began = Instant::now();
    loop {
        let Unverified { keys, until } = unverified(clusters, &mut standby).await?;
        if keys.count == 0 {
            return Ok(until);
        }
        if began.elapsed() > REPAIRED_WITHIN {
            return Err(fatal![
                Cause::Failed,
                "another client wrote to {keys} in the standby, and the repair did not finish \
                 within {REPAIRED_WITHIN:?}, so the primary was not frozen",
                hint = "stop that client, check `etcd-syncer status` for what blocks the repair, \
                        and run this command again"
            ]);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// The caveat about stray writes that are not repaired yet. A failure does not block a failover.
pub(crate) async fn caveat(clusters: &Clusters) -> Result<Option<Message>, Fatal> {
    let mut standby = clusters.standby().await?;
    Ok(match unverified(clusters, &mut standby).await {
        Ok(Unverified { keys, .. }) => (keys.count > 0).then(|| {
            message![
                "ANOTHER CLIENT WROTE TO THE STANDBY: {keys}. Its writes will be saved to a file \
                 and reverted where the primary's value is still available"
            ]
        }),
        Err(error) => Some(message!["could not check for stray writes: ", error]),
    })
}

/// Saves and repairs the stray writes in a fenced standby, and lists the keys in `steps`.
///
/// # Errors
/// If some remain unrepaired while clients can still return to the frozen primary. That error ends
/// with `choices`.
pub(crate) async fn repair(
    clusters: &Clusters,
    assessment: &Assessment,
    promoting: &mut Promoting<EtcdStandby>,
    since: Option<Watermark>,
    choices: &Message,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    // Skip a lost primary, where each request would wait for its timeout.
    let primary = clusters.primary.as_ref().filter(|_| assessment.primary.has_quorum());
    let primary = primary.map(|primary| primary.members());
    let path = temporary_stray_file();
    let report = promoting.repair_strays(since, primary.as_ref(), &path).await?;
    let repaired = KeySample::of(report.repaired.iter());
    let left = KeySample::of(report.left.iter());
    let file = path.display();
    if repaired.count > 0 {
        steps.warning(
            "stray-writes-repaired",
            format!("repaired stray writes to {repaired}; they are saved in {file}"),
        );
    }
    if left.count == 0 {
        return Ok(());
    }
    let why = match report.save_error {
        Some(error) => format!("they cannot be saved ({error}; set TMPDIR)"),
        None => format!("the primary's values are not available; they are saved in {file}"),
    };
    let message = format!("STRAY WRITES ARE NOT REPAIRED in {left}: {why}");
    let is_frozen = promoting.record().checkpoint.frozen.is_some();
    if is_frozen && primary.is_some() && !clusters.recovery.accepts_loss {
        let error = Fatal::new(Cause::Failed, message).with_id("stray-writes-not-repaired");
        return Err(error.followed_by(choices.clone()));
    }
    steps.warning("stray-writes-not-repaired", message);
    Ok(())
}

/// The step that reports stray writes made between the repair and `until`, which was read right
/// before the opening.
pub(crate) async fn late_step<S: Standby>(
    promoting: &mut Promoting<S>,
    until: &WatermarkReading,
) -> Option<Outcome> {
    let listing = tokio::time::timeout(LISTING_TIMEOUT, promoting.late_strays(until));
    let why = match listing.await {
        Ok(Ok(Some(keys))) => {
            let keys = KeySample::of(keys.iter());
            return (keys.count > 0).then(|| {
                let what =
                    format!("STRAY WRITES WERE KEPT: {keys} changed before the standby was open");
                Outcome::warning("stray-writes-kept", what)
            });
        }
        Ok(Ok(None)) => "its history is compacted".into(),
        Ok(Err(failure)) => failure.detail(),
        Err(_) => message!["no result within {LISTING_TIMEOUT:?}"],
    };
    let what = message![
        "other clients or streams wrote to the standby during the promotion, and it is unknown \
         whether they changed replicated keys: ",
        why
    ];
    Some(Outcome::warning("stray-writes-unknown", what))
}
