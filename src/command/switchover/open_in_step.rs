//! Opens the standby together with the command's other streams, so that no client finds some
//! streams open and others not.

use super::clusters::Clusters;
use super::group::Stage;
use super::open_standby::{self, Opened, OutgoingPrimary};
use super::step_timings::Steps;
use crate::client::log_if_slow;
use crate::exit::Fatal;
use crate::replica::Promoting;
use crate::standby::EtcdStandby;

/// Like [`open_standby::open`]. The streams take turns until their keys have leases.
pub(super) async fn open_in_step(
    clusters: &Clusters,
    promoting: &mut Promoting<EtcdStandby>,
    primary: OutgoingPrimary,
    primary_check: impl Future<Output = Result<(), Fatal>>,
    steps: &mut Steps<'_>,
) -> Result<Opened, Fatal> {
    let (user, shared_user) = match clusters.group.is_all_streams() {
        true => (None, Box::pin(replace_user(clusters, promoting)).await?),
        false => (clusters.user(), None),
    };
    let turn = log_if_slow("waiting for the other streams", clusters.group.turn()).await;
    let before_opening = async {
        drop(turn);
        primary_check.await?;
        clusters
            .group
            .reach(&clusters.stream, Stage::Attached)
            .await
    };
    let opened = open_standby::open(promoting, user, primary, before_opening, steps);
    let opened = Box::pin(opened).await?;
    Ok(Opened {
        user: opened.user.or(shared_user),
        ..opened
    })
}

/// One stream replaces the command's user, and the others log in as the new user.
async fn replace_user(
    clusters: &Clusters,
    promoting: &mut Promoting<EtcdStandby>,
) -> Result<Option<String>, Fatal> {
    promoting.expect_siblings();
    clusters.reach(Stage::LoggedOut).await?;
    let (once, is_shared) = (
        &clusters.group.user,
        promoting.record().checkpoint.scope.mode.is_shared(),
    );
    if let Some(user) = clusters.user().filter(|_| !is_shared) {
        once.get_or_try_init(|| promoting.change_user(user)).await?;
    }
    clusters.reach(Stage::UserReplaced).await?;
    let user = once.get().cloned().flatten();
    if let Some(user) = &user {
        promoting.adopt_user(user);
    }
    Ok(user)
}

/// Like [`Promoting::enable_auth`], after the last request of any stream that needs no login.
pub(super) async fn enable_auth_in_step(
    clusters: &Clusters,
    promoting: &mut Promoting<EtcdStandby>,
) -> Result<bool, Fatal> {
    clusters.reach(Stage::Open).await?;
    let turn = clusters.group.turn().await;
    let is_left_disabled = promoting.enable_auth().await?;
    drop(turn);
    clusters.reach(Stage::AuthEnabled).await?;
    Ok(is_left_disabled)
}
