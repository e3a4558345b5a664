//! Compares the output that a page shows with the output that its commands printed.

use itertools::Itertools as _;

/// Stands for omitted words or lines in the output that a page shows.
pub const OMISSION: &str = "...";
/// The unit of a duration or a size depends on its value.
const UNITS: [&str; 10] = ["ms", "s", "min", "h", "B", "bytes", "kB", "KiB", "MB", "MiB"];

/// Replaces numbers, IDs, times and sizes, which differ between runs, with `#`. Ignores spacing.
/// URLs stay as they are.
fn without_numbers(text: &str) -> String {
    let words = text.split_whitespace();
    let runs = words.chunk_by(|word| word.contains("http://") || word.contains("https://"));
    runs.into_iter()
        .map(|(are_urls, mut words)| {
            let run = words.join(" ");
            if are_urls { run } else { mask_numbers(&run) }
        })
        .join(" ")
}

fn mask_numbers(text: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric();
    let mut result = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        if is_number(word) || (UNITS.contains(&word) && result.ends_with("# ")) {
            // `5,010`, `0.4 s` and `14:05:00` are one number each.
            match result.strip_suffix([',', '.', ':', ' ']) {
                Some(before) if before.ends_with('#') => result.truncate(before.len()),
                _ => result.push('#'),
            }
        } else {
            result.push_str(word);
        }
        result.push_str(&piece[word.len()..]);
    }
    result
}

fn is_number(word: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let is_hexadecimal = word.chars().all(|c| c.is_ascii_hexdigit());
    word.starts_with(is_digit) || (is_hexadecimal && (word.contains(is_digit) || word.len() >= 8))
}

/// Whether the printed text equals the shown text, apart from numbers and omissions.
pub fn is_shown(printed: &str, shown: &str) -> bool {
    let printed = without_numbers(printed);
    let parts: Vec<String> = shown.split(OMISSION).map(without_numbers).collect();
    let [first, middle @ .., last] = parts.as_slice() else {
        return parts == [printed];
    };
    let mut rest = printed.strip_prefix(first.as_str());
    for part in middle {
        rest = rest.and_then(|rest| Some(rest.split_once(part.as_str())?.1));
    }
    rest.is_some_and(|rest| rest.ends_with(last.as_str()))
}
