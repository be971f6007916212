//! The parsed trials that an experiment has seen, cached so that thousands of them are not parsed again for each new one.

use std::collections::BTreeMap;

use muster_model::{ObjectKey, Uid};
use muster_state::Index;
use muster_tuning::Trial;

/// The trials of one experiment, in the order of their creation.
#[derive(Debug, Default)]
struct ParsedTrials {
    /// The key of each trial, and the version that was parsed.
    versions: Vec<(ObjectKey, Index)>,
    trials: Vec<Trial>,
}

/// Parsed trials by the uid of the experiment that owns them. An experiment that learns from another one keeps its own
/// copy of that one's trials, because the reader's objective determines their results.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<Uid, ParsedTrials>);

impl History {
    /// Returns the trials with these keys and versions, calling `parse` for those that are new or changed.
    pub(super) fn refresh<'k>(
        &mut self,
        experiment: &Uid,
        keys: impl Iterator<Item = (&'k ObjectKey, Index)>,
        parse: impl Fn(&ObjectKey) -> Trial,
    ) -> &[Trial] {
        let ParsedTrials { versions, trials } = self.0.entry(experiment.clone()).or_default();
        let mut count = 0;
        for (key, version) in keys {
            if versions.get(count).is_some_and(|(cached, _)| cached != key) {
                // An earlier trial was deleted.
                versions.truncate(count);
                trials.truncate(count);
            }
            match versions.get_mut(count) {
                None => {
                    versions.push((key.clone(), version));
                    trials.push(parse(key));
                }
                Some((_, cached)) if *cached != version => {
                    *cached = version;
                    trials[count] = parse(key);
                }
                Some(_) => {}
            }
            count += 1;
        }
        versions.truncate(count);
        trials.truncate(count);
        trials
    }
}

#[cfg(test)]
mod tests {
    use muster_tuning::Outcome;

    use super::*;

    #[test]
    fn a_trial_is_parsed_again_only_when_it_has_changed() {
        let mut history = History::default();
        let key = ObjectKey { resource: "t".into(), namespace: "n".into(), name: "a".into() };
        let mut outcome = |version, value| {
            let parse = |_: &ObjectKey| Trial {
                name: String::new(),
                assignments: BTreeMap::new(),
                labels: BTreeMap::new(),
                outcome: Outcome::Succeeded(value),
            };
            let keys = [(&key, Index(version))].into_iter();
            history.refresh(&Uid("experiment".into()), keys, parse)[0].outcome
        };
        assert_eq!(outcome(1, 1.0), Outcome::Succeeded(1.0));
        assert_eq!(outcome(1, 2.0), Outcome::Succeeded(1.0));
        assert_eq!(outcome(2, 3.0), Outcome::Succeeded(3.0));
    }
}
