//! The interface through which a rejoin adds the learner to the new primary.

use std::fmt::Debug;

use async_trait::async_trait;
use etcd_syncer_base::exit::Fatal;

/// The part of `attach` that a rejoin needs. It uses the primary's peer port, which the simulation
/// of moves does not have.
#[async_trait(?Send)]
pub trait Learner: Debug + Send + Sync {
    /// The peer URLs of this instance, and of the others that its configuration lists.
    fn urls(&self) -> &[String];

    /// Fails if the primary would not accept the learner. Changes nothing.
    async fn check(&self) -> Result<(), Fatal>;

    /// Gives the primary a learner that has `urls` and `other_urls`. Safe to repeat.
    async fn attach(&self, other_urls: &[String]) -> Result<(), Fatal>;
}
