//! Finds which modules of `src` import which, for the rules in `tidy`. Re-exports are followed to
//! the module that defines the item, so they cannot hide a cycle.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_harness::sources::Source;

/// The segments of a path from `src`.
type ItemPath = Vec<String>;
/// Two modules in one directory, such as `("peer/state", "peer/snapshot")`.
type Import = (String, String);

/// The code of each module, and the items of this crate that its `use` declarations name.
pub(super) struct ImportGraph {
    code: BTreeMap<ItemPath, String>,
    uses: BTreeMap<ItemPath, BTreeMap<String, ItemPath>>,
    /// The directories that are crates. The other files belong to the binary's crate.
    crates: BTreeSet<String>,
}

impl ImportGraph {
    pub(super) fn of(sources: &[Source]) -> Self {
        let files = sources.iter().filter(|source| !source.is_test() && source.name != "main");
        let code = files.map(|source| {
            let module = source.name.split('/').filter(|part| !["mod", "lib"].contains(part));
            let lines: Vec<&str> = source.program().iter().map(|(_, line)| *line).collect();
            (module.map(str::to_owned).collect(), lines.join("\n"))
        });
        let mut graph = Self {
            code: code.collect(),
            uses: BTreeMap::new(),
            crates: sources
                .iter()
                .filter_map(|source| source.name.strip_suffix("/lib"))
                .map(str::to_owned)
                .collect(),
        };
        for (module, code) in &graph.code {
            let leaves = use_trees(code).flat_map(|tree| flatten("", tree));
            let named = leaves.filter_map(|leaf| {
                let (path, alias) = leaf.split_once(" as ").unwrap_or((&leaf, "_"));
                let path = graph.absolute(module, path.trim_end_matches("::self"))?;
                let name = if alias == "_" { path.last()? } else { alias };
                Some((name.to_owned(), path))
            });
            graph.uses.insert(module.clone(), named.collect());
        }
        graph
    }

    /// Every import, lifted to the two siblings that contain its ends. An item that is defined in an
    /// ancestor's own file belongs to the whole directory, so importing it does not count.
    pub(super) fn between_siblings(&self) -> BTreeSet<Import> {
        let mut imports = BTreeSet::new();
        for (from, code) in &self.code {
            let words = code.split(|c: char| !c.is_alphanumeric() && !"_:$".contains(c));
            let inline = words.filter(|word| word.contains("::") && !word.ends_with(':'));
            let inline = inline.filter_map(|path| self.absolute(from, path));
            for path in inline.chain(self.uses[from].values().cloned()) {
                let to = self.defining_module(path);
                if let Some(at) = from.iter().zip(&to).position(|(from, to)| from != to) {
                    imports.insert((from[..=at].join("/"), to[..=at].join("/")));
                }
            }
        }
        imports
    }

    /// `None` for a path into another crate.
    fn absolute(&self, module: &[String], path: &str) -> Option<ItemPath> {
        let mut absolute = module.to_vec();
        let is_in_crate = module.first().is_some_and(|name| self.crates.contains(name));
        for (position, segment) in path.split("::").enumerate() {
            match segment {
                "crate" => absolute.truncate(usize::from(is_in_crate)),
                "super" => drop(absolute.pop()),
                "self" => {}
                name => {
                    absolute.push(name.to_owned());
                    if position == 0 && !self.code.contains_key(&absolute) {
                        absolute = self.uses.get(module)?.get(name)?.clone();
                    }
                }
            }
        }
        Some(absolute)
    }

    fn defining_module(&self, mut path: ItemPath) -> ItemPath {
        loop {
            let modules = (0..=path.len()).filter(|end| self.code.contains_key(&path[..*end]));
            let end = modules.max().unwrap_or_default();
            let exported = path.get(end).and_then(|name| self.uses[&path[..end]].get(name));
            // An inline module's `use` of an item in its own file seems to export itself.
            match exported.filter(|target| !target.starts_with(&path[..=end])) {
                Some(target) => path = [target, &path[end + 1..]].concat(),
                None => return path[..end].to_vec(),
            }
        }
    }
}

/// The text between `use` and the semicolon of each declaration.
fn use_trees(code: &str) -> impl Iterator<Item = &str> {
    code.match_indices("use ").filter_map(|(at, keyword)| {
        let before = code[..at].rsplit('\n').next()?.trim();
        let is_declaration = ["", "pub"].contains(&before) || before.starts_with("pub(");
        let tree = code[at + keyword.len()..].split(';').next();
        tree.filter(|_| is_declaration)
    })
}

/// Expands the braces of a `use` tree into full paths.
fn flatten(prefix: &str, tree: &str) -> Vec<String> {
    let Some((head, list)) = tree.trim().split_once('{') else {
        return vec![format!("{prefix}{}", tree.trim())];
    };
    let mut depth = 0;
    let items = list.split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        depth < 0 || (depth == 0 && c == ',')
    });
    let items = items.filter(|item| !item.trim().is_empty());
    items.flat_map(|item| flatten(&format!("{prefix}{head}"), item)).collect()
}

/// Describes each import whose target imports the importer again, directly or indirectly.
pub(super) fn cycles(imports: &BTreeSet<Import>) -> Vec<String> {
    let reaches = |start: &String, goal: &String| {
        let mut visited = BTreeSet::new();
        let mut pending = vec![start];
        while let Some(module) = pending.pop() {
            let targets = imports.iter().filter(|(from, _)| from == module);
            pending.extend(targets.map(|(_, to)| to).filter(|to| visited.insert(*to)));
        }
        visited.contains(goal)
    };
    let cyclic = imports.iter().filter(|(from, to)| reaches(to, from));
    cyclic.map(|(from, to)| format!("{from} imports {to}")).collect()
}

#[test]
fn a_cycle_is_found_through_lists_reexports_and_inline_paths() {
    let files = [
        ("lib", ""),
        ("a/mod", "pub use x::X;\npub struct Own;"),
        ("a/x", "use super::{Own, y::{self as why, deep::Y}};\nuse std::fmt;"),
        ("a/y/mod", ""),
        ("a/y/deep", "fn f() -> crate::a::X {}"),
        ("a/z", "use super::Own;\nuse crate::{b};"),
        ("b", "// use crate::a::X;"),
        ("c/lib", ""),
        ("c/p", "use crate::q::Q;"),
        ("c/q", "pub mod inline {}\npub mod other {\npub use crate::q::inline;\n}"),
    ];
    let files = files.map(|(name, text)| Source {
        path: name.into(),
        name: name.to_owned(),
        text: text.to_owned(),
    });
    let imports = ImportGraph::of(&files).between_siblings();
    assert!(imports.contains(&("a".to_owned(), "b".to_owned())));
    assert!(imports.contains(&("c/p".to_owned(), "c/q".to_owned())));
    assert_eq!(imports.len(), 4, "{imports:?}");
    assert_eq!(cycles(&imports), ["a/x imports a/y", "a/y imports a/x"]);
}
