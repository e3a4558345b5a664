//! Implements `etcd-syncer man-pages`, which generates a manual page with examples for each command
//! from the definition of the command line.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Command;
use clap_mangen::Man;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};

use super::help::{self, EXIT_CODES};

/// Options of `man-pages`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Directory to write the pages to.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

struct Example {
    command: &'static str,
    caption: &'static str,
    line: &'static str,
}

/// Examples that follow the one in a command's help.
const MORE_EXAMPLES: &[Example] = &[
    Example {
        command: "promote",
        caption: "Abort an unfinished failover:",
        line: "etcd-syncer promote --abort",
    },
    Example {
        command: "switch",
        caption: "Switch over to the standby:",
        line: "etcd-syncer switch --to=berlin",
    },
    Example {
        command: "switch",
        caption: "Abort an unfinished switchover:",
        line: "etcd-syncer switch --abort",
    },
    Example {
        command: "check",
        caption: "Repair the differences:",
        line: "etcd-syncer check --repair",
    },
];

pub(super) fn main(args: &Args) -> Result<Exit, Fatal> {
    // The pages are for all users.
    etcd_syncer_net::service_files::restore_umask();
    let mut program = super::command().disable_help_subcommand(true);
    program.build();
    let written =
        std::fs::create_dir_all(&args.folder).and_then(|()| write_pages(&program, &args.folder));
    written.map_err(|error| {
        let directory = args.folder.display();
        fatal![Cause::Failed, "cannot write manual pages to {directory}: {error}"]
    })?;
    Ok(Exit::Ok)
}

/// Writes the pages of `command` and its subcommands.
fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    // `clap_mangen` would put the end of the help in a section named EXTRA, and reflow its lines.
    let man = Man::new(command.clone().after_help(None::<&str>));
    let mut page = Vec::new();
    man.render(&mut page)?;
    if command.get_name() == env!("CARGO_PKG_NAME") {
        writeln!(page, ".SH \"EXIT STATUS\"")?;
        for (code, meaning) in EXIT_CODES {
            writeln!(page, ".TP\n{code}\n{}", roff(meaning))?;
        }
    }
    writeln!(page, ".SH EXAMPLES\n{}", verbatim(help::example(command)))?;
    for example in MORE_EXAMPLES {
        if example.command == command.get_name() {
            writeln!(page, ".PP\n{}\n{}", roff(example.caption), verbatim(example.line))?;
        }
    }
    std::fs::write(directory.join(man.get_filename()), page)?;
    let mut shown = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    shown.try_for_each(|subcommand| write_pages(subcommand, directory))
}

/// An indented block that keeps its line breaks.
fn verbatim(text: &str) -> String {
    format!(".PP\n.RS\n.nf\n{}\n.fi\n.RE", roff(text))
}

/// Escapes backslashes and dashes, so that a command can be copied from the formatted page.
fn roff(text: &str) -> String {
    text.replace('\\', r"\e").replace('-', r"\-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_has_examples_of_its_command() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().to_owned();
        main(&Args { folder }).unwrap();
        let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
        for file in directory.path().read_dir().unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            let page = read(&name);
            let (_, examples) = page.split_once("\n.SH EXAMPLES\n").expect(&name);
            let examples = examples.replace(r"\-", " ");
            let command = name.strip_suffix(".1").unwrap().replace('-', " ");
            assert!(examples.contains(&command), "{name}: {examples}");
            assert!(!page.contains(".SH EXTRA"), "{name}");
        }
        for Example { command, caption, .. } in MORE_EXAMPLES {
            assert!(read(&format!("etcd-syncer-{command}.1")).contains(caption));
        }
        assert!(read("etcd-syncer-replay.1").contains("etcd \\e\n    \\-\\-"));
        assert!(read("etcd-syncer-dump-wal.1").contains(".SH OPTIONS"));
        assert!(read("etcd-syncer.1").contains(".TP\n64\n"));
    }
}
