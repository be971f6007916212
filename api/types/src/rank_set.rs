//! Sets of ranks that stay small when the ranks are consecutive.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::Rank;

/// Sorted ranges that do not touch, each with its first rank and the one after its last.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RankSet(Vec<(u32, u32)>);

impl RankSet {
    /// The union of ranges in any order.
    pub fn of_ranges(ranges: impl IntoIterator<Item = Range<u32>>) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| range.start);

        let mut joined: Vec<(u32, u32)> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some((_, end)) if range.start <= *end => *end = range.end.max(*end),
                _ => joined.push((range.start, range.end)),
            }
        }
        Self(joined)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> u32 {
        self.0.iter().map(|(start, end)| end - start).sum()
    }

    pub fn contains(&self, rank: Rank) -> bool {
        let position = self.0.partition_point(|(_, end)| *end <= rank.0);
        self.0.get(position).is_some_and(|(start, _)| *start <= rank.0)
    }

    pub fn ranges(&self) -> impl Iterator<Item = Range<u32>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    pub fn iter(&self) -> impl Iterator<Item = Rank> {
        self.ranges().flatten().map(Rank)
    }

    /// Returns a text such as `1-3, 5 and 20 more`.
    pub fn describe(&self, max_ranges: usize) -> String {
        let named = self.ranges().take(max_ranges).map(|range| match range.len() {
            1 => range.start.to_string(),
            _ => format!("{}-{}", range.start, range.end - 1),
        });
        let named = Vec::from_iter(named).join(", ");
        match self.ranges().skip(max_ranges).map(|range| range.len()).sum::<usize>() {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }

    pub fn union(&self, other: &Self) -> Self {
        Self::of_ranges(self.ranges().chain(other.ranges()))
    }

    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = Vec::new();
        for Range { mut start, end } in self.ranges() {
            let first = other.0.partition_point(|(_, gap_end)| *gap_end <= start);
            for (gap_start, gap_end) in other.0[first..].iter().take_while(|gap| gap.0 < end) {
                rest.push(start..*gap_start);
                start = *gap_end;
            }
            rest.push(start..end);
        }
        Self::of_ranges(rest)
    }
}

impl From<Range<u32>> for RankSet {
    fn from(range: Range<u32>) -> Self {
        Self::of_ranges([range])
    }
}

impl FromIterator<Rank> for RankSet {
    fn from_iter<I: IntoIterator<Item = Rank>>(ranks: I) -> Self {
        Self::of_ranges(ranks.into_iter().map(|rank| rank.0..rank.0.saturating_add(1)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn ranks() -> impl Strategy<Value = BTreeSet<Rank>> {
        prop::collection::btree_set((0..24_u32).prop_map(Rank), 0..20)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_rank_set_behaves_like_a_btree_set(left in ranks(), right in ranks()) {
            let compact = |ranks: &BTreeSet<Rank>| ranks.iter().copied().collect::<RankSet>();
            let set = compact(&left);
            prop_assert!(set.iter().eq(left.iter().copied()));
            prop_assert_eq!(set.len() as usize, left.len());
            prop_assert!((0..25).map(Rank).all(|rank| set.contains(rank) == left.contains(&rank)));
            prop_assert_eq!(set.union(&compact(&right)), compact(&(&left | &right)));
            prop_assert_eq!(set.difference(&compact(&right)), compact(&(&left - &right)));
        }
    }
}
