//! Reports the start of the instance to systemd, for a unit with `Type=notify`.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Completes `systemctl start`, which fails if the process exits earlier. The start does not wait
/// for a cluster, because the service must also run while a site is lost.
pub(crate) fn report_start() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    if let Err(error) = send_ready(&socket) {
        tracing::warn!(%error, "cannot report the start to systemd at NOTIFY_SOCKET");
    }
}

/// `socket` is a path, or `@` and the name of an abstract socket.
fn send_ready(socket: &OsStr) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_is_reported_to_an_abstract_socket() {
        let name = format!("etcd-syncer-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let systemd = UnixDatagram::bind_addr(&address).unwrap();
        send_ready(format!("@{name}").as_ref()).unwrap();
        let mut buffer = [0; 16];
        let length = systemd.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1\n");
    }
}
