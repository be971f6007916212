//! The indexes of an array, by the numbers that its owner and its program know.

use muster_model::{ArrayIndexes, ArrayIndexesError, JobId, Rank, RankSet};
use muster_proto::v1 as wire;
use muster_state::{Job, State};
use thiserror::Error;

/// Limit for the list of all indexes in an error message.
const MAX_LISTED_BYTES: usize = 80;

/// The number of each rank of an array.
#[derive(Debug, Clone)]
pub struct IndexNumbers(Vec<u32>);

/// Why a text does not select indexes of an array.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum IndexError {
    #[error(transparent)]
    Syntax(#[from] ArrayIndexesError),
    #[error("there is no index {wanted}; the array has {known}")]
    Unknown { wanted: String, known: String },
}

impl IndexNumbers {
    /// Returns `None` if the job is not an array. Without a list of numbers, ranks are the numbers.
    pub fn of(job: &Job) -> Option<Self> {
        job.gang.scheduling.array.is_some().then(|| Self::of_any(job))
    }

    /// Like [`Self::of`], and also for a gang that `muster run --array` made of a single index.
    pub fn of_listed(job: &Job) -> Option<Self> {
        let has_list = job.gang.roles.first()?.pod.options().array_indexes().is_some();
        (has_list || job.gang.scheduling.array.is_some()).then(|| Self::of_any(job))
    }

    fn of_any(job: &Job) -> Self {
        let size = job.gang.size();
        let listed = job.gang.roles.first().and_then(|role| role.pod.options().array_indexes());
        let mut numbers: Vec<u32> =
            listed.iter().flat_map(ArrayIndexes::iter).take(size as usize).collect();
        numbers.extend(numbers.len() as u32..size);
        Self(numbers)
    }

    pub fn get(&self, rank: Rank) -> Option<u32> {
        self.0.get(rank.0 as usize).copied()
    }

    /// The ranks of the indexes in a text such as `1,3,10-20:5`. A range may have gaps.
    ///
    /// # Errors
    /// If the text is malformed, or one of its parts includes no index of the array.
    pub fn select(&self, text: &str) -> Result<RankSet, IndexError> {
        // The whole text is checked first, which limits the work for all of its parts.
        text.parse::<ArrayIndexes>()?;
        let mut by_number: Vec<(u32, Rank)> = self.0.iter().copied().zip((0..).map(Rank)).collect();
        by_number.sort_unstable();

        let mut ranks = Vec::new();
        for part in text.split(',') {
            let before = ranks.len();
            for number in part.parse::<ArrayIndexes>()?.iter() {
                let found = by_number.binary_search_by_key(&number, |(number, _)| *number);
                ranks.extend(found.ok().map(|position| by_number[position].1));
            }
            if ranks.len() == before {
                return Err(IndexError::Unknown { wanted: part.into(), known: self.abridged() });
            }
        }
        Ok(ranks.into_iter().collect())
    }

    pub fn list(&self, ranks: &RankSet) -> wire::IndexList {
        let mut numbers: Vec<u32> = ranks.iter().filter_map(|rank| self.get(rank)).collect();
        numbers.sort_unstable();
        let runs = numbers.chunk_by(|number, next| number.checked_add(1) == Some(*next));
        let texts = runs.map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        wire::IndexList { count: ranks.len(), text: texts.collect::<Vec<_>>().join(",") }
    }

    fn abridged(&self) -> String {
        let text = self.list(&RankSet::from(0..self.0.len() as u32)).text;
        match text.get(..MAX_LISTED_BYTES).and_then(|start| start.rsplit_once(',')) {
            Some((start, _)) => format!("{start},..."),
            None => text,
        }
    }
}

/// Sorts the indexes of an array by their state. Returns `None` for other jobs.
pub fn array_summary(state: &State, id: JobId) -> Option<wire::ArraySummary> {
    let job = state.job(id)?;
    let numbers = IndexNumbers::of(job)?;
    let running: RankSet = state.live_replicas_of(id).map(|(replica, _)| replica.rank).collect();
    Some(wire::ArraySummary {
        waiting: Some(numbers.list(&state.unfinished_indexes(id).difference(&running))),
        running: Some(numbers.list(&running)),
        succeeded: Some(numbers.list(&state.succeeded_indexes(id))),
        failed: Some(numbers.list(&state.failed_indexes(id))),
        cancelled: Some(numbers.list(&state.status(id)?.cancelled_indexes)),
        parallelism: job.gang.places(0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_selected_by_their_numbers_and_unknown_ones_are_named() {
        let numbers = IndexNumbers(vec![30, 10, 11, 12, 20]);
        let select = |text| numbers.select(text).map(|ranks| numbers.list(&ranks).text);
        assert_eq!(numbers.select("30"), Ok(RankSet::from(0..1)));
        assert_eq!(select("11-25,30"), Ok("11-12,20,30".to_owned()));
        assert_eq!(
            select("10,13-19").unwrap_err().to_string(),
            "there is no index 13-19; the array has 10-12,20,30"
        );
        assert!(matches!(select("first"), Err(IndexError::Syntax(_))));

        let even = IndexNumbers((0..1000).map(|half| half * 2).collect());
        assert!(even.select("1").unwrap_err().to_string().ends_with(",54,..."));
    }
}
