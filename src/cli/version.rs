//! Implements `etcd-syncer version` and `completions`. The completions are generated from the
//! definition of the command line.

use std::io::{self, Write};

use clap::Command;
use clap_complete::Shell;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_command::console::output;

/// Options of `version`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Print the versions as JSON.
    #[arg(long)]
    json: bool,
}

/// Options of `completions`.
#[derive(Debug, clap::Args)]
pub(super) struct Completions {
    /// The shell that is to read the script.
    shell: Shell,
}

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that this binary was built from. `None` if the build ran outside a Git checkout and
/// no commit was passed to it.
pub(super) fn commit() -> Option<&'static str> {
    Some(env!("ETCD_SYNCER_COMMIT")).filter(|commit| !commit.is_empty())
}

#[derive(serde::Serialize)]
struct Versions {
    version: &'static str,
    commit: Option<&'static str>,
    /// For each minor version of etcd, the latest patch version whose rules are known.
    etcd: Vec<String>,
}

fn known() -> Versions {
    let lines = (0..).map(|minor| Version::new(3, minor, 0));
    // Minor versions outside the supported range have no known patch version.
    let known = lines.map(Version::last_known).skip_while(Option::is_none).map_while(|known| known);
    Versions {
        version: VERSION,
        commit: commit(),
        etcd: known.map(|known| known.to_string()).collect(),
    }
}

pub(super) fn main(args: &Args) -> Result<Exit, Fatal> {
    output::print(&known(), args.json, |known, out| {
        writeln!(
            out,
            "etcd-syncer {} (commit {})\nsupports etcd up to {}",
            known.version,
            known.commit.unwrap_or("unknown"),
            known.etcd.join(", ")
        )
    })?;
    Ok(Exit::Ok)
}

pub(super) fn completions(args: &Completions) -> Result<Exit, Fatal> {
    output::ignore_broken_pipe(io::stdout().write_all(completion_script(args.shell).as_bytes()))?;
    Ok(Exit::Ok)
}

/// `clap_complete` would offer hidden options too.
fn without_hidden_options(command: &Command) -> Command {
    let copy = Command::new(command.get_name().to_owned())
        .about(command.get_about().cloned().unwrap_or_default())
        .visible_aliases(command.get_visible_aliases().map(str::to_owned))
        .disable_help_flag(true)
        .args(command.get_arguments().filter(|option| !option.is_hide_set()))
        .subcommands(command.get_subcommands().map(without_hidden_options));
    match command.get_version() {
        Some(version) => copy.version(version.to_owned()),
        None => copy,
    }
}

fn completion_script(shell: Shell) -> String {
    // Generate into a buffer, because `clap_complete` panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(
        shell,
        &mut without_hidden_options(&super::command()),
        "etcd-syncer",
        &mut script,
    );
    // For bash, `clap_complete` escapes the dash in the program name in two different ways, so that
    // no subcommand would match.
    String::from_utf8_lossy(&script).replace("etcd__subcmd__syncer", "etcd__syncer")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bash_completes_the_options_of_subcommands() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        write!(file, "{}", completion_script(Shell::Bash)).unwrap();
        for (typed, expected) in [
            ("promote --accept-l", "--accept-loss"),
            ("allow-deletions --ye", "--yes"),
            ("dump snapshot --js", "--json"),
            ("undo --endp", "--endpoints"),
            ("promote --primary-s", "--primary-server-name"),
        ] {
            let script = format!(
                "source \"$0\"; COMP_WORDS=(etcd-syncer {typed}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
                 _etcd__syncer etcd-syncer \"${{COMP_WORDS[-1]}}\" \"${{COMP_WORDS[-2]}}\"
                 printf %s \"${{COMPREPLY[*]}}\""
            );
            let mut bash = std::process::Command::new("bash");
            let output = bash.args(["-c", &script]).arg(file.path()).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
        }
    }

    #[test]
    fn known_etcd_versions_are_listed() {
        let etcd = known().etcd;
        assert!(etcd.len() >= 4 && etcd[0].starts_with("3.4."), "{etcd:?}");
    }
}
