//! The parsed trials that an experiment has seen, cached so that a new trial costs the same among
//! thousands.

use std::collections::BTreeMap;

use muster_kinds::UnreadableStatus;
use muster_kinds::experiments::{TRIALS, TrialPhase};
use muster_model::{ObjectKey, Uid};
use muster_state::{Index, State};
use muster_tuning::Trial;

/// The trials of one experiment, in the order of their uids, which begin with their number.
#[derive(Debug, Default)]
struct ParsedTrials {
    /// The log index up to which changes have been read.
    seen: u64,
    uids: Vec<Uid>,
    trials: Vec<Trial>,
}

/// Parsed trials by the uid of the experiment that owns them. An experiment that learns from
/// another one keeps its own copy of that one's trials, because the reader's objective determines
/// their results.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<Uid, ParsedTrials>);

impl History {
    /// Returns the trials of an experiment, calling `parse` for those that are new or changed.
    pub(super) fn refresh(
        &mut self,
        state: &State,
        experiment: &Uid,
        parse: impl Fn(&ObjectKey) -> Result<Trial, UnreadableStatus>,
    ) -> Result<&[Trial], UnreadableStatus> {
        let Some(owned) = state.owned_index(experiment) else { return Ok(&[]) };
        let update = |parsed: &mut ParsedTrials| -> Result<(), UnreadableStatus> {
            let seen = Index(parsed.seen);
            let changed = TrialPhase::ALL
                .into_iter()
                .flat_map(|phase| owned.objects_since(TRIALS, phase.as_str(), seen));
            let mut changed: Vec<_> = changed
                .filter_map(|key| Some((&state.tables().objects.get(key)?.uid, key)))
                .collect();
            changed.sort();

            for (uid, key) in changed {
                let trial = parse(key)?;
                match parsed.uids.binary_search(uid) {
                    Ok(position) => parsed.trials[position] = trial,
                    Err(position) => {
                        parsed.uids.insert(position, uid.clone());
                        parsed.trials.insert(position, trial);
                    }
                }
            }

            parsed.seen = state.applied().0;
            Ok(())
        };

        let parsed = self.0.entry(experiment.clone()).or_default();
        update(parsed)?;
        let count: usize = TrialPhase::ALL
            .into_iter()
            .map(|phase| owned.count_objects(TRIALS, phase.as_str()))
            .sum();
        if parsed.trials.len() != count {
            // A trial was deleted.
            *parsed = ParsedTrials::default();
            update(parsed)?;
        }

        Ok(&parsed.trials)
    }
}
