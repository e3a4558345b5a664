//! The verbs that add this program to a primary, and remove it. IO.
//!
//! ```text
//! look    members, releases, clocks     of the primary, over its peer and client URLs
//!         do the members reach us?      they are made to connect (peer::knock)
//!         disk, standby, limits         a table of checks
//! add     member add --learner          the first thing that changes the primary
//! detach  member remove                 a learner only
//! ```
//!
//! Looking changes nothing in the primary: it leaves one idle URL in its members' memory, and in
//! its log a login, or a request that reads, where there is auth.

mod add;
mod detach;
mod door;
mod host;
mod judge;
mod learner;
mod primary;
mod report;
mod standby;
mod watch;

use crate::config::{Config, Peers};
use crate::etcd::ids::{ClusterId, MemberId};
use door::Door;
use primary::{Open, SurveyedPrimary};
use report::Checklist;

pub use add::Added;
pub use detach::{Detaching, Leftover};
pub use report::{Check, CheckOutcome};
pub use watch::look as look_for_watch;

#[derive(Clone, Debug)]
pub struct Attaching {
    /// The configuration of `run`.
    pub config: Config,
    pub peers: Peers,
    /// The advertised URLs of all other replicas.
    pub replicas: Vec<String>,
}

pub struct Preflight {
    pub checks: Vec<Check>,
    primary: Option<SurveyedPrimary>,
    open: Option<Open>,
    door: Option<Door>,
}

impl Attaching {
    /// Looks at everything that could be in the way; `show` hears each check.
    pub async fn look(&self, show: &mut dyn FnMut(&Check)) -> Preflight {
        let (config, mut report) = (
            &self.config,
            Checklist::new(self.config.connections(), show),
        );
        for url in &self.replicas {
            if let Some(why) = judge::malformed(url) {
                let found = format!("--replica-peer-urls {url}: {why}");
                report.error("our URL", found, None);
            }
        }
        let met = Box::pin(SurveyedPrimary::meet(config, &self.peers, &mut report)).await;
        let primary = report.passed(met);
        let (mut open, mut door) = (None, None);
        if let Some(primary) = &primary {
            learner::check(config, primary, &self.urls(), &mut report);
            let opened = Box::pin(Open::to(config, primary, &mut report)).await;
            open = report.passed(opened);
            if let Some(open) = &open {
                watch::check_distribution(&open.cluster, &primary.members, &mut report).await;
            }
            // Members that know us have nothing to find out.
            if primary.us.is_none() {
                let checked = Box::pin(door::check(&self.peers, primary, &mut report)).await;
                door = report.passed(checked).flatten();
            }
        }
        let used_bytes = open.as_ref().map(|open| open.used_bytes);
        host::check(config, used_bytes, &mut report);
        if let Some(primary) = &primary {
            Box::pin(standby::check(config, primary, used_bytes, &mut report)).await;
            // That takes seconds.
            if let Some(open) = open.as_ref().filter(|_| !report.has_errors()) {
                open.check_log(primary, &mut report).await;
            }
        }
        Preflight {
            checks: report.into_checks(),
            primary,
            open,
            door,
        }
    }
}

impl Preflight {
    /// True if nothing is in the way.
    #[must_use]
    pub fn is_good(&self) -> bool {
        !self.checks.iter().any(Check::is_error)
    }

    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.primary.as_ref().map(|primary| primary.cluster)
    }

    /// The learner that has our URL already.
    #[must_use]
    pub fn member(&self) -> Option<MemberId> {
        self.primary.as_ref().and_then(|primary| primary.us)
    }
}
