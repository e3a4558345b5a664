//! Combines the output of several streams, for `--all-streams`. Pure.

use crate::{PromotionReport, list_of_streams};

struct Line<'a> {
    text: String,
    /// The streams whose output has this line.
    streams: Vec<&'a str>,
}

/// Prints each distinct line once. A line that only some streams have ends with their names.
pub(super) fn merge<'a>(texts: impl IntoIterator<Item = (&'a str, Vec<u8>)>) -> String {
    let mut lines = Vec::<Line<'_>>::new();
    let mut count = 0;
    for (stream, text) in texts {
        count += 1;
        let mut next = 0;
        for line in String::from_utf8_lossy(&text).lines() {
            let mut later = lines.iter_mut().enumerate().skip(next);
            if let Some((place, known)) = later.find(|(_, known)| known.text == line) {
                known.streams.push(stream);
                next = place + 1;
            } else {
                lines.insert(next, Line { text: line.to_owned(), streams: vec![stream] });
                next += 1;
            }
        }
    }
    let lines = lines.into_iter().map(|Line { text, streams }| {
        if streams.len() == count {
            text + "\n"
        } else {
            format!("{text} [{}]\n", list_of_streams(&streams))
        }
    });
    lines.collect()
}

/// Gives every report the figures that apply to the whole standby.
pub(super) fn with_common_figures(mut reports: Vec<PromotionReport>) -> Vec<PromotionReport> {
    let seconds =
        reports.iter().filter_map(|report| report.seconds_without_writes).reduce(f64::max);
    let cancelled = reports.iter().filter_map(|report| report.told_up_to).max();
    let hook = reports.iter().find_map(|report| report.on_open.clone());
    for report in &mut reports {
        report.seconds_without_writes = seconds;
        report.told_up_to = cancelled;
        report.on_open.clone_from(&hook);
    }
    reports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_lines_are_printed_once_and_others_name_their_streams() {
        let texts = [("a", "1\n2\n4\n"), ("b", "1\n3\n4\n"), ("c", "1\n2\n4\n")];
        let merged = merge(texts.map(|(stream, text)| (stream, text.into())));
        assert_eq!(merged, "1\n3 [b]\n2 [a, c]\n4\n");
        assert_eq!(merge([("a", "1\n1\n\n2\n".into())]), "1\n1\n\n2\n");
    }
}
