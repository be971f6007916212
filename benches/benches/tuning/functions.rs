//! Benchmark functions with a known optimum or known difficulty.

use std::collections::BTreeMap;
use std::f64::consts::PI;

use muster_tuning::{Distribution, Kind, Parameter};

/// The parameters of a trial.
pub(crate) type Assignments = BTreeMap<String, String>;

/// A function to minimise.
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) parameters: Vec<Parameter>,
    /// The standard deviation of the measurement noise.
    pub(crate) noise: f64,
    pub(crate) value: fn(&Assignments) -> f64,
}

pub(crate) fn all() -> Vec<Function> {
    let number = |name: &str, min: &str, max: &str| Parameter::number(name, Kind::Double, min, max);
    let numbers = |count: usize, min: &str, max: &str| -> Vec<Parameter> {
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
        Function {
            name: "hartmann6",
            parameters: numbers(6, "0", "1"),
            noise: 0.0,
            value: hartmann,
        },
        Function {
            name: "rosenbrock4",
            parameters: numbers(4, "-2.048", "2.048"),
            noise: 0.0,
            value: rosenbrock,
        },
        Function { name: "categorical", parameters: training, noise: 0.02, value: categorical },
    ]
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
