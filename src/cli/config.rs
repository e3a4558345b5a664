//! Implements `etcd-syncer config`: prints each effective setting and its source.

use std::collections::BTreeMap;
use std::io::{self, Write};

use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::console::output;
use etcd_syncer_config::{
    Config, Direction, FenceArgs, HookArgs, OptionOrigin, RunArgs, Setting, SiteOption,
};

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
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    sites: BTreeMap<String, Vec<Setting>>,
    ignored_variables: Vec<String>,
}

/// Prints the settings even if `run` would reject them, because they help to find the mistake.
pub(super) fn main(sources: &Sources, reverse: Option<&Sources>) -> Result<Exit, Fatal> {
    let program = super::command();
    let all = super::parse::file_options(&program);
    let mut report = Report {
        settings: Vec::new(),
        sites: BTreeMap::new(),
        ignored_variables: etcd_syncer_config::unknown_variables(&program),
    };
    let mut result = Ok(Exit::Ok);
    for sources in [sources].into_iter().chain(reverse) {
        let Args { run, fence, .. } = sources.options()?;
        let checked = run.check().map(|config| Config { fencing: fence.fencing(), ..config });
        for setting in etcd_syncer_config::settings(
            &all,
            &sources.matches,
            &sources.file,
            checked.as_ref().ok(),
        ) {
            report.add(setting, sources.file.direction.as_ref());
        }
        result = result.and(checked.map(|_| Exit::Ok).map_err(|error| sources.locate(error)));
    }
    for settings in report.sites.values_mut() {
        settings.sort_by(|left, right| left.name.cmp(&right.name));
    }
    if sources.options::<Args>()?.json {
        output::print_json(&report)?;
    } else {
        output::ignore_broken_pipe(print(&report, &mut io::stdout()))?;
    }
    result
}

impl Report {
    fn add(&mut self, mut setting: Setting, direction: Option<&Direction>) {
        let mut list = &mut self.settings;
        if let Some(SiteOption { site, option }) =
            direction.and_then(|direction| direction.origin_of(&setting.name))
        {
            setting.name = option.to_owned();
            list = self.sites.entry(site.to_owned()).or_default();
        }
        if list.iter().all(|listed| listed.name != setting.name) {
            list.push(setting);
        }
    }
}

/// Prints the settings as YAML that `--config` accepts.
fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    if !report.sites.is_empty() {
        writeln!(out, "sites:")?;
    }
    for (site, settings) in &report.sites {
        writeln!(out, "  {site}:")?;
        print_settings(settings, "    ", out)?;
    }
    print_settings(&report.settings, "", out)?;
    for variable in &report.ignored_variables {
        writeln!(out, "# {variable} matches no option, and is ignored")?;
    }
    Ok(())
}

fn print_settings(settings: &[Setting], indent: &str, out: &mut impl Write) -> io::Result<()> {
    for setting in settings {
        let line = format!("{indent}{}", setting.to_yaml());
        let source = match &setting.source {
            OptionOrigin::Flag => "command line",
            OptionOrigin::Environment { variable } => variable,
            OptionOrigin::File { file, line } => &format!("{file}:{line}"),
            OptionOrigin::Default => "default",
        };
        writeln!(out, "{line:<44} # {source}")?;
    }
    Ok(())
}
