//! Parses, formats and orders the names of WAL files. Pure.

use std::fmt;

use crate::etcd::ids::parse_hex;

/// `<sequence>-<index>.wal`, each in 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    pub sequence: u64,
    /// The index of the next entry when the file was created; 0 in the first file.
    pub index: u64,
}

impl SegmentName {
    /// None for any other file, such as one that etcd preallocates (`0.tmp`) or keeps after a
    /// repair (`.wal.broken`).
    pub fn parse(name: &str) -> Option<Self> {
        let (sequence, index) = number_pair(name.strip_suffix(".wal")?)?;
        Some(Self { sequence, index })
    }

    /// Sorts the files, and drops those before a gap in the sequence, which no longer belong to the
    /// log. If a sequence number occurs twice, returns it as the error.
    pub(super) fn in_order(mut names: Vec<Self>) -> Result<Vec<Self>, u64> {
        names.sort_unstable();
        let mut from = 0;
        for (at, pair) in (1..).zip(names.windows(2)) {
            let [one, next] = pair else { continue };
            if one.sequence == next.sequence {
                return Err(one.sequence);
            }
            if one.sequence.checked_add(1) != Some(next.sequence) {
                from = at;
            }
        }
        Ok(names.split_off(from))
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.index)
    }
}

/// Parses the stem of a `.wal` or `.snap` file: two numbers of 16 hexadecimal digits.
pub fn number_pair(stem: &str) -> Option<(u64, u64)> {
    let (first, second) = stem.split_once('-')?;
    let number = |text: &str| parse_hex(text).filter(|_| text.len() == 16);
    number(first).zip(number(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segment_file_names_are_parsed() {
        let name = SegmentName { sequence: 3, index: 0x119 };
        let text = "0000000000000003-0000000000000119.wal";
        assert_eq!(SegmentName::parse(text), Some(name));
        assert_eq!(name.to_string(), text);
        for other in [
            "0.tmp",
            "0000000000000003-0000000000000119.wal.broken",
            "3-119.wal",
            "+000000000000003-0000000000000119.wal",
            "0000000000000003.wal",
        ] {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn files_before_a_gap_are_left_out() {
        let name = |sequence| SegmentName { sequence, index: 7 };
        let order = |numbers: &[u64]| {
            let names = numbers.iter().copied().map(name).collect();
            let order = SegmentName::in_order(names)?;
            Ok::<_, u64>(order.iter().map(|name| name.sequence).collect::<Vec<_>>())
        };
        assert_eq!(order(&[2, 0, 1]), Ok(vec![0, 1, 2]));
        assert_eq!(order(&[6, 0, 1, 4, 5]), Ok(vec![4, 5, 6]));
        assert_eq!(order(&[0, u64::MAX]), Ok(vec![u64::MAX]));
        assert_eq!(order(&[]), Ok(vec![]));
        assert_eq!(order(&[1, 2, 2]), Err(2));
    }
}
