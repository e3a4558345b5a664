//! Reads the Rust sources of the repository.

use crate::repository;
use std::path::PathBuf;

/// A source file.
pub struct Source {
    pub path: PathBuf,
    /// The path below the directory, without the extension.
    pub name: String,
    pub text: String,
}

impl Source {
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines())
    }

    /// True for files of tests and their helpers.
    pub fn is_test(&self) -> bool {
        let last = self.name.rsplit('/').next().unwrap_or_default();
        last == "tests" || last.ends_with("_tests") || self.name.contains("tests/")
    }

    /// The lines that are compiled into the program, without tests and comments.
    pub fn program(&self) -> Vec<(usize, &str)> {
        let mut program = Vec::new();
        if self.is_test() {
            return program;
        }
        let mut lines = self.lines();
        while let Some((number, line)) = lines.next() {
            if line == "#[cfg(test)]" {
                // Skips one item, which ends on its first line or with an unindented brace.
                let mut item = lines.by_ref().map(|(_, line)| line);
                let begin = item.find(|line| !line.starts_with("#["));
                if begin.is_some_and(|line| !line.ends_with(';')) {
                    item.find(|line| *line == "}");
                }
            } else if !line.trim_start().starts_with("//") {
                program.push((number, line));
            }
        }
        program
    }

    pub fn at(&self, line: usize) -> String {
        format!("{}:{line}", self.path.display())
    }
}

pub fn sources(directory: &str) -> Vec<Source> {
    let root = repository();
    let base = root.join(directory);
    let mut directories = vec![base.clone()];
    let mut found = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                let name = path.strip_prefix(&base).unwrap().with_extension("");
                found.push(Source {
                    text: std::fs::read_to_string(&path).unwrap(),
                    name: name.to_str().unwrap().to_owned(),
                    path: path.strip_prefix(root).unwrap().to_owned(),
                });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(!found.is_empty(), "no sources in {directory}");
    found
}
