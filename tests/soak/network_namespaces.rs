//! Simulates two hosts for the partition tests. Each instance runs in a network namespace with
//! separate links to the primary, the standby and the other instance. A cut link silently drops all
//! packets.
//!
//! ```text
//!     10.N.1.1 primary ---- instance 0 ---- standby 10.N.2.1
//!                 |          10.N.10.2         |
//!                 |              |             |
//!                 +-------- instance 1 --------+
//!                            10.N.11.2
//! ```

use std::process::Command;

use anyhow::{Context, Result};
use etcd_syncer_harness::{CaptureBlocking as _, Host};

/// The far end of one of an instance's links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum To {
    Primary,
    Standby,
    Other,
}

/// The namespaces and addresses, which are deleted on drop. Requires root.
pub(crate) struct Network {
    /// The second octet of all addresses.
    n: u32,
    tag: u32,
}

/// Runs a command line that is split at whitespace, without any quoting.
fn run(command: &str) -> Result<()> {
    let mut words = command.split_whitespace();
    let program = words.next().context("no program")?;
    Command::new(program).args(words).capture_blocking()?.assert_success()
}

impl Network {
    /// Creates both hosts with all links up.
    pub(crate) fn new() -> Result<Self> {
        let tag = std::process::id() % 1_000_000;
        let network = Self { n: 100 + tag % 100, tag };
        let n = network.n;
        run(&format!("ip addr add {} dev lo", network.primary()))?;
        run(&format!("ip addr add {} dev lo", network.standby()))?;
        for instance in 0..2 {
            let namespace = network.namespace(instance);
            run(&format!("ip netns add {namespace}"))?;
            run(&format!("ip -n {namespace} link set dev lo up"))?;
            for (kind, octet, destination) in [
                ('p', 10, Some(network.primary())),
                ('s', 20, Some(network.standby())),
                ('m', 30, None),
            ] {
                let link = format!("{kind}{instance}x{tag}");
                let subnet = format!("10.{n}.{}", octet + instance);
                run(&format!("ip link add {link} type veth peer name {kind} netns {namespace}"))?;
                run(&format!("ip addr add {subnet}.1/24 dev {link}"))?;
                run(&format!("ip link set dev {link} up"))?;
                run(&format!("ip -n {namespace} addr add {subnet}.2/24 dev {kind}"))?;
                run(&format!("ip -n {namespace} link set dev {kind} up"))?;
                if let Some(destination) = destination {
                    run(&format!("ip -n {namespace} route add {destination} via {subnet}.1"))?;
                }
            }
        }
        let [one, two] = [0, 1].map(|instance| network.namespace(instance));
        run(&format!("ip -n {one} link add o type veth peer name o netns {two}"))?;
        for (namespace, own, other) in [(&one, 1, 1), (&two, 2, 0)] {
            run(&format!("ip -n {namespace} addr add 10.{n}.40.{own}/24 dev o"))?;
            run(&format!("ip -n {namespace} link set dev o up"))?;
            let address = network.peer(other);
            let via = 3 - own;
            run(&format!("ip -n {namespace} route add {address} via 10.{n}.40.{via}"))?;
        }
        Ok(network)
    }

    fn namespace(&self, instance: u32) -> String {
        format!("syncer{instance}x{}", self.tag)
    }

    /// The primary's address.
    pub(crate) fn primary(&self) -> String {
        format!("10.{}.1.1", self.n)
    }

    /// The standby's address.
    pub(crate) fn standby(&self) -> String {
        format!("10.{}.2.1", self.n)
    }

    fn peer(&self, instance: u32) -> String {
        format!("10.{}.{}.2", self.n, 10 + instance)
    }

    /// The network location of an instance.
    pub(crate) fn host(&self, instance: u32) -> Host {
        Host {
            namespace: Some(self.namespace(instance)),
            peer: self.peer(instance),
            status: format!("10.{}.{}.2", self.n, 30 + instance),
        }
    }

    /// Cuts or restores one of an instance's links.
    pub(crate) fn set(&self, instance: u32, to: To, is_cut: bool) -> Result<()> {
        let (inside, outside) = match to {
            To::Primary => ('p', format!("tc qdisc VERB dev p{instance}x{} root", self.tag)),
            To::Standby => ('s', format!("tc qdisc VERB dev s{instance}x{} root", self.tag)),
            To::Other => {
                let other = self.namespace(1 - instance);
                ('o', format!("tc -n {other} qdisc VERB dev o root"))
            }
        };
        let namespace = self.namespace(instance);
        for end in [format!("tc -n {namespace} qdisc VERB dev {inside} root"), outside] {
            // A queue of length zero drops every packet.
            let command = if is_cut {
                end.replace("VERB", "add") + " pfifo limit 0"
            } else {
                end.replace("VERB", "del")
            };
            run(&command)?;
        }
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let hosts = [0, 1].map(|instance| format!("ip netns del {}", self.namespace(instance)));
        let addresses = [self.primary(), self.standby()];
        let addresses = addresses.map(|address| format!("ip addr del {address}/32 dev lo"));
        for command in hosts.into_iter().chain(addresses) {
            if let Err(error) = run(&command) {
                println!("{error:#}");
            }
        }
    }
}
