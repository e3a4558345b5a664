//! The prompt and output of `etcd-syncer promote --as-is`.

use std::io::{self, Write as _};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::console::confirm::confirm;
use etcd_syncer_command::console::output::{self, output_error};
use etcd_syncer_command::sites::table::site_table;
use etcd_syncer_config::Fencing;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_roles::{End, Roles};
use etcd_syncer_status::SitePage;

use super::Dialogue;
use super::move_clients::{exit_after_hook, require_none_left, require_route, unless_interrupted};
use super::progress::printer;
use super::report_text::{print_hook, print_route};
use super::way_back::REJOIN;
use crate::as_is::LaterState;
use crate::context::assessment::split_brain;
use crate::{AsIs, Clusters};

pub(super) fn main(
    args: &Dialogue,
    mut clusters: Clusters,
    sources: &Sources,
    connections: &Connections,
) -> Result<Exit, Fatal> {
    let has_all_clients = !sources.sets("include-prefix");
    if clusters.handover.fencing == Fencing::IfAllClients {
        // The records that describe the stream's keys may be lost.
        if has_all_clients && sources.config_file.is_none() {
            return Err(fatal![
                Cause::Usage,
                "without a configuration file, it is unknown whether the stream had all keys",
                hint = "pass --fence-primary to freeze the other cluster, or \
                        --fence-primary=false if it serves other keys"
            ]);
        }
        clusters.handover.fencing = if has_all_clients { Fencing::Always } else { Fencing::Never };
    }
    let has_all_keys = has_all_clients && !sources.sets("exclude-prefix");
    let replaces_other = has_all_keys || clusters.handover.fencing == Fencing::Always;
    let runtime = etcd_syncer_command::runtime()?;
    let mut plan = runtime.block_on(AsIs::check(clusters))?;
    let chosen = plan.survey.target.name.clone();
    let other = plan.survey.source.name.clone();
    let sites = SitePage::both(&plan.survey);
    let effect = if plan.survey.roles() == Roles::Protected(End::Target) {
        format!("{chosen} is already the primary, so only its on-open command is run.")
    } else {
        format!(
            "WARNING: nothing is copied, so the writes that only {other} has ARE LOST to the \
             clients. Restart every client that has used {other}.{}",
            describe_archive(runtime.block_on(plan.later_state_in_archive()), &chosen)
        )
    };
    runtime.block_on(log_if_slow("checking the effect on clients", plan.require_safe()))?;
    writeln!(io::stderr(), "{}\n\n{effect}", site_table(&sites)).map_err(output_error)?;
    if args.dry_run {
        if args.json {
            output::print_json(&serde_json::json!({ "sites": sites }))?;
        }
        writeln!(io::stderr(), "Dry run: nothing was changed.").map_err(output_error)?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        confirm(&format!("Make {chosen} the primary as it is?"), "cancelled: nothing was changed")?;
    }
    let execution = plan.execute(printer(args.verbose, connections));
    let report = runtime.block_on(unless_interrupted(execution))?;
    output::print(&report, args.json, |report, out| {
        writeln!(out, "\n{chosen} is the primary, at revision {}.", report.revision)?;
        print_hook(report.on_open.as_ref(), out)?;
        print_route(report.application_endpoint.as_ref(), out)?;
        match connections.rejoin_after_move().filter(|_| !report.has_standby) {
            Some(rejoin) => writeln!(out, "Next step: {REJOIN} `{rejoin}`"),
            None => Ok(()),
        }
    })?;
    if report.has_rival && replaces_other {
        return Err(split_brain());
    }
    require_route(report.application_endpoint.iter())?;
    require_none_left(report.clients_left_behind)?;
    exit_after_hook(report.on_open.and_then(|hook| hook.error), None)
}

fn describe_archive(later_state: Result<Option<LaterState>, Fatal>, chosen: &str) -> String {
    match later_state {
        Ok(None) => String::new(),
        Ok(Some(later)) if later.has_higher_revision => format!(
            "\nTHE ARCHIVE HAS THE PRIMARY'S DATA UP TO {}. To keep those writes, restore it \
             instead (runbook restore.md).",
            later.until
        ),
        Ok(Some(later)) => format!(
            "\nThe archive has the primary's data up to {}. Unless {chosen} was restored from it, \
             keep those writes by restoring it instead (runbook restore.md).",
            later.until
        ),
        Err(error) => format!(
            "\nThe archive may have those writes, but cannot be read: {}",
            error.message.cause()
        ),
    }
}
