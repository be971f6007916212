//! Benchmark functions with a known optimum or known difficulty.

use std::collections::BTreeMap;
use std::f64::consts::PI;

use muster_tuning::{Distribution, Kind, Parameter};

/// The parameters of a trial.
pub(crate) type Assignments = BTreeMap<String, String>;

/// A function to minimise. Its value is NaN where a trial fails.
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) parameters: Vec<Parameter>,
    /// The standard deviation of the measurement noise.
    pub(crate) noise: f64,
    pub(crate) value: fn(&Assignments) -> f64,
}

pub(crate) fn all() -> Vec<Function> {
    let number = |name: &str, min: &str, max: &str| Parameter::number(name, Kind::Double, min, max);
    let cube = |count: usize, min: &str, max: &str| -> Vec<Parameter> {
        (0..count).map(|index| number(&format!("x{index}"), min, max)).collect()
    };
    let distribution = Distribution::LogUniform;
    let training = vec![
        Parameter::choice("optimizer", &["sgd", "momentum", "adam", "rmsprop"]),
        Parameter::choice("activation", &["relu", "tanh", "sigmoid"]),
        Parameter { distribution, ..number("lr", "0.00001", "1") },
        Parameter::number("layers", Kind::Int, "1", "8"),
    ];
    let plane = vec![number("x0", "-5", "10"), number("x1", "0", "15")];
    vec![
        Function { name: "branin", parameters: plane, noise: 0.0, value: branin },
        Function { name: "hartmann6", parameters: cube(6, "0", "1"), noise: 0.0, value: hartmann },
        Function {
            name: "rosenbrock4",
            parameters: cube(4, "-2.048", "2.048"),
            noise: 0.0,
            value: rosenbrock,
        },
        Function { name: "categorical", parameters: training, noise: 0.02, value: categorical },
    ]
}

/// Functions of integers, choices and logarithmic ranges. Bad settings of all but the first give
/// huge losses.
pub(crate) fn mixed() -> Vec<Function> {
    let boosting = vec![
        logarithmic("eta", Kind::Double, "0.001", "1"),
        Parameter { step: "50".into(), ..Parameter::number("trees", Kind::Int, "50", "2000") },
        Parameter::number("depth", Kind::Int, "2", "16"),
        Parameter::number("sample", Kind::Double, "0.3", "1"),
        logarithmic("l2", Kind::Double, "0.001", "1000"),
        Parameter::choice("booster", &["gbdt", "dart", "goss"]),
        Parameter::choice("unused", &["p", "q", "r", "s", "t"]),
    ];
    let language = vec![
        logarithmic("lr", Kind::Double, "0.00001", "0.1"),
        logarithmic("batch", Kind::Int, "8", "512"),
        Parameter::number("dropout", Kind::Double, "0", "0.6"),
        Parameter::number("layers", Kind::Int, "1", "12"),
        Parameter::choice("schedule", &["constant", "linear", "cosine"]),
    ];
    let mut functions: Vec<Function> = all().pop().into_iter().collect();
    functions.push(Function { name: "trees", parameters: boosting, noise: 0.0, value: trees });
    functions.push(Function {
        name: "perplexity",
        parameters: language,
        noise: 0.0,
        value: perplexity,
    });
    functions
}

/// Functions whose best values lie next to a region in which trials fail, and one whose trials fail
/// at random.
pub(crate) fn failing() -> Vec<Function> {
    let width = || Parameter::number("width", Kind::Int, "1", "1000");
    let wide = vec![width(), Parameter::number("y", Kind::Double, "0", "1")];
    let large = vec![
        width(),
        logarithmic("batch", Kind::Int, "8", "512"),
        logarithmic("lr", Kind::Double, "0.00001", "1"),
        Parameter::choice("precision", &["half", "full"]),
    ];
    let language = mixed().pop().map(|function| function.parameters).unwrap_or_default();
    vec![
        Function { name: "flaky", parameters: language, noise: 0.0, value: flaky },
        Function { name: "too wide", parameters: wide, noise: 0.0, value: too_wide },
        Function { name: "out of memory", parameters: large, noise: 0.0, value: out_of_memory },
    ]
}

fn logarithmic(name: &str, kind: Kind, min: &str, max: &str) -> Parameter {
    Parameter { distribution: Distribution::LogUniform, ..Parameter::number(name, kind, min, max) }
}

fn numbers<const N: usize>(assignments: &Assignments, names: [&str; N]) -> [f64; N] {
    names.map(|name| assignments[name].parse().expect("a number"))
}

/// Like the loss of gradient boosting, in which the rate and the number of trees make up for each
/// other.
fn trees(assignments: &Assignments) -> f64 {
    let [eta, trees, depth, sample, l2] =
        numbers(assignments, ["eta", "trees", "depth", "sample", "l2"]);
    let booster = match &*assignments["booster"] {
        "dart" => 0.0,
        "gbdt" => 0.1,
        _ => 0.2,
    };
    let rate = ((eta * trees).log10() - 1.3).powi(2) + 0.15 * (eta.log10() + 1.7).powi(2);
    let size = 0.008 * (depth - 6.0).powi(2) + 0.03 * (l2.log10() - 0.5).powi(2);
    let sampling = 1.5 * (sample - 0.8).powi(2) + 0.05 * (1.0 - (18.0 * (sample - 0.8)).cos());
    (rate + size + sampling + booster).exp_m1()
}

/// Like the perplexity of a language model, which explodes when the rate is too high for the batch.
fn perplexity(assignments: &Assignments) -> f64 {
    let [lr, batch, dropout, layers] = numbers(assignments, ["lr", "batch", "dropout", "layers"]);
    let schedule = match &*assignments["schedule"] {
        "cosine" => 0.0,
        "linear" => 0.05,
        _ => 0.25,
    };
    let excess = lr.log10() + 3.5 - 0.5 * (batch / 64.0).log10();
    let rate = if excess > 0.0 { 1.5 } else { 0.3 } * excess * excess;
    let capacity = 2.0 * (dropout - 0.02 * layers).powi(2) + 0.01 * (layers - 9.0).powi(2);
    20.0 * (rate + capacity + schedule + 0.1 * (batch / 128.0).log10().powi(2)).exp()
}

/// [`perplexity`], of which three trials in ten fail. The last bits of the rate stand in for
/// chance.
fn flaky(assignments: &Assignments) -> f64 {
    let [lr] = numbers(assignments, ["lr"]);
    if lr.to_bits() % 1_009 < 303 { f64::NAN } else { perplexity(assignments) }
}

fn too_wide(assignments: &Assignments) -> f64 {
    let [width, y] = numbers(assignments, ["width", "y"]);
    if width > 700.0 { f64::NAN } else { 1.0 - width / 1000.0 + (y - 0.5).powi(2) }
}

/// Fails for lack of memory, and diverges at high rates.
fn out_of_memory(assignments: &Assignments) -> f64 {
    let [width, batch, lr] = numbers(assignments, ["width", "batch", "lr"]);
    let [bytes, rounding] =
        if assignments["precision"] == "half" { [2.0, 0.03] } else { [4.0, 0.0] };
    if width * batch * bytes > 250_000.0 || lr > 0.1 {
        return f64::NAN;
    }
    1.0 - width / 1000.0
        + 0.1 * (512.0 / batch).log10()
        + 0.1 * (lr.log10() + 1.5).powi(2)
        + rounding
}

fn point(assignments: &Assignments) -> Vec<f64> {
    (0..)
        .map_while(|index| assignments.get(&format!("x{index}")))
        .map(|text| text.parse().expect("a number"))
        .collect()
}

fn branin(assignments: &Assignments) -> f64 {
    let x = point(assignments);
    let valley = x[1] - 5.1 / (4.0 * PI * PI) * x[0] * x[0] + 5.0 / PI * x[0] - 6.0;
    valley * valley + 10.0 * (1.0 - 1.0 / (8.0 * PI)) * x[0].cos() + 10.0
}

fn hartmann(assignments: &Assignments) -> f64 {
    const HEIGHTS: [f64; 4] = [1.0, 1.2, 3.0, 3.2];
    const WIDTHS: [[f64; 6]; 4] = [
        [10.0, 3.0, 17.0, 3.5, 1.7, 8.0],
        [0.05, 10.0, 17.0, 0.1, 8.0, 14.0],
        [3.0, 3.5, 1.7, 10.0, 17.0, 8.0],
        [17.0, 8.0, 0.05, 10.0, 0.1, 14.0],
    ];
    const PLACES: [[f64; 6]; 4] = [
        [0.1312, 0.1696, 0.5569, 0.0124, 0.8283, 0.5886],
        [0.2329, 0.4135, 0.8307, 0.3736, 0.1004, 0.9991],
        [0.2348, 0.1451, 0.3522, 0.2883, 0.3047, 0.6650],
        [0.4047, 0.8828, 0.8732, 0.5743, 0.1091, 0.0381],
    ];
    let x = point(assignments);
    let peak = |index: usize| {
        let terms = x.iter().zip(WIDTHS[index]).zip(PLACES[index]);
        let distance: f64 = terms.map(|((x, width), place)| width * (x - place).powi(2)).sum();
        HEIGHTS[index] * (-distance).exp()
    };
    -(0..4).map(peak).sum::<f64>()
}

fn rosenbrock(assignments: &Assignments) -> f64 {
    let x = point(assignments);
    x.windows(2).map(|x| 100.0 * (x[1] - x[0] * x[0]).powi(2) + (1.0 - x[0]).powi(2)).sum()
}

/// Like the loss of a small training.
fn categorical(assignments: &Assignments) -> f64 {
    let [optimizer, rate] = match &*assignments["optimizer"] {
        "sgd" => [0.3, -1.0],
        "momentum" => [0.15, -1.5],
        "adam" => [0.0, -3.0],
        _ => [0.1, -3.0],
    };
    let activation = match &*assignments["activation"] {
        "relu" => 0.0,
        "tanh" => 0.1,
        _ => 0.4,
    };
    let [lr, layers] = ["lr", "layers"].map(|name| assignments[name].parse().expect("a number"));
    let away = f64::log10(lr) - rate;
    optimizer + activation + 0.2 * away * away + 0.03 * (layers - 4.0_f64).powi(2)
}
