//! Runs a stream that writes into whichever of two named sites is the primary, and restarts it in
//! the other site after a move. IO.
//!
//! No safety rests on this choice. A claim refuses a cluster in which another stream writes the
//! same keys, and a rejoin deletes this stream's checkpoint, which guards each of its writes.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::Config;
use etcd_syncer_roles::End;
use etcd_syncer_source::Event;
use tokio::sync::watch;
use tokio::time::sleep;

use super::follow_roles::{Current, RETRY_AFTER_ERROR, has_refusal};
use crate::instance::Instance;

const READ_EVERY: Duration = Duration::from_secs(1);

impl Instance {
    /// Calls `serve` with this instance's configuration or with `other`, whichever has the primary
    /// as the cluster that it writes.
    pub(crate) async fn follow_primary(
        &self,
        other: &Config,
        current: &Current,
        serve: impl AsyncFn(&Self) -> Result<Exit, Fatal>,
    ) -> Result<Exit, Fatal> {
        let primary = watch::Sender::new(None);
        self.context
            .control
            .report(Event::WaitsForStandby("reading the roles of the sites".into()));
        tokio::select! {
            biased;
            fatal = self.find_primary(other, &primary) => Err(fatal),
            result = self.serve_each_primary(other, current, primary.subscribe(), serve) => result,
        }
    }

    /// Publishes the primary. Returns only if the configuration is wrong.
    async fn find_primary(&self, other: &Config, primary: &watch::Sender<Option<End>>) -> Fatal {
        let config = &self.context.config;
        let stream = &config.replica.stream;
        let Some(target) = &config.standby else {
            return fatal![Cause::Usage, "a site has no endpoints"];
        };
        let mut surveyor = Surveyor::of_any_stream(other.standby.as_ref(), target);
        loop {
            let survey = surveyor.discover().await;
            if survey.stream == *stream {
                return fatal![
                    Cause::Usage,
                    "the replication between the sites uses the stream name {stream:?}",
                    hint = "give the ZooKeeper stream another name with --stream"
                ];
            }
            let before = *primary.borrow();
            let found = survey.archived(before);
            match found {
                None => {
                    let why = message![
                        "no site is known to be the primary: ",
                        survey.summary(),
                        hint = "see the status of the replication between the sites. If that uses \
                                flat files, replace `sites` in this stream's file with \
                                `standby-endpoints`"
                    ];
                    self.context.control.report(Event::WaitsForStandby(why));
                }
                Some(end) if found != before => {
                    let site = &survey[end].name;
                    tracing::info!(event = "roles-changed", "replicating into {site}");
                }
                Some(_) => {}
            }
            primary.send_replace(found);
            // A site that rejects the login must not delay the search for a lost primary.
            let is_served = found.is_some_and(|end| {
                let state = survey.state(end);
                state.is_some_and(|state| state.is_writable_candidate())
            });
            let is_quiet = has_refusal(&survey) && (is_served || found.is_none());
            sleep(if is_quiet { RETRY_AFTER_ERROR } else { READ_EVERY }).await;
        }
    }

    async fn serve_each_primary(
        &self,
        other: &Config,
        current: &Current,
        mut primary: watch::Receiver<Option<End>>,
        serve: impl AsyncFn(&Self) -> Result<Exit, Fatal>,
    ) -> Result<Exit, Fatal> {
        let shutdown = &self.context.stop;
        loop {
            let known = primary.wait_for(Option::is_some);
            let Some(Ok(Some(end))) =
                shutdown.run_until_cancelled(async { known.await.map(|end| *end) }).await
            else {
                return Ok(Exit::Ok);
            };
            let instance = self.in_direction(match end {
                End::Target => &self.context.config,
                End::Source => other,
            });
            // The caller keeps the sender alive.
            let after_move = async { drop(primary.wait_for(|now| *now != Some(end)).await) };
            let exit = self.serve_until(&instance, current, after_move, &serve).await?;
            if shutdown.is_cancelled() {
                return Ok(exit);
            }
        }
    }
}
