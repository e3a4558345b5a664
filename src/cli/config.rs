//! Implements `etcd-syncer config`: prints each effective setting and its source.

use std::io::{self, Write};

use super::output;
use super::parse::Sources;
use crate::config::{self, FenceArgs, HookArgs, OptionOrigin, RunArgs, Setting};
use crate::exit::{Exit, Fatal};

/// Options of `config`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Print the settings as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    hook: HookArgs,
    #[command(flatten)]
    fence: FenceArgs,
}

#[derive(serde::Serialize)]
struct Report {
    settings: Vec<Setting>,
    ignored_variables: Vec<String>,
}

/// Prints the settings even if `run` would reject them, because they help to find the mistake.
pub(super) fn main(args: Args, sources: &Sources) -> Result<Exit, Fatal> {
    let program = super::command();
    let all = program
        .find_subcommand("config")
        .cloned()
        .unwrap_or_default();
    let checked = args.run.check();
    let report = Report {
        settings: config::settings(&all, &sources.matches, &sources.file, checked.as_ref().ok()),
        ignored_variables: config::unknown_variables(&program),
    };
    if args.json {
        output::print_json(&report)?;
    } else {
        output::ignore_broken_pipe(print(&report, &mut io::stdout()))?;
    }
    checked?;
    Ok(Exit::Ok)
}

/// Prints the settings as YAML that `--config` accepts.
fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    for Setting {
        name,
        value,
        source,
    } in &report.settings
    {
        let setting = match value {
            Some(value) => format!("{name}: {}", scalar(value)),
            None => format!("# {name}: (not shown)"),
        };
        let source = match source {
            OptionOrigin::Flag => "command line",
            OptionOrigin::Environment { variable } => variable,
            OptionOrigin::File { file, line } => &format!("{file}:{line}"),
            OptionOrigin::Default => "default",
        };
        writeln!(out, "{setting:<44} # {source}")?;
    }
    for variable in &report.ignored_variables {
        writeln!(out, "# {variable} matches no option, and is ignored")?;
    }
    Ok(())
}

/// Formats a YAML scalar, in quotes if YAML would otherwise parse it as a different value.
fn scalar(text: &str) -> String {
    let read = serde_saphyr::from_str::<serde_json::Value>(text);
    match read {
        Ok(serde_json::Value::String(same)) if same == text => same,
        Ok(value) if value.is_boolean() || value.is_number() => text.to_owned(),
        Ok(_) | Err(_) => serde_json::Value::from(text).to_string(),
    }
}
