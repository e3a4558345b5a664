//! Reads the `--config` file: YAML whose keys are the names of the flags, as in etcd's own
//! configuration file.
//!
//! The file's values replace clap's defaults, so flags and environment variables override them, and
//! they are parsed like flag values. The file may contain a misplaced password, so no error quotes
//! a value from it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, Side, decode, message};
use etcd_syncer_base::topology::Topology;
use etcd_syncer_net::tls::shown_path as shown;

use super::file_syntax::{Entry, is_named, option, parse};
use super::sites::{self, Direction};
use super::source::SourceKind;
use super::values::{absolute, read_at_most};
use super::zookeeper::STREAM_WITH_SITES;

/// The options in a configuration file. The default value stands for no file.
#[derive(Clone, Debug, Default)]
pub struct File {
    pub(super) path: PathBuf,
    entries: Vec<Entry>,
    /// Set if the options were translated from `sites`.
    pub direction: Option<Direction>,
}

impl File {
    /// `None` if there is no file.
    pub fn absolute_path(&self) -> Option<PathBuf> {
        (self.path != Path::new("")).then(|| absolute(&self.path))
    }

    /// Reads a configuration file, whose keys must be options of `known`.
    pub fn read(path: &Path, known: &Command) -> Result<Self, Fatal> {
        let bytes = read_bounded(path).map_err(|error| {
            let place = if has_yaml_extension(path) {
                absolute(path).display().to_string()
            } else {
                shown(path)
            };
            fatal![Cause::Usage, "cannot read the configuration {place}: ", error]
        })?;
        let entries = decode(&bytes).and_then(|text| parse(&text, known));
        let entries = entries.map_err(|why| malformed(path, why))?;
        Ok(Self { path: path.to_owned(), entries, direction: None })
    }

    /// The keys whose values differ, such as `archive` or `sites.paris.cert`.
    pub fn keys_differing_from(&self, other: &Self) -> Vec<String> {
        let own = values_by_key(&self.entries);
        let other = values_by_key(&other.entries);
        let keys: BTreeSet<&String> = own.keys().chain(other.keys()).collect();
        let differing = keys.into_iter().filter(|key| own.get(*key) != other.get(*key));
        differing.cloned().collect()
    }

    fn set_default(&mut self, name: &str, value: String) {
        if self.value(name).is_none() {
            self.entries.retain(|entry| entry.name != name);
            self.entries.push(Entry {
                name: name.to_owned(),
                line: 0,
                values: vec![value],
                children: Vec::new(),
            });
        }
    }

    /// The flat options for each direction in which the file allows replication. `overridden` has
    /// the names of the options that a flag or a variable sets.
    pub fn directions(mut self, overridden: &[String]) -> Result<Vec<Self>, Fatal> {
        let Some(sites) = self.entries.extract_if(.., |entry| entry.name == sites::KEY).next()
        else {
            return Ok(vec![self]);
        };
        let invalid = |entry: &Entry, why: Message| {
            malformed(&self.path, message![format!("line {}: ", entry.line), why])
        };
        let [first, second] = &sites.children[..] else {
            return Err(invalid(&sites, sites::wrong_shape()));
        };
        for entry in self
            .entries
            .iter()
            .filter(|entry| !entry.values.is_empty() && entry.values != ["false"])
        {
            sites::check_in_file(&entry.name).map_err(|why| invalid(entry, why))?;
        }
        sites::check_overrides(overridden, self.topology_of_sites())
            .map_err(|why| Fatal::new(Cause::Usage, why))?;
        for site in [first, second] {
            if !site
                .children
                .iter()
                .any(|entry| entry.name == "endpoints" && !entry.values.is_empty())
            {
                let why = message![
                    format!("site {} has no endpoints", site.name),
                    hint = "list its client URLs"
                ];
                return Err(invalid(site, why));
            }
        }
        Ok(vec![self.directed(first, second), self.directed(second, first)])
    }

    fn topology_of_sites(&self) -> Topology {
        match self.value(sites::ZOOKEEPER) {
            Some(_) => Topology::IntoPrimary,
            None => Topology::Pair,
        }
    }

    fn directed(&self, primary: &Entry, standby: &Entry) -> Self {
        let topology = self.topology_of_sites();
        let mut file = self.clone();
        file.direction = Some(Direction {
            primary: primary.name.clone(),
            standby: standby.name.clone(),
            topology,
        });
        let is_used =
            |entry: &&Entry| !topology.writes_to_primary() || sites::is_for_clients(&entry.name);
        for (site, side) in [(primary, Side::Primary), (standby, Side::Standby)] {
            let options = site.children.iter().filter(is_used);
            file.entries.extend(options.filter_map(|entry| {
                Some(Entry { name: sites::flat_name(&entry.name, side)?, ..entry.clone() })
            }));
        }
        if topology.writes_to_primary() {
            file.set_default("stream", STREAM_WITH_SITES.to_owned());
            return file;
        }
        // A site is replaced as a whole, even if some of its keys are excluded.
        file.set_default("fence-primary", "true".to_owned());
        // A learner needs the peer ports of both sites anyway.
        let source = std::env::var("ETCD_SYNCER_SOURCE").ok();
        if SourceKind::named(source.as_deref().or(self.value("source"))).needs_learner() {
            file.set_default("standby-peer-urls", super::url::AUTO.to_owned());
        }
        file
    }

    /// True if the file describes a stream into whichever of two sites is the primary.
    pub fn writes_to_primary(&self) -> bool {
        let direction = self.direction.as_ref();
        direction.is_some_and(|direction| direction.topology.writes_to_primary())
    }

    /// The value of a single-valued option.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values(name).first().map(String::as_str)
    }

    pub fn values(&self, name: &str) -> &[String] {
        let entry = self.entries.iter().find(|entry| entry.name == name);
        entry.map_or(&[], |entry| &entry.values)
    }

    /// Drops the options that `command` does not have, or that a flag or variable overrides.
    #[must_use]
    pub fn in_effect(mut self, command: &Command, given: &ArgMatches) -> Self {
        self.entries.retain(|entry| {
            let option = option(command, &entry.name);
            let source = option.map(|option| given.value_source(option.get_id().as_str()));
            matches!(source, Some(None | Some(ValueSource::DefaultValue)))
        });
        self
    }

    /// Sets the file's values as the defaults of the matching options of `command`.
    pub fn applied_to(&self, command: Command) -> Command {
        command.mut_args(|option| match self.entry(&option) {
            Some(entry) => option.default_values(entry.values.clone()),
            None => option,
        })
    }

    fn entry(&self, option: &Arg) -> Option<&Entry> {
        let mut entries = self.entries.iter();
        entries.find(|entry| is_named(option, &entry.name) && !entry.values.is_empty())
    }

    /// The line that sets an option.
    pub(super) fn line_of(&self, option: &Arg) -> Option<u64> {
        let entry = self.entry(option).filter(|entry| entry.line > 0)?;
        Some(entry.line)
    }

    /// Returns a line for an error message, with the file and line of an option. `None` if the file
    /// does not contain that option.
    pub fn locate(&self, option: &str) -> Option<String> {
        let mut entries = self.entries.iter();
        let Entry { name, line, values, .. } =
            entries.find(|entry| entry.name == option && entry.line > 0)?;
        let state = if values.is_empty() { "has no value" } else { "is set here" };
        let path = self.path.display();
        let name = self.direction.as_ref().map_or(name.clone(), |direction| direction.key_of(name));
        Some(format!("\n  {path}: line {line}: {name} {state}"))
    }
}

fn malformed(path: &Path, why: Message) -> Fatal {
    fatal![Cause::Usage, format!("cannot read the configuration {}: ", path.display()), why]
}

/// Leaves out the keys without a value, which keep their default.
fn values_by_key(entries: &[Entry]) -> BTreeMap<String, &[String]> {
    let mut found = BTreeMap::new();
    for entry in entries {
        if !entry.values.is_empty() {
            found.insert(entry.name.clone(), entry.values.as_slice());
        }
        for (key, values) in values_by_key(&entry.children) {
            found.insert(format!("{}.{key}", entry.name), values);
        }
    }
    found
}

/// Such a path is no misplaced secret, even if it does not exist.
fn has_yaml_extension(path: &Path) -> bool {
    let is_one_line = !path.to_string_lossy().contains('\n');
    is_one_line
        && path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
}

fn read_bounded(path: &Path) -> Result<Vec<u8>, Message> {
    let bytes = read_at_most(path, 1 << 20).map_err(Message::plain)?;
    bytes.ok_or_else(|| "the file is larger than 1 MiB, so it is not a configuration file".into())
}
