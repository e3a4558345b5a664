//! The records from which a shared stream learns that another one has stopped or was ended. Pure.
//!
//! Each shared stream writes a mark whenever it claims the cluster. The mark lies outside the
//! stream's own records, so it remains when an operator deletes those. A stream's decision about
//! another stream holds until that one writes its mark again.

use bytes::{Buf as _, BufMut as _, Bytes};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;

const CURRENT: u8 = b'+';
const FORMER: u8 = b'-';

/// The value of a mark: the ranges in which the stream may own keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedMark {
    pub current: RangeSet,
    /// The ranges of earlier prefixes, which the stream no longer replicates.
    pub former: RangeSet,
}

/// What a stream does about the keys of another one that does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDecision {
    /// An operator has given the keys to the stream, which has not taken them over yet.
    Adopting,
    Settled,
}

impl SharedMark {
    /// The mark that follows this one, for a stream that now replicates `ranges`.
    pub fn with_ranges(self, ranges: &[KeyRange]) -> Self {
        let Self { current, mut former } = self;
        current.iter().for_each(|range| former.insert(range.clone()));
        ranges.iter().for_each(|range| former.remove(range));
        Self { current: ranges.iter().cloned().collect(), former }
    }

    /// For each range: its kind, and then its start and end as in a request, each after its length.
    pub fn encode(&self) -> Bytes {
        let mut value = Vec::new();
        for (kind, ranges) in [(CURRENT, &self.current), (FORMER, &self.former)] {
            for range in ranges.iter() {
                value.put_u8(kind);
                for bound in [range.start(), &range.request_end()] {
                    value.put_u64(bound.len() as u64);
                    value.put_slice(bound);
                }
            }
        }
        value.into()
    }

    /// A value that this version does not know is taken to cover all keys.
    pub fn decode(value: Bytes) -> Self {
        let all_keys = || Self::default().with_ranges(&[KeyRange::prefix(&Bytes::new())]);
        Self::try_decode(value).unwrap_or_else(all_keys)
    }

    fn try_decode(mut value: Bytes) -> Option<Self> {
        let mut mark = Self::default();
        while let Ok(kind) = value.try_get_u8() {
            let ranges = match kind {
                CURRENT => &mut mark.current,
                FORMER => &mut mark.former,
                _ => return None,
            };
            let start = take_bound(&mut value)?;
            ranges.insert(KeyRange::of_request(&start, &take_bound(&mut value)?)?);
        }
        Some(mark)
    }

    pub fn overlaps(&self, ranges: &[KeyRange]) -> bool {
        self.has_abandoned(ranges) || ranges.iter().any(|range| self.current.overlaps(range))
    }

    /// True if the stream may own keys in `ranges` that it no longer replicates.
    pub fn has_abandoned(&self, ranges: &[KeyRange]) -> bool {
        ranges.iter().any(|range| self.former.overlaps(range))
    }
}

fn take_bound(value: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(value.try_get_u64().ok()?).ok()?;
    (length <= value.len()).then(|| value.split_to(length))
}

impl KeyDecision {
    pub fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Adopting => b"adopting",
            Self::Settled => b"settled",
        })
    }

    /// `None` for a value that this version does not know.
    pub fn decode(value: &[u8]) -> Option<Self> {
        [Self::Adopting, Self::Settled].into_iter().find(|known| known.encode() == value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: &[u8] = include_bytes!("../../../fixtures/shared-streams/mark");

    fn prefix(prefix: &'static str) -> KeyRange {
        KeyRange::prefix(&prefix.into())
    }

    #[test]
    fn the_stored_values_are_readable() {
        let mark = SharedMark::decode(Bytes::from_static(MARK));
        assert!(mark.current.contains(b"/dubbo/key") && !mark.current.contains(b"/jobs/key"));
        assert!(mark.former.contains(b"/jobs/key") && !mark.former.contains(b"/dubbo/key"));
        assert_eq!(mark.encode(), MARK);
        let adopting = include_bytes!("../../../fixtures/shared-streams/decision-adopting");
        assert_eq!(KeyDecision::decode(adopting), Some(KeyDecision::Adopting));
        let settled = include_bytes!("../../../fixtures/shared-streams/decision-settled");
        assert_eq!(KeyDecision::decode(settled), Some(KeyDecision::Settled));
        assert_eq!(KeyDecision::decode(b"later"), None);
    }

    #[test]
    fn an_unknown_mark_covers_all_keys() {
        let truncated = [3, 10, MARK.len() - 1].map(|length| Bytes::from_static(&MARK[..length]));
        for value in truncated.into_iter().chain(["later".into()]) {
            assert!(SharedMark::decode(value).overlaps(&[prefix("any")]));
        }
    }

    #[test]
    fn a_range_stays_abandoned_until_the_stream_replicates_it_again() {
        let both = [prefix("a"), prefix("b")];
        let narrowed = SharedMark::default().with_ranges(&both).with_ranges(&[prefix("a")]);
        let restarted = narrowed.with_ranges(&[prefix("a")]);
        assert!(restarted.has_abandoned(&[prefix("b")]) && restarted.overlaps(&[prefix("b")]));
        assert!(!restarted.has_abandoned(&[prefix("a")]) && !restarted.overlaps(&[prefix("c")]));
        assert!(!restarted.with_ranges(&both).has_abandoned(&both));
    }
}
