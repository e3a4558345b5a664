//! Reads the standby's users and roles beside the replication loop. With thousands of them, or with
//! a distant standby, that takes seconds.

use std::time::Duration;

use etcd_syncer_model::pipeline::plan::auth::Store;
use futures_util::FutureExt as _;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::standby::{Auth, Failure, read_store};

/// A result that has waited longer for the loop is not used.
const FRESH_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Reread(AbortOnDropHandle<Result<(Store, Instant), Failure>>);

impl Reread {
    pub(super) fn start(mut standby: impl Auth + 'static) -> Self {
        let reading = async move { Ok((read_store(&mut standby).await?, Instant::now())) };
        Self(AbortOnDropHandle::new(tokio::spawn(reading)))
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// `None` unless the read has just succeeded. The caller then reads again, and handles the
    /// failure.
    pub(super) fn into_store(self) -> Option<Store> {
        let (store, read_at) = tokio::task::unconstrained(self.0).now_or_never()?.ok()?.ok()?;
        (read_at.elapsed() < FRESH_FOR).then_some(store)
    }
}
