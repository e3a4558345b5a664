//! Determines the effective value and the source of each option, for `etcd-syncer config`. Secrets
//! are omitted.

use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use etcd_syncer_net::tls::shown_path;
use etcd_syncer_replica::ReplayLimit;
use serde::Serialize;

use super::login::{PASSWORDS, PasswordSource};
use super::misspelled_names::is_set;
use super::url::Listen;
use super::{Config, File, Hook, Urls};

#[derive(Clone, Debug, Serialize)]
pub struct Setting {
    pub name: String,
    /// The value in the syntax of the option. `None` for a secret, or for text that may be one.
    pub value: Option<String>,
    #[serde(flatten)]
    pub source: OptionOrigin,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub enum OptionOrigin {
    Flag,
    Environment { variable: String },
    File { file: String, line: u64 },
    Default,
}

impl Setting {
    /// The line of a configuration file. It is a comment if the value may be a secret.
    pub fn to_yaml(&self) -> String {
        match &self.value {
            Some(value) => format!("{}: {}", self.name, scalar(value)),
            None => format!("# {}: (not shown)", self.name),
        }
    }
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

/// Lists the options of `run` that have a value. `config` is `None` if validation failed.
pub fn settings(
    run: &Command,
    matches: &ArgMatches,
    file: &File,
    config: Option<&Config>,
) -> Vec<Setting> {
    let setting = |option: &Arg| {
        let name = option.get_long()?;
        let variable = option.get_env()?;
        let derived = config.and_then(|config| derived(config, name));
        let source = match (matches.value_source(option.get_id().as_str()), file.line_of(option)) {
            (None, _) if derived.is_none() => return None,
            (Some(ValueSource::CommandLine), _) => OptionOrigin::Flag,
            (Some(ValueSource::EnvVariable), _) => {
                OptionOrigin::Environment { variable: variable.display().to_string() }
            }
            (_, Some(line)) => OptionOrigin::File { file: file.path.display().to_string(), line },
            (_, None) if is_for_zookeeper(option) && !matches.contains_id("zookeeper_servers") => {
                return None;
            }
            (_, None) => OptionOrigin::Default,
        };
        Some(Setting {
            name: name.to_owned(),
            value: derived.or_else(|| parsed(option, matches)),
            source,
        })
    };
    let mut settings: Vec<Setting> = run.get_arguments().filter_map(setting).collect();
    for PasswordSource { name, variable } in PASSWORDS {
        let has_file = settings.iter().any(|setting| setting.name == format!("{name}-file"));
        if is_set(variable) && !has_file {
            let variable = variable.to_owned();
            settings.push(Setting {
                name: name.to_owned(),
                value: None,
                source: OptionOrigin::Environment { variable },
            });
        }
    }
    settings
}

fn is_for_zookeeper(option: &Arg) -> bool {
    option.get_help_heading() == Some("ZooKeeper")
}

/// Values that depend on other options.
fn derived(config: &Config, name: &str) -> Option<String> {
    let primary = config.primary.as_ref();
    let scope = &config.replica.scope;
    match name {
        "shared" if scope.is_shared() => Some("true".to_owned()),
        "revisions" if scope.is_shared() => Some("any".to_owned()),
        "compaction" if !config.source.has_compactions() => Some("none".to_owned()),
        "fence-primary" => config.standby.as_ref().map(|_| config.fences_primary().to_string()),
        "data-dir" => Some(config.data_dir.display().to_string()),
        "listen-peer-url" => config.source.learner().map(|peers| {
            let scheme = if peers.listens_with_tls { "https" } else { "http" };
            format!("{scheme}://{}", peers.listen)
        }),
        "archive" => Some(config.archive.as_ref()?.store.location.to_string()),
        "standby-endpoints" => Some(config.standby.as_ref()?.endpoints.join(",")),
        "standby-user" => Some(config.standby.as_ref()?.user.clone()),
        "primary-endpoints" => Some(primary?.endpoints.join(",")),
        "primary-user" => Some(primary?.user.clone()),
        _ => None,
    }
}

/// The value in its parsed form: `1MiB` is shown as 1048576.
fn parsed(option: &Arg, matches: &ArgMatches) -> Option<String> {
    let id = option.get_id().as_str();
    if let Ok(Some(path)) = matches.try_get_one::<PathBuf>(id) {
        // A path that does not exist may be the password or the private key itself.
        let text = path.display().to_string();
        let is_output = ["data_dir", "capture", "dump_state"].contains(&id);
        let is_path = !id.contains("password") && (shown_path(path) == text || text == "none");
        return (is_output || is_path || path.exists()).then_some(text);
    }
    let has_login = |text: &std::ffi::OsStr| text.to_string_lossy().contains(['@', '?']);
    if id.starts_with("redis") || id == "zookeeper_servers" && matches.get_raw(id)?.any(has_login) {
        return None;
    }
    // The arguments of a hook may contain a token.
    if id == "on_open" {
        let command = matches.get_one::<String>(id)?;
        let is_bare = Hook::program_of(command).unwrap_or_default() == command;
        return is_bare.then(|| command.clone());
    }
    // The form NAME:PASSWORD.
    if id.ends_with("user") && matches.get_raw(id)?.any(|text| text.to_string_lossy().contains(':'))
    {
        return None;
    }
    let typed = matches.get_raw(id)?.map(|text| {
        let text = text.display().to_string();
        let mut choices = option.get_possible_values().into_iter();
        let choice = choices.find(|choice| choice.matches(&text, true));
        choice.map_or(text, |choice| choice.get_name().to_owned())
    });
    let time = |time: &Duration| humantime::format_duration(*time).to_string();
    let limit = |limit: &ReplayLimit| match limit {
        ReplayLimit::Auto => "auto".to_owned(),
        ReplayLimit::Fixed(fixed) => time(fixed),
    };
    let mut texts = format_values(matches, id, time)
        .or_else(|| format_values(matches, id, limit))
        .or_else(|| format_values(matches, id, |urls: &Urls| urls.join(",")))
        .or_else(|| format_values(matches, id, |listen: &Listen| listen.url.clone()))
        .or_else(|| format_values(matches, id, String::clone))
        .or_else(|| format_values(matches, id, usize::to_string))
        .or_else(|| format_values(matches, id, u64::to_string))
        .or_else(|| format_values(matches, id, bool::to_string))
        .unwrap_or_else(|| typed.collect());
    texts.retain(|text| !text.is_empty());
    Some(texts.join(","))
}

/// Formats each value of an option. Returns `None` if the values are not of type `T`.
fn format_values<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    id: &str,
    show: impl Fn(&T) -> String,
) -> Option<Vec<String>> {
    Some(matches.try_get_many(id).ok()??.map(show).collect())
}
