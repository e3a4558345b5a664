//! `--initial-cluster` of `seed` and `restore`, and the commands that restore a file on its
//! members.

use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Command;
use etcd_syncer_net::tls::Target;
use itertools::Itertools as _;

/// An entry of etcd's `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    pub name: String,
    pub peer_url: String,
}

pub fn member(text: &str) -> Result<InitialMember, &'static str> {
    match text.split_once('=') {
        Some((name, url)) if !name.is_empty() && !url.is_empty() => {
            Ok(InitialMember { name: name.to_owned(), peer_url: url.to_owned() })
        }
        Some(_) | None => Err("expected NAME=URL, such as s1=http://10.1.0.1:2380"),
    }
}

pub fn check(members: &[InitialMember]) -> Result<(), Fatal> {
    for member in members {
        // The error omits the URL, which may be invalid because it contains a password.
        Target::parse(&member.peer_url).map_err(|why| {
            fatal![Cause::Usage, "--initial-cluster contains an invalid URL: ", why]
        })?;
    }
    Ok(())
}

/// Follows the printed commands, which create directories that only their owner can read.
pub const OWNER_ADVICE: &str =
    "If etcd runs as its own user, give each new directory to that user: chown -R etcd: DIRECTORY";

/// Where etcd's packages keep a member's data.
pub const SERVICE_DATA_DIR: &str = "/var/lib/etcd";

/// The directory into which a member restores the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// `NAME.etcd` in the current directory, which is etcd's default.
    CurrentDirectory,
    /// [`SERVICE_DATA_DIR`].
    Service,
}

/// One command for each member.
pub fn restore_commands(
    file: &Path,
    members: &[InitialMember],
    token: &str,
    destination: Destination,
) -> Vec<Command> {
    let list =
        members.iter().map(|member| format!("{}={}", member.name, member.peer_url)).join(",");
    let names = members.iter().map(|member| &member.name).unique();
    let commands = names.map(|name| {
        let own = members.iter().filter(|member| member.name == *name);
        let data_dir = match destination {
            Destination::CurrentDirectory => format!("{name}.etcd"),
            Destination::Service => SERVICE_DATA_DIR.to_owned(),
        };
        Command::etcdutl("snapshot restore")
            .arg(file.display())
            .option("name", name)
            .option("initial-cluster", &list)
            .option("initial-cluster-token", token)
            .option("initial-advertise-peer-urls", own.map(|member| &member.peer_url).join(","))
            .option("data-dir", data_dir)
    });
    commands.collect()
}
