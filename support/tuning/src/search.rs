//! A search: an algorithm with its settings and its space.

use crate::architecture::Darts;
use crate::bayesian::Bayesian;
use crate::cmaes::Cmaes;
use crate::description::{Description, Goal};
use crate::enas::Enas;
use crate::grid;
use crate::halving::Halving;
use crate::history::{History, Suggestion, Suggestions, Trial};
use crate::population::Population;
use crate::problem::{Place, Problem};
use crate::risk::{Cautious, Risk};
use crate::rng::SeededRng;
use crate::sampling::{Batch, Random};
use crate::settings::Settings;
use crate::sobol::Sequence;
use crate::space::Space;
use crate::tpe::Tpe;

const ALGORITHM_NAMES: &str = "random, grid, sobol, tpe, multivariate-tpe, bayesianoptimization, \
    cmaes, hyperband, asha, pbt, darts, enas";

/// A validated search.
#[derive(Debug, Clone, PartialEq)]
pub struct Search {
    goal: Goal,
    space: Space,
    method: Method,
    /// The seed from the `random_state` setting.
    seed: Option<u64>,
    warnings: Vec<Problem>,
}

#[derive(Debug, Clone, PartialEq)]
enum Method {
    Random,
    Grid,
    Sobol,
    Tpe(Tpe),
    Cmaes(Cmaes),
    Bayesian(Bayesian),
    Halving(Halving),
    Population(Population),
    Darts(Darts),
    Enas(Enas),
}

impl Search {
    /// Validates a description and builds the search.
    ///
    /// # Errors
    /// Returns every problem with the description.
    pub fn new(description: &Description) -> Result<Self, Vec<Problem>> {
        let name = &*description.algorithm;
        let mut problems = Vec::new();
        let mut space = Space::new(&description.parameters, &mut problems);
        let mut settings = Settings::new(name, &description.settings);
        let seed = settings.random_state();

        let method = match name {
            "random" => Method::Random,
            "sobol" => Method::Sobol,
            "grid" => {
                grid::check(description, &space, &mut problems);
                Method::Grid
            }
            "tpe" | "multivariate-tpe" => Method::Tpe(Tpe::new(&mut settings)),
            "bayesianoptimization" => Method::Bayesian(Bayesian::new(&mut settings)),
            "cmaes" => Method::Cmaes(Cmaes::new(&space, &mut settings, &mut problems)),
            "hyperband" | "asha" => {
                let halving = Halving::new(description, &mut settings, &mut problems);
                space.axes.retain(|axis| axis.name != halving.resource());
                Method::Halving(halving)
            }
            "pbt" => Method::Population(Population::new(&mut settings, &mut problems)),
            "darts" => Method::Darts(Darts::new(description, &mut settings, &mut problems)),
            "enas" => Method::Enas(Enas::new(description, &mut settings, &mut problems)),
            _ => {
                let text = format!("unknown algorithm name {name}; use one of {ALGORITHM_NAMES}");
                return Err(vec![Problem::new(Place::Algorithm, text)]);
            }
        };

        if matches!(method, Method::Darts(_) | Method::Enas(_))
            != description.architecture.is_some()
            && problems.is_empty()
        {
            let text = format!("{name} searches spec.parameters; nasConfig needs darts or enas");
            problems.push(Problem::new(Place::Algorithm, text));
        }

        if name == "grid" && space.axes.iter().any(|axis| !axis.values.is_uniform()) {
            let text = "grid visits every step once, so distributions have no effect";
            settings.warn(Place::Algorithm, text);
        }

        let warnings = settings.finish(&mut problems);
        let goal = description.goal;
        if problems.is_empty() {
            Ok(Self { goal, space, method, seed, warnings })
        } else {
            Err(problems)
        }
    }

    /// Returns the parts of the description that are valid, but do not have the effect that they
    /// ask for.
    pub fn warnings(&self) -> &[Problem] {
        &self.warnings
    }

    /// Returns the trials from whose checkpoints no running or later trial starts.
    pub fn obsolete_checkpoints<'t>(&self, trials: &'t [Trial]) -> Vec<&'t Trial> {
        match &self.method {
            Method::Population(population) => population.obsolete(trials),
            _ => Vec::new(),
        }
    }

    /// Suggests at most `count` trials. The same arguments give the same result. `trials` must
    /// include all earlier suggestions, in creation order.
    pub fn suggest(&self, seed: u64, trials: &[Trial], count: usize) -> Suggestions {
        let Self { goal, space, method, .. } = self;
        let seed = self.seed.unwrap_or(seed);
        let first = trials.len() as u64;
        let batch = Batch { seed, first, count };

        let mut history = History::new(space, *goal, trials);
        match method {
            Method::Random => batch.sample(space, history, Random(space)),
            Method::Grid => self.suggest_from_grid(seed, history, count),
            Method::Sobol => batch.sample(space, history, Sequence { space, seed, next: first }),
            Method::Tpe(tpe) => {
                let risk = Risk::new(space, &history);
                if risk.is_chance {
                    // They would count as bad trials, although they may lie at the best values.
                    history.done.retain(|observation| !observation.has_failed());
                }
                let model = tpe.model(space, &history, (0..space.axes.len()).collect());
                batch.sample(space, history, Cautious { model, risk })
            }
            Method::Cmaes(cmaes) => {
                let model = cmaes.model(space, &history, seed);
                let risk = Risk::new(space, &history);
                batch.sample(space, history, Cautious { model, risk })
            }
            Method::Bayesian(bayesian) => {
                let model = bayesian.model(space, &history);
                batch.sample(space, history, model)
            }
            Method::Halving(halving) => halving.suggest(space, *goal, trials, batch),
            Method::Population(population) => population.suggest(space, *goal, trials, batch),
            Method::Darts(darts) => {
                Suggestions { trials: vec![darts.suggestion(); count], is_over: false }
            }
            Method::Enas(enas) => enas.suggest(*goal, trials, batch),
        }
    }

    fn suggest_from_grid(&self, seed: u64, mut history: History, count: usize) -> Suggestions {
        let mut suggestions = Suggestions::default();
        while suggestions.trials.len() < count {
            // Use the same order every time, so that the result does not depend on the batch sizes.
            let Some(point) = grid::untried(&self.space, &history, &mut SeededRng::new(seed, 0))
            else {
                suggestions.is_over = true;
                break;
            };
            suggestions.trials.push(Suggestion::new(self.space.write(&point)));
            history.start(&self.space, point);
        }
        suggestions
    }
}
