//! Reports the start of the instance to systemd, for a unit with `Type=notify`.

/// Completes `systemctl start`, which fails if the process exits earlier. The start does not wait
/// for a cluster, because the service must also run while a site is lost.
pub(crate) fn report_start() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot report the start to systemd at NOTIFY_SOCKET");
    }
}
