//! Keeps a failover from opening a standby that clients of the lost primary already watch.
//!
//! Such a client may have seen a lost write. The failover's compaction cancels a watch that resumes
//! afterwards, but none that is already open.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use tokio::time::{Instant, sleep};

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;

/// The subject of the caveats, which the final report repeats.
pub(crate) const SUBJECT: &str = "readers";

/// An instance's own search for stray writes is a watch that ends within this time.
const OWN_WATCH_MAX: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// The watches whose clients were in the standby while it was in sync.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readers {
    watches: u64,
}

impl Readers {
    /// For a site that was no standby, so that no instance vouches for any watch.
    pub(crate) const NONE: Self = Self { watches: 0 };

    /// Fails if the standby has other watches. `None` if they need no further check.
    pub(crate) async fn check(
        clusters: &Clusters,
        assessment: &Assessment,
        caveats: &mut Vec<Caveat>,
    ) -> Result<Option<Self>, Fatal> {
        let scope = &assessment.checkpoint.scope;
        // The metrics do not tell the watches of other tenants apart.
        let has_tenants = !scope.moves_all_clients() || scope.mode.is_shared();
        let is_harmless = assessment.has_every_write() || clusters.handover.are_clients_stopped;
        if has_tenants || is_harmless || assessment.is_open() {
            return Ok(None);
        }
        let mut standby = clusters.standby().await?;
        let began = Instant::now();
        loop {
            let activity = ClientActivity::read(&clusters.serving_standby_members()).await;
            let blind_spot = activity.blind_spot(&activity).map(|why| {
                let text = message![
                    "not all watches on the standby can be counted: {why}",
                    hint = "restart any client that began to watch it after the primary was lost"
                ];
                Caveat::new(SUBJECT, text)
            });
            let Some(watches) = activity.clients_watches() else {
                caveats.extend(blind_spot);
                return Ok(None);
            };
            let mut are_known = true;
            for signal in activity.reader_signals() {
                are_known &= signal.is_raised(&mut standby, &clusters.stream).await?;
            }
            if are_known {
                caveats.extend(blind_spot);
                return Ok(Some(Self { watches }).filter(|_| !clusters.handover.accepts_watches));
            }
            if clusters.handover.accepts_watches {
                let text = describe(watches).with_hint("RESTART THOSE CLIENTS after the failover");
                caveats.push(Caveat::new(SUBJECT, text));
                return Ok(None);
            }
            if began.elapsed() > OWN_WATCH_MAX {
                return Err(refusal(watches));
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Fails if clients have arrived since the check, at the prompt or before the compaction.
    pub(crate) async fn require_no_more(self, clusters: &Clusters) -> Result<(), Fatal> {
        let began = Instant::now();
        loop {
            let activity = ClientActivity::read(&clusters.serving_standby_members()).await;
            match activity.clients_watches().filter(|watches| *watches > self.watches) {
                None => return Ok(()),
                Some(watches) if began.elapsed() > OWN_WATCH_MAX => return Err(refusal(watches)),
                Some(_) => sleep(POLL_EVERY).await,
            }
        }
    }
}

fn describe(watches: u64) -> Message {
    message![
        "clients may have begun to watch the standby after the primary was lost (open watches: \
         {watches}). A failover cannot cancel those watches, so they would keep any lost value"
    ]
}

fn refusal(watches: u64) -> Fatal {
    fatal![
        Cause::Failed,
        describe(watches),
        hint = "stop those clients, or keep them away from the standby until it is open, and run \
                this command again",
        hint = "or pass --accept-watches, and restart those clients after the failover"
    ]
    .with_id("standby-watched")
}
