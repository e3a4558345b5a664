//! Gives a command its direction between two named sites: from its arguments, or from the roles.

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::{Direction, PrimaryArgs, StandbyArgs, StreamName};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_roles::{Contents, End, Survey};

use crate::arguments::option_sources::Sources;
use crate::sites::Surveyor;

#[derive(Debug, clap::Args)]
pub struct ToSite {
    /// With sites in the configuration file: the site that is to receive the data or the clients.
    #[arg(long, value_name = "SITE")]
    to: Option<String>,
}

/// The site of a move or a rejoin, as an argument or as `--to`.
#[derive(Debug, clap::Args)]
pub struct SiteArgument {
    /// The same as --to.
    #[arg(value_name = "SITE", conflicts_with = "to")]
    site: Option<String>,
    #[command(flatten)]
    option: ToSite,
}

/// How a command's direction is found.
pub enum Wanted<'a> {
    Any,
    To(&'a str),
    /// The command must name its site, so that it means the same whenever it is repeated.
    Missing,
    ToStandby,
    /// An unreadable site will do if the other one is frozen.
    ToStandbyOfMove,
    FromPrimary,
    /// While the roles are undecided, the only site that has data and accepts writes will do.
    FromServing,
    ToServing,
    /// Like `ToServing`, or else a site that rejects the login, as it does after a removal.
    ToRemaining,
    /// The command works without a cluster too.
    FromPrimaryIfAny,
}

#[derive(Debug, clap::Args)]
struct BothSites {
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
}

pub struct Pair {
    surveyor: Surveyor,
    pub connections: Connections,
}

impl ToSite {
    pub fn or<'a>(&'a self, otherwise: Wanted<'a>) -> Wanted<'a> {
        self.to.as_deref().map_or(otherwise, Wanted::To)
    }
}

impl SiteArgument {
    pub fn or<'a>(&'a self, otherwise: Wanted<'a>) -> Wanted<'a> {
        match &self.site {
            Some(site) => Wanted::To(site),
            None => self.option.or(otherwise),
        }
    }
}

impl Pair {
    /// `None` unless the sites have names.
    pub fn of(sources: &Sources) -> Result<Option<Self>, Fatal> {
        if sources.file.direction.is_none() {
            return Ok(None);
        }
        let args: BothSites = sources.read()?;
        let given = sources.matches.try_get_one::<String>("name").ok().flatten().cloned();
        let stream = given.or_else(|| sources.stream()).unwrap_or(args.stream.name);
        let primary = args.primary.check(args.standby.min_version())?;
        let standby = args.standby.check()?;
        let surveyor = if standby.topology().writes_to_primary() {
            Surveyor::of_any_stream(primary.as_ref(), &standby)
        } else {
            Surveyor::new(primary.as_ref(), &standby, &stream)
        };
        Ok(Some(Self { surveyor, connections: standby.connections(primary.as_ref(), &stream) }))
    }

    pub async fn survey(&mut self) -> Survey {
        log_if_slow("reading the roles of the sites", Box::pin(self.surveyor.discover())).await
    }

    /// The commands that change the roles need the file of the replication between the sites.
    pub fn advice(&self, survey: &Survey) -> Message {
        if self.connections.standby.topology().writes_to_primary() {
            survey.summary()
        } else {
            survey.advice()
        }
    }
}

fn current_standby(sources: &Sources) -> Result<Option<String>, Fatal> {
    let Some(mut pair) = Pair::of(sources)? else {
        return Ok(None);
    };
    let survey = crate::runtime()?.block_on(pair.survey());
    let standby = survey.replicated().map(End::other);
    let standby = standby.filter(|end| survey.contents(*end) == Some(Contents::Checkpoint));
    Ok(standby.map(|end| survey[end].name.clone()))
}

/// The end of the direction in `sources` that is to be the command's primary.
pub fn choose(wanted: &Wanted<'_>, sources: &Sources) -> Result<End, Fatal> {
    let usage = |text: Message| Err(Fatal::new(Cause::Usage, text));
    let Some(Direction { primary, standby, .. }) = &sources.file.direction else {
        if let Wanted::To(_) = wanted {
            return usage(message![
                "no sites are configured",
                hint = "with --primary-* and --standby-* options, omit the site",
                hint = "otherwise pass a file that has `sites:` with --config, or convert a flat \
                        configuration (flat-files.md)"
            ]);
        }
        return Ok(End::Source);
    };
    let find: fn(&Survey) -> Option<End> = match *wanted {
        Wanted::Any => return Ok(End::Source),
        Wanted::To(site) if site == standby => return Ok(End::Source),
        Wanted::To(site) if site == primary => return Ok(End::Target),
        Wanted::To(site) => {
            return usage(message![
                format!("there is no site {}", site.in_quotes()),
                hint = "name {primary} or {standby}"
            ]);
        }
        Wanted::Missing => {
            let hint = match current_standby(sources)? {
                Some(site) => format!("the standby is {site}, so pass --to={site}"),
                None => format!("pass --to={primary} or --to={standby}"),
            };
            return usage(message!["--to is missing", hint = "{hint}"]);
        }
        Wanted::ToStandby => Survey::replicated,
        Wanted::ToStandbyOfMove => Survey::primary_after_abort,
        Wanted::ToServing => |survey| survey.archived(None).map(End::other),
        Wanted::ToRemaining => |survey| survey.archived(None).or(survey.refusing()).map(End::other),
        Wanted::FromPrimary => |survey| survey.roles().primary(),
        Wanted::FromServing => |survey| survey.archived(None),
        Wanted::FromPrimaryIfAny => |survey| survey.archived(None).or(Some(End::Source)),
    };
    let Some(mut pair) = Pair::of(sources)? else {
        return Ok(End::Source);
    };
    let survey = crate::runtime()?.block_on(pair.survey());
    find(&survey).ok_or_else(|| {
        let role = if let Wanted::ToStandby | Wanted::ToStandbyOfMove = wanted {
            "standby"
        } else {
            "primary"
        };
        let is_readable = |end| survey.state(end).is_some();
        let finding =
            if End::BOTH.into_iter().all(is_readable) { "found no" } else { "cannot identify the" };
        fatal![Cause::Failed, "{finding} {role}: ", pair.advice(&survey)]
            .completed(&pair.connections)
    })
}
