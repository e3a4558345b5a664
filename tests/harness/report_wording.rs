//! Compares the whole output of a text renderer with its snapshot in `tests/wording/reports`. Each
//! branch that states a different fact has a case, whose heading describes the input.
//!
//! After a change, run the tests with `INSTA_UPDATE=always`, and check in the diff that every
//! statement is still true for its heading.

use std::io;

/// The outputs of one renderer.
#[derive(Default)]
pub struct Cases(Vec<String>);

impl Cases {
    pub fn add(&mut self, heading: &str, text: &str) {
        let text = text.trim_matches('\n');
        self.0.push(format!("## {heading}\n{text}"));
    }

    /// Panics with a diff unless the cases match the snapshot `name`.
    pub fn assert(self, name: &str) {
        let mut settings = insta::Settings::new();
        settings.set_snapshot_path(crate::repository().join("tests/wording/reports"));
        settings.set_prepend_module_to_snapshot(false);
        settings.set_omit_expression(true);
        // Ages in this format are measured against the system clock.
        settings.add_filter(r"\b(\d+[ms] )+ago", "AGE ago");
        settings.bind(|| insta::assert_snapshot!(name.to_owned(), self.0.join("\n\n")));
    }
}

/// Returns what `print` writes.
pub fn printed(print: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> String {
    let mut out = Vec::new();
    print(&mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// Returns `value` after a change.
pub fn changed<T>(mut value: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut value);
    value
}

pub fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}
