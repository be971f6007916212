//! Successive halving: many trials get a small amount of a resource, such as epochs, and the best
//! of them get more. `hyperband` (Li et al. 2018) waits for a whole rung and runs several brackets
//! that trade the number of trials against their resource. `asha` (Li et al. 2020) promotes a trial
//! as soon as it is among the best so far.

use std::collections::BTreeSet;

use crate::description::{Description, Goal, Kind};
use crate::history::{History, Outcome, Suggestion, Suggestions, Trial};
use crate::problem::{Place, Problem};
use crate::rng::SeededRng;
use crate::sampling::{self, Batch, Random};
use crate::settings::Settings;
use crate::space::Space;

/// The label for a trial's hyperband bracket, which is the number of promotions in that bracket.
const BRACKET_LABEL: &str = "muster.dev/bracket";
/// The label for the number of times that a trial's parameters were promoted.
const RUNG_LABEL: &str = "muster.dev/rung";
/// The label for the trial whose parameters were promoted.
const PARENT_LABEL: &str = "muster.dev/parent";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Halving {
    /// The parameter that holds a trial's amount of the resource. It is not searched.
    resource: String,
    is_integer: bool,
    /// The amounts of the last and of the first rung, both within the parameter's range.
    max_resource: f64,
    min_resource: f64,
    /// The amounts that are allowed, if the parameter lists them.
    listed: Vec<f64>,
    /// The reduction factor: one in `eta` trials is promoted, and gets `eta` times the resource.
    eta: f64,
    /// The maximum number of promotions.
    promotions: u32,
    is_asynchronous: bool,
}

/// The competing trials of a bracket that have the same amount of the resource.
struct Rung<'a> {
    trials: Vec<&'a Trial>,
    /// The rung's index within its bracket.
    number: u32,
    bracket: u32,
}

impl Halving {
    pub(crate) fn new(
        description: &Description,
        settings: &mut Settings<'_>,
        problems: &mut Vec<Problem>,
    ) -> Self {
        // Katib keeps the state of a search among its settings; here it follows from the trials.
        for name in ["s_max", "b_l", "n", "r", "current_s", "current_i", "evaluating_trials"] {
            settings.ignore(name, "the state of the search follows from its trials");
        }

        let resource = settings.text("resource_name");
        if settings.text("r_l").is_none() || resource.is_none() {
            let text = "r_l and resource_name must be set.";
            problems.push(Problem::new(Place::Algorithm, text));
        }

        let message = "r_l must be a positive float number.";
        let max_resource = settings
            .float("r_l", |max_resource| max_resource > 0.0 && max_resource < 1e15, message)
            .unwrap_or(1.0);

        // Katib replaces an invalid `eta` with 3, except for 1, on which it fails.
        let eta = settings.float("eta", |eta| eta <= 0.0 || eta >= 2.0, "eta must be at least 2.");
        let eta = eta.filter(|eta| *eta >= 2.0 && eta.is_finite()).unwrap_or(3.0);
        let resource = resource.unwrap_or_default();
        let parameter = description.parameters.iter().find(|parameter| parameter.name == resource);
        if parameter.is_none() && !resource.is_empty() {
            let text = "value of resource_name setting must be in parameters.";
            problems.push(Problem::new(Place::Setting("resource_name".to_owned()), text));
        }

        // A rounding error must not cost a promotion.
        let promotions = (libm::log(max_resource.max(1.0)) / libm::log(eta) + 1e-9) as u32;
        let number =
            |text: &String| text.trim().parse::<f64>().ok().filter(|value| value.is_finite());
        let listed: Vec<f64> =
            parameter.iter().flat_map(|found| &found.list).filter_map(number).collect();
        let ends = parameter.iter().flat_map(|found| [&found.min, &found.max]).filter_map(number);
        let ends = ends.chain(listed.iter().copied());
        let low = ends.clone().reduce(f64::min).unwrap_or(f64::MIN);
        let high = ends.reduce(f64::max).unwrap_or(f64::MAX);

        // Katib ignores the range, so manifests often have a single number in its place.
        let is_placeholder = low == high && low != max_resource && listed.is_empty();
        if is_placeholder {
            let text = format!(
                "the range of {resource} is a single number, so only r_l and eta decide its values"
            );
            settings.warn(Place::Parameter(resource.to_owned()), text);
        }

        let [low, high] = if is_placeholder { [f64::MIN, f64::MAX] } else { [low, high] };
        let allowed = max_resource.clamp(low, high);
        if allowed != max_resource {
            let text =
                format!("r_l is outside the range of {resource}, so the last rung gets {allowed}");
            settings.warn(Place::Setting("r_l".to_owned()), text);
        }

        Self {
            resource: resource.to_owned(),
            min_resource: (allowed / libm::pow(eta, f64::from(promotions))).clamp(low, high),
            listed,
            is_integer: parameter.is_none_or(|parameter| parameter.kind != Kind::Double),
            max_resource: allowed,
            eta,
            promotions,
            is_asynchronous: description.algorithm == "asha",
        }
    }

    pub(crate) fn resource(&self) -> &str {
        &self.resource
    }

    /// Returns the resource amount of a trial that has `promotions` promotions left.
    fn amount(&self, promotions: u32) -> String {
        let factor = |promotions| libm::pow(self.eta, f64::from(promotions));
        let mut amount = self.max_resource / factor(promotions);
        if self.max_resource / factor(self.promotions) < self.min_resource && promotions > 0 {
            // The rungs move closer together to fit into the range.
            let rung = f64::from(self.promotions - promotions) / f64::from(self.promotions);
            amount = self.min_resource * libm::pow(self.max_resource / self.min_resource, rung);
        }
        let distance = |listed: &f64| (listed - amount).abs();
        if let Some(nearest) = self.listed.iter().min_by(|a, b| distance(a).total_cmp(&distance(b)))
        {
            return nearest.to_string();
        }
        if self.is_integer {
            (amount + 1e-9).floor().max(1.0).to_string()
        } else {
            amount.to_string()
        }
    }

    /// The rungs of a bracket, the lowest first.
    fn rungs<'a>(&self, bracket: u32, trials: &'a [Trial]) -> Vec<Rung<'a>> {
        let label = |trial: &Trial, name: &str| trial.labels.get(name)?.parse::<u32>().ok();
        let rung = |number| {
            let belongs = |trial: &&Trial| {
                label(trial, BRACKET_LABEL) == Some(bracket)
                    && label(trial, RUNG_LABEL) == Some(number)
            };
            Rung { trials: trials.iter().filter(belongs).collect(), number, bracket }
        };
        (0..=bracket).map(rung).collect()
    }

    /// Adds the resource amount and the labels of a rung to a suggestion.
    fn suggestion(&self, mut suggestion: Suggestion, bracket: u32, rung: u32) -> Suggestion {
        suggestion.assignments.insert(self.resource.clone(), self.amount(bracket - rung));
        suggestion.labels.insert(BRACKET_LABEL.to_owned(), bracket.to_string());
        suggestion.labels.insert(RUNG_LABEL.to_owned(), rung.to_string());
        suggestion
    }

    /// Returns a suggestion with the trial's parameters, one rung higher.
    fn promote(&self, trial: &Trial, rung: &Rung<'_>) -> Suggestion {
        let labels = [(PARENT_LABEL.to_owned(), trial.name.clone())].into();
        let suggestion = Suggestion { assignments: trial.assignments.clone(), labels, name: None };
        self.suggestion(suggestion, rung.bracket, rung.number + 1)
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
        let mut rngs = (first..).map(|number| SeededRng::new(seed, number));
        let mut start = |bracket| {
            let mut rng = rngs.next().unwrap_or_else(|| SeededRng::new(seed, 0));
            let point = sampling::new_point(space, &mut Random(space), &history, &mut rng);
            let suggestion = Suggestion::new(space.write(&point));
            history.start(space, point);
            self.suggestion(suggestion, bracket, 0)
        };

        let mut suggestions = Suggestions::default();
        if self.is_asynchronous {
            let rungs = self.rungs(self.promotions, trials);
            let promoted = rungs.windows(2).rev().flat_map(|pair| {
                let best = pair[0].best(goal);
                let share = (best.len() as f64 / self.eta) as usize;
                pair[0]
                    .unpromoted(&best[..share], &pair[1])
                    .map(|trial| self.promote(trial, &pair[0]))
            });
            suggestions.trials.extend(promoted.take(count));
            while suggestions.trials.len() < count {
                suggestions.trials.push(start(self.promotions));
            }
            return suggestions;
        }

        suggestions.is_over = true;
        // Brackets are independent, so the next one starts while an earlier one is waiting.
        for bracket in (0..=self.promotions).rev() {
            let rungs = self.rungs(bracket, trials);
            let share = libm::pow(self.eta, f64::from(bracket)) / f64::from(bracket + 1);
            let size = (f64::from(self.promotions + 1) * share - 1e-9).ceil() as usize;
            for _ in rungs[0].trials.len()..size {
                if suggestions.trials.len() == count {
                    suggestions.is_over = false;
                    return suggestions;
                }
                suggestions.trials.push(start(bracket));
                suggestions.is_over = false;
            }

            let mut is_complete = rungs[0].trials.len() >= size && !rungs[0].is_running();
            for pair in rungs.windows(2) {
                if !is_complete {
                    break;
                }
                let best = pair[0].best(goal);
                let size = size as f64 / libm::pow(self.eta, f64::from(pair[1].number));
                let size = ((size + 1e-9) as usize).clamp(1, best.len().max(1)).min(best.len());
                for trial in pair[0].unpromoted(&best[..size], &pair[1]) {
                    suggestions.is_over = false;
                    is_complete = false;
                    if suggestions.trials.len() < count {
                        suggestions.trials.push(self.promote(trial, &pair[0]));
                    }
                }
                is_complete &= !pair[1].is_running();
            }

            suggestions.is_over &= is_complete;
        }

        suggestions
    }
}

impl<'a> Rung<'a> {
    fn is_running(&self) -> bool {
        self.trials.iter().any(|trial| trial.outcome == Outcome::Running)
    }

    /// The trials with a value, the best first.
    fn best(&self, goal: Goal) -> Vec<&'a Trial> {
        let values = self.trials.iter().filter_map(|trial| Some((trial.outcome.value()?, *trial)));
        let mut values: Vec<(f64, &Trial)> = values.collect();
        values.sort_by(|(a, _), (b, _)| goal.loss(*a).total_cmp(&goal.loss(*b)));
        values.into_iter().map(|(_, trial)| trial).collect()
    }

    /// Returns the trials of `best` that have not been promoted to `next` yet.
    fn unpromoted(
        &self,
        best: &[&'a Trial],
        next: &Rung<'_>,
    ) -> impl Iterator<Item = &'a Trial> + use<'a> {
        let parents = next.trials.iter().filter_map(|trial| trial.labels.get(PARENT_LABEL));
        let parents: BTreeSet<String> = parents.cloned().collect();
        let unpromoted: Vec<&Trial> =
            best.iter().copied().filter(|trial| !parents.contains(&trial.name)).collect();
        unpromoted.into_iter()
    }
}
