//! `--initial-cluster` of `seed` and `restore`, and the commands that restore a file on its
//! members.

use std::path::Path;

use itertools::Itertools as _;

use crate::exit::{Cause, Fatal};
use crate::text::Command;
use crate::tls::Target;

pub(super) fn member(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((name, url)) if !name.is_empty() && !url.is_empty() => {
            Ok((name.to_owned(), url.to_owned()))
        }
        Some(_) | None => Err("expected NAME=URL, such as s1=http://10.1.0.1:2380"),
    }
}

pub(super) fn check(members: &[(String, String)]) -> Result<(), Fatal> {
    for (_, url) in members {
        // The error omits the URL, which may be invalid because it contains a password.
        Target::parse(url).map_err(|why| {
            let message = format!("--initial-cluster contains an invalid URL: {why}");
            Fatal::new(Cause::Usage, message)
        })?;
    }
    Ok(())
}

/// One command for each member.
pub(super) fn restore_commands(
    file: &Path,
    members: &[(String, String)],
    token: &str,
) -> Vec<Command> {
    let list = members
        .iter()
        .map(|(name, url)| format!("{name}={url}"))
        .join(",");
    let names = members.iter().map(|(name, _)| name).unique();
    let commands = names.map(|name| {
        let own = members.iter().filter(|(other, _)| other == name);
        Command::etcdutl("snapshot restore")
            .arg(file.display())
            .option("name", name)
            .option("initial-cluster", &list)
            .option("initial-cluster-token", token)
            .option(
                "initial-advertise-peer-urls",
                own.map(|(_, url)| url).join(","),
            )
            .option("data-dir", format!("{name}.etcd"))
    });
    commands.collect()
}
