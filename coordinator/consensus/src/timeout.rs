//! Election timeouts without a random number generator.
//!
//! Raft needs timeouts that differ between members and between elections (Raft paper, section 5.2).
//! A hash of the seed, member and term provides that and keeps runs reproducible.

use crate::ids::Term;

/// A voter's rank among the cluster's voters, ordered by ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VoterIndex {
    /// The number of voters with a lower ID.
    pub(crate) index: usize,
    /// The total number of voters.
    pub(crate) voters: usize,
}

/// Returns the number of ticks without a leader after which a voter campaigns in `term`, in
/// `(ticks, 2 * ticks)`.
///
/// Simultaneous campaigns split the vote and cost another timeout, so each voter gets its own part
/// of the range, a different one in each term. The range begins one tick late because a voter
/// ignores campaigns for `ticks` after it last heard from the leader, and the members' ticks are
/// not aligned.
pub(crate) fn election_ticks(seed: u64, voter: VoterIndex, term: Term, ticks: usize) -> usize {
    let VoterIndex { index, voters } = voter;
    let voters = voters.max(1);
    let range = ticks.saturating_sub(1).max(1);
    let draw = mix(mix(seed) ^ term.0);
    let part = (index + (draw >> 32) as usize) % voters;
    let begin = part * range / voters;
    let end = (part + 1) * range / voters;
    let spread = mix(draw ^ index as u64) as usize % (end - begin).max(1);
    (ticks + 1 + begin + spread).min(2 * ticks - 1)
}

/// The finaliser of SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number
/// generators, OOPSLA 2014).
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn row(seed: u64, index: usize, voters: usize) -> impl Iterator<Item = usize> {
        let voter = VoterIndex { index, voters };
        (0..500).map(move |term| election_ticks(seed, voter, Term(term), 10))
    }

    #[test]
    fn timeouts_stay_in_their_range_and_use_all_of_it() {
        for voters in [1, 3, 5] {
            let seen: BTreeSet<_> = row(7, 0, voters).collect();
            assert_eq!(seen, (11..20).collect(), "{voters} voters");
        }
    }

    #[test]
    fn no_two_voters_campaign_at_the_same_tick() {
        for voters in 2..=7 {
            for (voter, other) in (0..voters).flat_map(|a| (0..a).map(move |b| (a, b))) {
                let mut both = row(3, voter, voters).zip(row(3, other, voters));
                assert!(both.all(|(a, b)| a != b), "{voter} and {other} of {voters}");
            }
        }
    }

    #[test]
    fn everybody_comes_first_at_times() {
        let first = |voter| row(1, voter, 3).filter(|ticks| *ticks <= 13).count();
        assert!((0..3).all(|voter| first(voter) > 100));
    }

    #[test]
    fn short_and_crowded_ranges_work_too() {
        for (ticks, voters) in [(2, 1), (2, 7), (3, 3), (4, 9)] {
            for (index, term) in (0..voters).flat_map(|i| (0..50).map(move |t| (i, t))) {
                let found = election_ticks(1, VoterIndex { index, voters }, Term(term), ticks);
                assert!((ticks..2 * ticks).contains(&found), "{found} of {ticks}");
            }
        }
    }

    #[test]
    fn the_function_is_pinned() {
        assert_eq!(row(42, 2, 3).take(8).collect::<Vec<_>>(), GOLDEN_TIMEOUTS);
    }

    /// Recorded runs can be replayed only while these values stay the same.
    const GOLDEN_TIMEOUTS: [usize; 8] = [11, 18, 19, 11, 16, 15, 12, 12];
}
