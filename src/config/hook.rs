//! The options for the moment of a promotion, which `promote` and `switch` use, and `run` checks.

use std::time::Duration;

use etcd_syncer_base::text::Message;

use super::{period, url};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Moving clients")]
pub struct HookArgs {
    /// Shell command that moves the clients, for example by changing DNS or stopping the old
    /// primary's members. promote and switch run it as soon as the standby accepts writes, pass the
    /// details in ON_OPEN_* variables, and exit with code 1 if it fails. `run` only checks that it
    /// could run. An empty value disables it.
    #[arg(long, env = "ETCD_SYNCER_ON_OPEN", value_name = "COMMAND")]
    on_open: Option<String>,

    /// Client URL that your applications use, such as that of HAProxy, a DNS name or a Service. The
    /// status shows which cluster it leads to. promote and switch wait until it leads to the new
    /// primary, and otherwise exit with code 1. An empty value disables the check.
    #[arg(
        long,
        env = "ETCD_SYNCER_APPLICATION_ENDPOINT",
        value_parser = url::ONE_CLIENT,
        value_name = "URL"
    )]
    application_endpoint: Option<String>,

    /// Time after which the --on-open command is killed. The wait for --application-endpoint then
    /// has the same limit.
    #[arg(
        long,
        env = "ETCD_SYNCER_ON_OPEN_TIMEOUT",
        default_value = "30s",
        value_parser = time_limit,
        value_name = "TIME"
    )]
    on_open_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct Hook {
    pub command: String,
    pub timeout: Duration,
}

impl Hook {
    /// The first word of a command. `None` unless it is a plain name or path, which the shell would
    /// not interpret.
    pub fn program_of(command: &str) -> Option<&str> {
        let command = command.trim_start();
        let is_plain = |character: char| character.is_alphanumeric() || "/._+-".contains(character);
        let rest = command.trim_start_matches(is_plain);
        let program = command.strip_suffix(rest)?;
        let is_whole_word = rest.is_empty() || rest.starts_with([' ', '\t', '\n', ';', '|', '&']);
        let is_function = rest.trim_start().starts_with('(');
        (!program.is_empty() && is_whole_word && !is_function).then_some(program)
    }

    /// The command without its arguments, which may contain a token.
    pub fn shown(&self) -> String {
        match Self::program_of(&self.command) {
            Some(program) if program == self.command.trim() => program.to_owned(),
            Some(program) => format!("{program} ..."),
            None => "a shell command".to_owned(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct ApplicationEndpoint {
    /// Without a scheme, each cluster's own scheme applies.
    pub url: String,
    /// How long a move waits for the URL to lead to the new primary.
    pub timeout: Duration,
}

impl HookArgs {
    pub fn application_endpoint(&self) -> Option<ApplicationEndpoint> {
        let url = self.application_endpoint.clone();
        Some(ApplicationEndpoint {
            url: url.filter(|url| !url.is_empty())?,
            timeout: self.on_open_timeout,
        })
    }

    pub fn hook(&self) -> Option<Hook> {
        let command = self.on_open.clone().filter(|command| !command.is_empty());
        command.map(|command| Hook { command, timeout: self.on_open_timeout })
    }
}

fn time_limit(text: &str) -> Result<Duration, Message> {
    let limit = period(text)?;
    if limit.is_zero() { Err("must be greater than zero, such as 30s".into()) } else { Ok(limit) }
}
