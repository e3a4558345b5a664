//! Allocates TCP ports on the loopback address that no concurrent test process uses.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};

/// Below Linux's ephemeral port range, so that the kernel does not assign a member's port to
/// another socket while the member is down.
const CANDIDATES: Range<u16> = 10_240..32_768;
const BLOCK_SIZE: u16 = 64;

/// Consecutive ports that belong to this process until they are dropped.
struct Block {
    /// A UDP socket on the block's first port. The kernel grants it to one process at a time, and
    /// it does not conflict with TCP.
    _lock: UdpSocket,
    unused: Range<u16>,
}

impl Block {
    fn reserve() -> Result<Self> {
        let block = first_ports().into_iter().find_map(Self::at);
        block.with_context(|| format!("all ports in {CANDIDATES:?} are reserved"))
    }

    fn at(first: u16) -> Option<Self> {
        Some(Self {
            _lock: UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?,
            unused: first..first + BLOCK_SIZE,
        })
    }
}

/// The first port of each block. The order is random, so that a process is unlikely to inherit the
/// ports of a test that has just finished.
fn first_ports() -> Vec<u16> {
    let mut firsts: Vec<u16> = CANDIDATES.step_by(BLOCK_SIZE.into()).collect();
    fastrand::shuffle(&mut firsts);
    firsts
}

/// Returns a port that is free on 127.0.0.1, and that neither this process nor another running test
/// process has been given.
pub fn free_port() -> Result<u16> {
    static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let mut unused = blocks.iter_mut().flat_map(|block| &mut block.unused);
        if let Some(port) = unused.find(|port| is_free(*port)) {
            return Ok(port);
        }
        blocks.push(Block::reserve()?);
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}
