//! Detects a promotion while the instance writes nothing, because it has halted or is waiting for a
//! snapshot. An instance that writes notices the promotion when its guard fails. IO.

use std::time::Duration;

use tokio::time::sleep;

use crate::config::{ClusterConfig, Config};
use crate::exit::{Cause, Fatal};
use crate::replica::{ContactError, check_not_promoted, promoted_user};
use crate::standby::Standby as _;
use crate::status::{Board, Phase};

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Each login costs the standby a bcrypt hash and a line in its log.
const AFTER_REFUSAL: Duration = Duration::from_secs(20);

/// Returns once the standby of an idle instance has been promoted.
pub(super) async fn wait(config: &Config, board: &Board) -> Fatal {
    let (mut standby, stream) = (config.standby_client(None), &config.replica.stream);
    loop {
        sleep(CHECK_EVERY).await;
        let is_idle = matches!(
            *board.phase.borrow(),
            Phase::Halted(_) | Phase::Installing(Some(_))
        );
        // A primary that counts this member as a voter still needs its acknowledgements.
        if !is_idle || board.learner.borrow().is_voter {
            continue;
        }
        let mut found = check_not_promoted(&mut standby, stream).await;
        if let Err(ContactError::Refused(_)) = found {
            found = check_as_promoted_user(config).await;
        }
        match found {
            Ok(()) => {}
            Err(why @ ContactError::Promoted { .. }) => return Fatal::new(Cause::Promoted, why),
            Err(error) => {
                tracing::debug!(%error, "cannot determine whether the standby was promoted");
                standby.try_another_endpoint();
                if matches!(error, ContactError::Refused(_)) {
                    sleep(AFTER_REFUSAL).await;
                }
            }
        }
    }
}

/// A promotion removes the stream's user, and creates another one with the same password.
pub(super) async fn check_as_promoted_user(config: &Config) -> Result<(), ContactError> {
    let standby = &config.standby;
    let client = ClusterConfig {
        session: standby.session.as_user(&promoted_user(&standby.user)),
        ..standby.clone()
    };
    check_not_promoted(&mut client.open(), &config.replica.stream).await
}
