//! CMA-ES over the numeric parameters, with restarts. The state is rebuilt from the trials: each
//! generation is a fixed number of consecutive trials in creation order. Categorical parameters
//! have no order, so `tpe` samples them.

use crate::evolution::Evolution;
use crate::history::{History, Observation};
use crate::problem::{Place, Problem};
use crate::rng::SeededRng;
use crate::sampling::Propose;
use crate::settings::Settings;
use crate::space::{Point, Space, Values};
use crate::tpe::{self, Tpe};

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Cmaes {
    /// The initial standard deviation, as a fraction of each range.
    sigma: f64,
    restart: Restart,
    choices: Tpe,
}

/// What to do after a run has converged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Restart {
    Never,
    /// Restart with twice the population size (IPOP).
    Ipop,
    /// Restart with a large or a small population, whichever kind has used fewer trials (BIPOP).
    Bipop,
}

impl Cmaes {
    pub(crate) fn new(
        space: &Space,
        settings: &mut Settings<'_>,
        problems: &mut Vec<Problem>,
    ) -> Self {
        let sigma = settings.float(
            "sigma",
            |sigma| sigma >= 0.0 && sigma.is_finite(),
            "sigma should be greate or equal than zero",
        );
        let strategies = ["none", "None", "ipop", "bipop"];
        let restart = match settings.one_of("restart_strategy", &strategies, "CMAES") {
            Some("ipop") => Restart::Ipop,
            Some("bipop") => Restart::Bipop,
            _ => Restart::Never,
        };
        if numeric_axes(space).len() < 2 {
            let text = "cmaes only supports two or more dimensional continuous search space.";
            problems.push(Problem::new(Place::Algorithm, text));
        }
        let sigma = sigma.filter(|sigma| *sigma > 0.0).unwrap_or(1.0 / 6.0);
        Self { sigma, restart, choices: Tpe::default() }
    }

    pub(crate) fn model<'a>(&'a self, space: &'a Space, history: &History, seed: u64) -> Model<'a> {
        let numbers = numeric_axes(space);
        let choices = (0..space.axes.len()).filter(|axis| !numbers.contains(axis));
        let choices = self.choices.model(space, history, choices.collect());
        Model { space, run: self.replay(&numbers, &history.done, seed), numbers, choices }
    }

    fn replay(&self, numbers: &[usize], mut done: &[Observation], seed: u64) -> Evolution {
        let default_size = 4 + (3.0 * libm::log(numbers.len() as f64)) as usize;
        let mut run = Evolution::new(vec![0.5; numbers.len()], self.sigma, default_size);
        let mut largest = default_size;

        // The number of trials spent on runs with large and with small populations, and the kind of
        // the current run.
        let mut spent = [0, 0];
        let mut is_small = false;
        let mut restarts = 0;
        while let Some((generation, later)) = done.split_at_checked(run.size()) {
            done = later;
            spent[usize::from(is_small)] += generation.len();
            let mut generation: Vec<&Observation> = generation.iter().collect();
            generation.sort_by(|a, b| a.loss.total_cmp(&b.loss));

            let points = generation
                .iter()
                .map(|observation| numbers.iter().map(|axis| observation.point[*axis]));
            let points: Vec<Vec<f64>> = points.map(Iterator::collect).collect();
            let losses: Vec<f64> = generation.iter().map(|observation| observation.loss).collect();
            run.update(&points, &losses);
            if self.restart == Restart::Never || !run.has_converged() {
                continue;
            }

            restarts += 1;
            let mut rng = SeededRng::new(seed, u64::MAX - restarts);
            let mean = numbers.iter().map(|_| rng.unit()).collect();
            is_small = self.restart == Restart::Bipop && spent[1] < spent[0];

            run = if is_small {
                let [size, narrower] = [rng.unit(), rng.unit()];
                let ratio = 0.5 * largest as f64 / default_size as f64;
                let size = default_size as f64 * libm::pow(ratio.max(1.0), size * size);
                Evolution::new(mean, self.sigma * libm::pow(10.0, -2.0 * narrower), size as usize)
            } else {
                largest *= 2;
                Evolution::new(mean, self.sigma, largest)
            };
        }

        run
    }
}

/// Returns the indexes of the numeric axes.
fn numeric_axes(space: &Space) -> Vec<usize> {
    let is_number = |axis: &usize| matches!(space.axes[*axis].values, Values::Numbers(_));
    (0..space.axes.len()).filter(is_number).collect()
}

/// The model fitted at the start of a batch.
pub(crate) struct Model<'a> {
    space: &'a Space,
    run: Evolution,
    numbers: Vec<usize>,
    choices: tpe::Model<'a>,
}

impl Propose for Model<'_> {
    fn propose(&mut self, history: &History, rng: &mut SeededRng) -> Point {
        let mut point = self.choices.propose(history, rng);
        for (axis, at) in self.numbers.iter().zip(self.run.draw(rng)) {
            if let Values::Numbers(numbers) = &self.space.axes[*axis].values {
                point[*axis] = numbers.snap(at);
            }
        }
        point
    }
}
