//! Measures the best of 100 trials for each algorithm, compared with Optuna's sampler of the same
//! kind, and the time of a suggestion after thousands of trials. Arguments select algorithms by
//! name.

mod functions;
mod peer;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use functions::{Assignments, Function};
use muster_benches::{Samples, describe_machine, is_measurement, rounds};
use muster_tuning::{Description, Outcome, Search, Trial};
use peer::Optuna;

const ALGORITHMS: [&str; 6] =
    ["random", "sobol", "tpe", "multivariate-tpe", "cmaes", "bayesianoptimization"];

/// A search on a function, with the same noise for Muster and Optuna.
struct Run<'a> {
    function: &'a Function,
    seed: u64,
    /// The best measured value, and the true one there.
    best: [f64; 2],
    count: u64,
}

impl<'a> Run<'a> {
    fn new(function: &'a Function, seed: u64) -> Self {
        Self { function, seed, best: [f64::INFINITY; 2], count: 0 }
    }

    fn measure(&mut self, assignments: &Assignments) -> f64 {
        let value = (self.function.value)(assignments);
        let measured = value + self.function.noise * normal(self.seed * 1_000_003 + self.count);
        self.count += 1;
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
    let outcome = Outcome::Succeeded(value);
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

fn compare(algorithm: &str, function: &Function, optuna: &mut Option<Optuna>) {
    let count = if is_measurement() { 100 } else { 12 };
    let search = search(algorithm, function);
    let [mut own, mut others] = [Vec::new(), Vec::new()];
    for seed in 0..rounds(50) as u64 {
        let mut run = Run::new(function, seed);
        ours(&search, &mut run, count);
        own.push(run.best[1]);
        if let Some(optuna) = optuna {
            let mut run = Run::new(function, seed);
            optuna.search(algorithm, function, seed, count, |assignments| run.measure(assignments));
            others.push(run.best[1]);
        }
    }
    let others = if others.is_empty() { "not measured".to_owned() } else { quartiles(others) };
    println!("| {algorithm}, {} | {} | {others} |", function.name, quartiles(own));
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
    let mut optuna = Optuna::start();
    let functions = functions::all();
    for algorithm in ALGORITHMS {
        if !chosen.is_empty() && !chosen.iter().any(|argument| argument == algorithm) {
            continue;
        }
        for function in &functions {
            compare(algorithm, function, &mut optuna);
        }
        for known in if is_measurement() { [1000, 10_000] } else { [10, 100] } {
            time(algorithm, &functions[1], known);
        }
    }
}
