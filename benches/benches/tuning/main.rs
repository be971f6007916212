//! Measures the best trial of each algorithm beside Optuna, the trials that are lost in failing
//! regions, and the time of a suggestion after thousands of trials. Arguments select algorithms by
//! name, the parts `classic`, `mixed`, `failing` and `time`, and functions of the middle two.

mod functions;
mod peer;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use functions::{Assignments, Function};
use muster_benches::{Samples, describe_machine, is_measurement, rounds};
use muster_tuning::{Description, Outcome, Search, Trial};
use peer::Optuna;

/// `multivariate-tpe` is the same as `tpe`.
const ALGORITHM_NAMES: [&str; 5] = ["random", "sobol", "tpe", "cmaes", "bayesianoptimization"];
const PART_NAMES: [&str; 4] = ["classic", "mixed", "failing", "time"];

/// How many searches are run, and the trials of each.
#[derive(Clone, Copy)]
struct Budget {
    seeds: usize,
    trials: usize,
}

/// A search on a function, with the same noise for Muster and Optuna.
struct Run<'a> {
    function: &'a Function,
    seed: u64,
    /// The best measured value, and the true one there.
    best: [f64; 2],
    count: u64,
    lost: u32,
}

impl<'a> Run<'a> {
    fn new(function: &'a Function, seed: u64) -> Self {
        Self { function, seed, best: [f64::INFINITY; 2], count: 0, lost: 0 }
    }

    fn measure(&mut self, assignments: &Assignments) -> f64 {
        let value = (self.function.value)(assignments);
        let measured = value + self.function.noise * normal(self.seed * 1_000_003 + self.count);
        self.count += 1;
        self.lost += u32::from(value.is_nan());
        if measured < self.best[0] {
            self.best = [measured, value];
        }
        measured
    }
}

/// Maps a number deterministically to a standard normal sample.
fn normal(number: u64) -> f64 {
    let unit = |salt: u64| {
        let mut bits = (number + salt).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        for shift in [30, 27, 31] {
            bits = (bits ^ (bits >> shift)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        }
        ((bits >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
    };
    (-2.0 * unit(1 << 40).ln()).sqrt() * (std::f64::consts::TAU * unit(1 << 41)).cos()
}

fn search(algorithm: &str, function: &Function) -> Search {
    let parameters = function.parameters.clone();
    let algorithm = algorithm.to_owned();
    Search::new(&Description { algorithm, parameters, ..Description::default() }).expect("right")
}

fn trial(assignments: Assignments, value: f64) -> Trial {
    let outcome = if value.is_nan() { Outcome::Failed } else { Outcome::Succeeded(value) };
    Trial { name: String::new(), assignments, labels: BTreeMap::new(), outcome }
}

fn ours(search: &Search, run: &mut Run<'_>, count: usize) {
    let mut trials = Vec::new();
    for _ in 0..count {
        let suggestion = search.suggest(run.seed, &trials, 1).trials.remove(0);
        let value = run.measure(&suggestion.assignments);
        trials.push(trial(suggestion.assignments, value));
    }
}

/// Median and quartiles.
fn quartiles(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    let at = |quarter: usize| values[(values.len() - 1) * quarter / 4];
    format!("{:.4} ({:.4} to {:.4}, n = {})", at(2), at(1), at(3), values.len())
}

/// Runs a search for each seed, and describes their best values and lost trials.
fn summarize(
    function: &Function,
    budget: Budget,
    mut search: impl FnMut(&mut Run<'_>, usize),
) -> String {
    let trials = if is_measurement() { budget.trials } else { 12 };
    let mut best = Vec::new();
    let mut lost = 0.0;
    for seed in 0..rounds(budget.seeds) as u64 {
        let mut run = Run::new(function, seed);
        search(&mut run, trials);
        best.push(run.best[1]);
        lost += f64::from(run.lost);
    }
    let lost = lost / best.len() as f64;
    let lost =
        if lost > 0.0 { format!("; {lost:.1} of {trials} trials lost") } else { String::new() };
    quartiles(best) + &lost
}

fn of_muster(algorithm: &str, function: &Function, budget: Budget) -> String {
    let search = search(algorithm, function);
    summarize(function, budget, |run, trials| ours(&search, run, trials))
}

fn of_optuna(
    optuna: &mut Option<Optuna>,
    sampler: &str,
    function: &Function,
    budget: Budget,
) -> String {
    let Some(optuna) = optuna else { return "not measured".to_owned() };
    summarize(function, budget, |run, trials| {
        optuna.search(sampler, function, run.seed, trials, |assignments| run.measure(assignments));
    })
}

fn time(algorithm: &str, function: &Function, known: usize) {
    let drawn = self::search("random", function).suggest(1, &[], known).trials;
    let trials = drawn.into_iter().map(|suggestion| {
        let value = (function.value)(&suggestion.assignments);
        trial(suggestion.assignments, value)
    });
    let trials: Vec<Trial> = trials.collect();
    let search = search(algorithm, function);
    let mut samples = Samples::default();
    for seed in 0..rounds(11) as u64 {
        let start = Instant::now();
        let suggestions = search.suggest(seed, &trials, 1);
        let took: Duration = start.elapsed();
        assert_eq!(suggestions.trials.len(), 1);
        samples.add(took);
    }
    println!("| {algorithm}, a suggestion after {known} trials | {samples} | |");
}

fn main() {
    println!("{}", describe_machine());
    let chosen: Vec<String> =
        std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let select = |names: &[&'static str]| -> Vec<&'static str> {
        let is_chosen = |name: &&str| chosen.iter().any(|argument| argument == name);
        let selected: Vec<&'static str> = names.iter().copied().filter(is_chosen).collect();
        if selected.is_empty() { names.to_vec() } else { selected }
    };

    let algorithms = select(&ALGORITHM_NAMES);
    let parts = select(&PART_NAMES);
    let mut optuna = Optuna::start();
    let classic = functions::all();
    if parts.contains(&"classic") {
        for function in &classic {
            let budget = Budget { seeds: 50, trials: 100 };
            for algorithm in &algorithms {
                let peer = of_optuna(&mut optuna, algorithm, function, budget);
                println!(
                    "| {algorithm}, {} | {} | {peer} |",
                    function.name,
                    of_muster(algorithm, function, budget)
                );
            }
        }
    }

    for (part, functions) in [("mixed", functions::mixed()), ("failing", functions::failing())] {
        let budget = Budget { seeds: 30, trials: 50 };
        let names = select(&functions.iter().map(|function| function.name).collect::<Vec<_>>());
        let is_chosen =
            |function: &&Function| parts.contains(&part) && names.contains(&function.name);
        for function in functions.iter().filter(is_chosen) {
            if algorithms.contains(&"tpe") {
                let peer = of_optuna(&mut optuna, "tpe", function, budget);
                println!("| Optuna's TPE, {} | | {peer} |", function.name);
            }
            for algorithm in &algorithms {
                println!(
                    "| {algorithm}, {} | {} | |",
                    function.name,
                    of_muster(algorithm, function, budget)
                );
            }
        }
    }

    if parts.contains(&"time") {
        for algorithm in &algorithms {
            for known in if is_measurement() { [1000, 10_000] } else { [10, 100] } {
                time(algorithm, &classic[1], known);
            }
        }
    }
}
