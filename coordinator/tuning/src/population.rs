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
const PARENT_LABEL: &str = "pbt.suggestion.katib.kubeflow.org/parent";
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
            "Param(resample_probability) should be null to perturb at 0.8 or 1.2, or be between 0 and 1, inclusive, to resample",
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
            // Retry a failed trial.
            let parent = last.labels.get(PARENT_LABEL).cloned();
            return NextTrial { member, generation: generation(last), parent, point };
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
