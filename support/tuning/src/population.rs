//! Population based training (Jaderberg et al. 2017): each member continues from its own checkpoint
//! with slightly changed parameters, and the worst members continue from the checkpoint of one of
//! the best.

use crate::description::Goal;
use crate::history::{History, Outcome, Suggestion, Suggestions, Trial};
use crate::problem::{Place, Problem};
use crate::rng::SeededRng;
use crate::sampling::Batch;
use crate::settings::Settings;
use crate::space::{Axis, Point, Space};

/// The label for the number of times that a member has been continued.
const GENERATION_LABEL: &str = "pbt.suggestion.katib.kubeflow.org/generation";
/// The label for the trial whose checkpoint a trial continues from.
pub const PARENT_LABEL: &str = "pbt.suggestion.katib.kubeflow.org/parent";
/// The label for a trial's index in the population.
const MEMBER_LABEL: &str = "muster.dev/member";
/// The alphabet that Kubernetes uses for generated names.
const NAME_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Population {
    size: usize,
    /// The fraction of the members that count as the worst, and as the best.
    truncation: f64,
    /// The probability that a parameter is resampled. If unset, every parameter changes by a fifth.
    resample: Option<f64>,
}

/// The next trial of a member.
struct NextTrial {
    member: usize,
    generation: u64,
    parent: Option<String>,
    point: Point,
}

impl Population {
    pub(crate) fn new(settings: &mut Settings<'_>, problems: &mut Vec<Problem>) -> Self {
        let required = ["suggestion_trial_dir", "n_population", "truncation_threshold"];
        let missing: Vec<&str> =
            required.into_iter().filter(|name| settings.text(name).is_none()).collect();
        if !missing.is_empty() {
            let text = format!("Required params missing: {}", missing.join(", "));
            problems.push(Problem::new(Place::Algorithm, text));
        }

        let folder = settings.text("suggestion_trial_dir");
        if folder.is_some_and(|path| !path.starts_with('/') || path.trim_matches('/').is_empty()) {
            let text =
                "suggestion_trial_dir must be an absolute path below /, such as /checkpoints";
            settings.reject::<()>("suggestion_trial_dir", text);
        }

        let is_share = |share: f64| (0.0..=1.0).contains(&share);
        let size = settings.integer("n_population", 5, "Param(n_population) should be >= 5");
        let truncation = settings.float(
            "truncation_threshold",
            is_share,
            "Param(truncation_threshold) should be between 0 and 1, inclusive",
        );

        let resample = settings.float(
            "resample_probability",
            is_share,
            "Param(resample_probability) should be null to perturb at 0.8 or 1.2, or be between 0 \
             and 1, inclusive, to resample",
        );

        Self {
            size: size.map_or(5, |size| size as usize),
            truncation: truncation.unwrap_or_default(),
            resample,
        }
    }

    pub(crate) fn suggest(
        &self,
        space: &Space,
        goal: Goal,
        trials: &[Trial],
        batch: Batch,
    ) -> Suggestions {
        let Batch { seed, first, count } = batch;
        let mut history = History::new(space, goal, trials);
        let last = self.last(trials);
        let generation = |last: &Option<&Trial>| last.map(generation);
        let mut ready: Vec<usize> = (0..self.size)
            .filter(|member| last[*member].is_none_or(|last| last.outcome != Outcome::Running))
            .collect();

        // Members that are behind go first, so that each generation has peers to compare with.
        ready.sort_by_key(|member| generation(&last[*member]));
        let mut suggestions = Suggestions::default();
        for (member, number) in ready.into_iter().take(count).zip(first..) {
            let mut rng = SeededRng::new(seed, number);
            let mut next = self.next(space, goal, trials, member, last[member], &mut rng);
            for _ in 0..8 {
                if !history.running.contains(&next.point) {
                    break;
                }
                next = self.next(space, goal, trials, member, last[member], &mut rng);
            }
            suggestions.trials.push(next.suggestion(space, &mut rng));
            history.start(space, next.point);
        }

        suggestions
    }

    /// Returns the trials that are too old to be the parent of a running or later trial.
    pub(crate) fn obsolete<'a>(&self, trials: &'a [Trial]) -> Vec<&'a Trial> {
        let behind = self.last(trials).into_iter().map(|last| last.map_or(0, generation)).min();
        trials.iter().filter(|trial| generation(trial) + 1 < behind.unwrap_or(0)).collect()
    }

    /// The last trial of each member.
    fn last<'a>(&self, trials: &'a [Trial]) -> Vec<Option<&'a Trial>> {
        let mut last: Vec<Option<&Trial>> = vec![None; self.size];
        for trial in trials {
            let Some(latest) = member(trial).and_then(|member| last.get_mut(member)) else {
                continue;
            };
            if latest.is_none_or(|latest| generation(latest) <= generation(trial)) {
                *latest = Some(trial);
            }
        }
        last
    }

    fn next(
        &self,
        space: &Space,
        goal: Goal,
        trials: &[Trial],
        member: usize,
        last: Option<&Trial>,
        rng: &mut SeededRng,
    ) -> NextTrial {
        let previous = last.and_then(|last| Some((last, space.read(&last.assignments)?)));
        let Some((last, point)) = previous else {
            return NextTrial { member, generation: 0, parent: None, point: space.draw(rng) };
        };
        let Some(value) = last.outcome.value() else {
            return self.after_failure(space, goal, trials, last, rng);
        };
        let peers = trials.iter().filter(|trial| generation(trial) == generation(last));
        let peers = peers.filter_map(|trial| Some((goal.loss(trial.outcome.value()?), trial)));
        let mut peers: Vec<(f64, &Trial)> = peers.collect();
        peers.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let share = ((peers.len() as f64 * self.truncation) as usize).min(peers.len() / 2);
        let is_worst = share > 0 && goal.loss(value) > peers[peers.len() - share - 1].0;
        let best = is_worst.then(|| peers[rng.below(share)].1);
        let better = best.and_then(|best| Some((best, space.read(&best.assignments)?)));
        let (parent, point) = better.unwrap_or((last, point));
        let parent_name = Some(parent.name.clone());
        let point = self.explore(space, point, rng);
        NextTrial { member, generation: generation(last) + 1, parent: parent_name, point }
    }

    /// Repeats a failed trial once. If it fails again, its parameters or its parent's checkpoint
    /// are to blame, and the member continues from the best trial that it can.
    fn after_failure(
        &self,
        space: &Space,
        goal: Goal,
        trials: &[Trial],
        last: &Trial,
        rng: &mut SeededRng,
    ) -> NextTrial {
        let own = member(last);
        let current = generation(last);
        let mut next = NextTrial {
            member: own.unwrap_or(0),
            generation: current,
            parent: None,
            point: space.draw(rng),
        };

        let attempts =
            trials.iter().filter(|trial| member(trial) == own && generation(trial) == current);
        if let (1, Some(point)) = (attempts.count(), space.read(&last.assignments)) {
            return NextTrial { parent: last.labels.get(PARENT_LABEL).cloned(), point, ..next };
        }

        // A parent with a failed child may be out of reach, with its node.
        let has_failed_child = |parent: &Trial| {
            let is_child = |trial: &&Trial| trial.labels.get(PARENT_LABEL) == Some(&parent.name);
            trials.iter().filter(is_child).any(|child| child.outcome == Outcome::Failed)
        };
        let recent = trials.iter().filter(|trial| generation(trial) + 1 >= current);
        let candidates = recent.filter_map(|trial| {
            Some((has_failed_child(trial), goal.loss(trial.outcome.value()?), trial))
        });
        let best = candidates.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));

        if let Some((_, _, parent)) = best
            && let Some(point) = space.read(&parent.assignments)
        {
            next.generation = generation(parent) + 1;
            next.parent = Some(parent.name.clone());
            next.point = self.explore(space, point, rng);
        }

        next
    }

    fn explore(&self, space: &Space, point: Point, rng: &mut SeededRng) -> Point {
        let change = |(axis, at): (&Axis, f64)| match self.resample {
            None => axis.values.neighbour(at, rng.unit() < 0.5),
            Some(probability) if rng.unit() < probability => axis.values.draw(rng),
            Some(_) => at,
        };
        space.axes.iter().zip(point).map(change).collect()
    }
}

impl NextTrial {
    fn suggestion(&self, space: &Space, rng: &mut SeededRng) -> Suggestion {
        let Self { member, generation, parent, point } = self;
        let labels =
            [(GENERATION_LABEL, generation.to_string()), (MEMBER_LABEL, member.to_string())];
        let parent = parent.iter().map(|parent| (PARENT_LABEL, parent.clone()));
        let labels = labels.into_iter().chain(parent);
        let letters = (0..5).map(|_| char::from(NAME_ALPHABET[rng.below(NAME_ALPHABET.len())]));
        let letters: String = letters.collect();
        Suggestion {
            assignments: space.write(point),
            labels: labels.map(|(name, value)| (name.to_owned(), value)).collect(),
            name: Some(format!("{generation}-{member}-{letters}")),
        }
    }
}

fn generation(trial: &Trial) -> u64 {
    trial.labels.get(GENERATION_LABEL).and_then(|label| label.parse().ok()).unwrap_or_default()
}

fn member(trial: &Trial) -> Option<usize> {
    trial.labels.get(MEMBER_LABEL)?.parse().ok()
}
