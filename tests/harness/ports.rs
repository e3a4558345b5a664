//! Allocates free TCP ports on the loopback address for test processes.

use std::collections::HashSet;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;

use anyhow::{Result, anyhow, bail};

/// Below Linux's ephemeral port range, so that the kernel does not assign a member's port to
/// another socket while the member is down.
const CANDIDATES: std::ops::Range<u16> = 10_240..32_768;

/// Returns a port that is currently free on 127.0.0.1 and that this process has not returned
/// before. Another process can still take it, so the caller must expect a bind to fail.
pub fn free_port() -> Result<u16> {
    static HANDED_OUT: Mutex<Option<HashSet<u16>>> = Mutex::new(None);
    let mut handed_out = HANDED_OUT
        .lock()
        .map_err(|_| anyhow!("looking for a free port panicked before"))?;
    let handed_out = handed_out.get_or_insert_default();
    for _ in 0..1000 {
        let port = fastrand::u16(CANDIDATES);
        if !handed_out.contains(&port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            handed_out.insert(port);
            return Ok(port);
        }
    }
    bail!("no free port on 127.0.0.1 in {CANDIDATES:?} after 1000 tries")
}
