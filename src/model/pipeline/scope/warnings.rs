//! Warnings for prefixes that are valid but probably mistyped, shown by `attach` and `status`.
//! Pure.

use etcd_syncer_base::text::{Message, message};

use super::prefix_syntax::show;
use super::prefixes::{EXCLUDE, INCLUDE, Prefixes, REWRITE};

impl Prefixes {
    /// One warning for each prefix that ends with `*` or a quote. Shells and other tools interpret
    /// those characters, but here they are part of the key.
    pub fn warnings(&self) -> Vec<Message> {
        if self.mode.traits().has_node_paths {
            // The status already reports a prefix that matches no node.
            return Vec::new();
        }
        let include = self.include.iter().map(|prefix| (INCLUDE, prefix));
        let exclude = self.exclude.iter().map(|prefix| (EXCLUDE, prefix));
        let rewrites = self
            .rewrite
            .iter()
            .flat_map(|rewrite| [(REWRITE, &rewrite.from), (REWRITE, &rewrite.to)]);
        let all = include.chain(exclude).chain(rewrites);
        all.filter_map(|(option, prefix)| {
            let suggestion = match suggested_prefix(prefix)? {
                b"" => "omit the option to match every key".to_owned(),
                likely => format!("did you mean {}?", show(likely)),
            };
            Some(message![
                format!(
                    "--{option} {}: a trailing * or quote is matched literally, as part of the key",
                    show(prefix)
                ),
                hint = suggestion
            ])
        })
        .collect()
    }
}

/// The prefix without wildcards and quotes, if it ends with any.
fn suggested_prefix(prefix: &[u8]) -> Option<&[u8]> {
    let is_quote = |byte: u8| b"\"'`".contains(&byte);
    let mut rest = prefix;
    while let Some((last, before)) = rest.split_last()
        && (*last == b'*' || is_quote(*last))
    {
        rest = before;
    }
    if rest.len() == prefix.len() {
        return None;
    }
    let first = rest.iter().position(|byte| !is_quote(*byte));
    rest.get(first.unwrap_or_default()..)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn trailing_wildcards_and_quotes_get_a_warning_and_a_suggestion() {
        for (prefix, suggestion) in [
            ("/registry/*", Some("/registry/")),
            ("/registry/**", Some("/registry/")),
            ("\"/registry/\"", Some("/registry/")),
            ("'/registry/*'", Some("/registry/")),
            ("/registry/'", Some("/registry/")),
            ("*", Some("")),
            ("/registry/", None),
            ("/*/a", None),
            ("\"a\"/", None),
            ("", None),
        ] {
            let found = suggested_prefix(prefix.as_bytes());
            assert_eq!(found, suggestion.map(str::as_bytes), "{prefix}");
        }
        let prefixes = Prefixes {
            include: vec![Bytes::from_static(b"/registry/*"), Bytes::from_static(b"a/")],
            ..Prefixes::default()
        };
        let warnings = prefixes.warnings();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        let warning = &warnings[0];
        assert!(warning.starts_with("--include-prefix /registry/*: "), "{warning}");
        assert!(warning.ends_with("did you mean /registry/?"), "{warning}");
    }
}
