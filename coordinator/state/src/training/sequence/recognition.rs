//! Decides whether a claim continues one of the job's trainings.
//!
//! An identity is only evidence. Wrappers add variables, and scripts add timestamps, so the same
//! training may look different at each start. A script may also skip what has finished, so another
//! training may take its place. Where the order of the trainings does not settle which of the two
//! has happened, the claim is refused.

use muster_model::sequence::{TrainingClaim, TrainingIdentity};

use super::Entry;
use crate::training::{Edit, timeline};

pub(super) enum Recognition {
    /// It continues the training with this number.
    Known(u32),
    New,
    /// It may or may not continue the training with this command.
    Ambiguous {
        candidate: String,
    },
}

impl Entry {
    fn has_command_of(&self, claim: &TrainingClaim) -> bool {
        self.claim.identity.command_digest == claim.identity.command_digest
    }

    fn has_variables_of(&self, claim: &TrainingClaim) -> bool {
        self.claim.identity.variables_digest == claim.identity.variables_digest
    }

    fn as_candidate(&self) -> Recognition {
        Recognition::Ambiguous { candidate: self.claim.identity.command.clone() }
    }
}

impl Edit<'_, '_> {
    pub(super) fn recognize(&self, claim: &TrainingClaim) -> Recognition {
        if self.saved().is_empty() && claim.round == 0 && !self.training.has_several() {
            return Recognition::Known(1);
        }
        if let Some(entry) = self.find_by_identity(claim).or_else(|| self.find_only(claim)) {
            return Recognition::Known(entry.number);
        }
        if claim.identity.name.is_some() {
            return Recognition::New;
        }
        self.recognize_by_order(claim)
    }

    fn all(&self) -> impl Iterator<Item = &Entry> {
        self.training.entries().into_iter().map(|(entry, _)| entry)
    }

    /// The trainings with checkpoints, in the order of their numbers.
    fn saved(&self) -> Vec<&Entry> {
        let entries = self.training.entries().into_iter();
        entries.filter_map(|(entry, has_checkpoints)| has_checkpoints.then_some(entry)).collect()
    }

    /// Whether a training has no name, and has not run in this generation.
    fn is_unclaimed(&self, entry: &Entry) -> bool {
        entry.generation != self.generation() && entry.claim.identity.name.is_none()
    }

    fn find_by_identity(&self, claim: &TrainingClaim) -> Option<&Entry> {
        let alike =
            || self.all().filter(|entry| self.is_unclaimed(entry) && entry.has_command_of(claim));
        let identical = alike().find(|entry| entry.has_variables_of(claim));
        let name = &claim.identity.name;
        if name.is_some() {
            return self.all().find(|entry| entry.claim.identity.name == *name).or(identical);
        }

        // In the place of a finished training, a sweep that skips it runs another one.
        identical.or_else(|| {
            alike().find(|entry| entry.claim.round == claim.round && !entry.claim.has_finished)
        })
    }

    /// Returns the only training with checkpoints, if the claim is a changed version of it.
    fn find_only(&self, claim: &TrainingClaim) -> Option<&Entry> {
        let [only] = self.saved()[..] else { return None };
        let is_in_place = self.is_unclaimed(only) && only.claim.round == claim.round;
        (is_in_place && self.is_edit_of(only, &claim.identity)).then_some(only)
    }

    /// Judges an unknown identity by the training that last ran in its place.
    fn recognize_by_order(&self, claim: &TrainingClaim) -> Recognition {
        let saved = self.saved();
        let unclaimed = || saved.iter().copied().filter(|entry| self.is_unclaimed(entry));
        let in_place = unclaimed().filter(|entry| entry.claim.round == claim.round);
        let Some(earlier) = in_place.max_by_key(|entry| entry.generation) else {
            return Recognition::New;
        };

        // A script that skips finished trainings would go on with this one, not with a new one.
        let interrupted = saved
            .last()
            .filter(|last| !last.claim.has_finished && last.generation != self.generation());
        if let Some(interrupted) = interrupted {
            let is_unique = self.all().filter(|entry| entry.has_command_of(claim)).count() == 1;
            if is_unique
                && earlier.has_command_of(claim)
                && earlier.has_variables_of(&interrupted.claim)
            {
                return Recognition::Known(earlier.number);
            }

            let candidate = [earlier, *interrupted].into_iter().find(|entry| {
                self.is_unclaimed(entry) && entry.claim.identity.program == claim.identity.program
            });
            return candidate.map_or(Recognition::New, Entry::as_candidate);
        }

        if earlier.has_command_of(claim) && !self.is_sweep_of_variables(earlier, claim) {
            return earlier.as_candidate();
        }
        Recognition::New
    }

    /// Whether the variables look like the parameters of a sweep: both trainings have some, and
    /// they are not common to all trainings of the job, as those of a wrapper are.
    fn is_sweep_of_variables(&self, earlier: &Entry, claim: &TrainingClaim) -> bool {
        let are_common = self.all().count() > 1
            && self.all().all(|entry| entry.has_variables_of(&earlier.claim));
        earlier.claim.identity.has_variables() && claim.identity.has_variables() && !are_common
    }

    /// Whether another command is a new version of a training. If the training has finished and its
    /// job has not, the command may instead be the next one of a script that skips finished stages.
    fn is_edit_of(&self, earlier: &Entry, wanted: &TrainingIdentity) -> bool {
        !earlier.claim.has_finished
            || self.is_command_of_job(&wanted.program)
            || (earlier.claim.identity.program == wanted.program
                && timeline::has_succeeded(self.draft, self.job, earlier.generation))
    }

    /// Whether the job's command names this program as a file or a module, and not within a script.
    fn is_command_of_job(&self, program: &str) -> bool {
        let container = self.draft.expect_job(self.job).gang.roles[0].pod.main_container();
        let mut previous = "";
        for word in container.command.iter().chain(&container.args) {
            let is_file = !word.contains(' ') && word.rsplit('/').next() == Some(program);
            let is_module = previous == "-m"
                && (program == "__main__.py"
                    || word.rsplit('.').next() == program.strip_suffix(".py"));
            if is_file || is_module {
                return true;
            }
            previous = word;
        }
        false
    }
}
