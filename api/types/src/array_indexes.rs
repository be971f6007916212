//! The indexes of an array as Slurm writes them, such as `0-99` or `1,3,10-20:5`.

use std::collections::BTreeSet;
use std::str::FromStr;

use thiserror::Error;

/// The largest number of replicas of a job, and therefore of indexes.
pub const MAX_REPLICAS: u32 = 100_000;

/// A list of ranges. It is never empty and has at most [`MAX_REPLICAS`] indexes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArrayIndexes(Vec<IndexRange>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IndexRange {
    first: u32,
    last: u32,
    step: u32,
}

/// Why a text is not a list of indexes.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ArrayIndexesError {
    #[error("{0:?} is not a number or a range; write indexes such as 0-99, 1,3,7 or 0-90:10")]
    Syntax(String),
    #[error("the range {0} ends before it starts")]
    Reversed(String),
    #[error("an array has at most {MAX_REPLICAS} indexes, not {0}; split it into several jobs")]
    TooMany(u64),
}

impl ArrayIndexes {
    /// The number of indexes.
    pub fn count(&self) -> u32 {
        self.0.iter().map(|range| range.count() as u32).sum()
    }

    /// The index at a position of the list.
    pub fn get(&self, position: u32) -> Option<u32> {
        let mut rest = position;
        for range in &self.0 {
            if u64::from(rest) < range.count() {
                return Some(range.first + rest * range.step);
            }
            rest -= range.count() as u32;
        }
        None
    }

    /// The indexes in the order of the list.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|range| (range.first..=range.last).step_by(range.step as usize))
    }

    /// The first index that is listed twice.
    pub fn first_duplicate(&self) -> Option<u32> {
        let mut seen = BTreeSet::new();
        self.iter().find(|index| !seen.insert(*index))
    }
}

impl IndexRange {
    fn count(self) -> u64 {
        u64::from((self.last - self.first) / self.step) + 1
    }

    fn parse(text: &str) -> Result<Self, ArrayIndexesError> {
        let syntax = || ArrayIndexesError::Syntax(text.to_owned());
        let number = |digits: &str| {
            let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
            if is_plain { digits.parse::<u32>().map_err(|_| syntax()) } else { Err(syntax()) }
        };
        let (first, rest) = text.split_once('-').unwrap_or((text, text));
        let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
        match (number(first)?, number(last)?, number(step)?) {
            (_, _, 0) => Err(syntax()),
            (first, last, _) if last < first => Err(ArrayIndexesError::Reversed(text.to_owned())),
            (first, last, step) => Ok(Self { first, last, step }),
        }
    }
}

impl FromStr for ArrayIndexes {
    type Err = ArrayIndexesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let ranges = text.split(',').map(|range| IndexRange::parse(range.trim()));
        let ranges: Vec<IndexRange> = ranges.collect::<Result<_, _>>()?;
        let count: u64 = ranges.iter().map(|range| range.count()).sum();
        if count > u64::from(MAX_REPLICAS) {
            return Err(ArrayIndexesError::TooMany(count));
        }
        Ok(Self(ranges))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn expand(indexes: &ArrayIndexes) -> Vec<u32> {
        (0..).map_while(|position| indexes.get(position)).collect()
    }

    #[test]
    fn mistakes_are_named() {
        let error = |text: &str| text.parse::<ArrayIndexes>().unwrap_err();
        for text in ["", "1,", "-1", "1-", "+1", "1:2", "0-9:0", "1-2-3", "4294967296", "a"] {
            assert!(matches!(error(text), ArrayIndexesError::Syntax(_)), "{text}");
        }
        assert_eq!(error("9-3"), ArrayIndexesError::Reversed("9-3".into()));
        assert_eq!(error("1-1000000"), ArrayIndexesError::TooMany(1_000_000));
        assert_eq!(error("0-4294967295"), ArrayIndexesError::TooMany(1 << 32));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_list_has_the_indexes_of_its_ranges(
            ranges in prop::collection::vec((0..200_u32, 0..40_u32, 1..7_u32), 1..6)
        ) {
            let mut texts = Vec::new();
            let mut expected = Vec::new();
            for (first, length, step) in ranges {
                let last = first + length;
                texts.push(match (length, step) {
                    (0, _) => first.to_string(),
                    (_, 1) => format!("{first}-{last}"),
                    _ => format!("{first}-{last}:{step}"),
                });
                expected.extend((first..=last).filter(|index| (index - first).is_multiple_of(step)));
            }
            let indexes: ArrayIndexes = texts.join(",").parse().unwrap();
            let is_distinct = expected.iter().collect::<BTreeSet<_>>().len() == expected.len();
            prop_assert_eq!(indexes.first_duplicate().is_none(), is_distinct);
            prop_assert_eq!(indexes.count() as usize, expected.len());
            prop_assert_eq!(expand(&indexes), expected);
        }

        #[test]
        fn any_text_is_refused_or_has_a_last_index(text in "([0-9]{1,3}|4294967295|[-,:% ä]){0,8}") {
            if let Ok(indexes) = text.parse::<ArrayIndexes>() {
                prop_assert!(indexes.get(indexes.count() - 1).is_some());
                prop_assert!(indexes.get(indexes.count()).is_none());
            }
        }
    }
}
