//! Properties that the suggestions of every algorithm must have.

use std::collections::{BTreeMap, BTreeSet};

use muster_tuning::{
    Architecture, Description, Distribution, Goal, Kind, Operation, Outcome, Parameter, Search,
    Setting, Suggestions, Trial,
};
use proptest::prelude::*;

const SAMPLERS: [&str; 7] =
    ["random", "sobol", "tpe", "multivariate-tpe", "cmaes", "bayesianoptimization", "pbt"];
const DISTRIBUTIONS: [Distribution; 4] = [
    Distribution::Uniform,
    Distribution::LogUniform,
    Distribution::Normal,
    Distribution::LogNormal,
];

fn search(algorithm: &str, parameters: Vec<Parameter>) -> Search {
    let settings: &[(&str, &str)] = match algorithm {
        "pbt" => &[
            ("suggestion_trial_dir", "/opt/model"),
            ("n_population", "6"),
            ("truncation_threshold", "0.4"),
        ],
        _ => &[],
    };
    let settings = settings.iter().map(|(name, value)| Setting::new(*name, *value)).collect();
    let algorithm = algorithm.to_owned();
    let description = Description { algorithm, settings, parameters, ..Description::default() };
    Search::new(&description).expect("it is right")
}

/// Requests `count` trials and appends them with their outcomes. Returns whether the search has
/// ended.
fn run(
    search: &Search,
    seed: u64,
    trials: &mut Vec<Trial>,
    count: usize,
    outcome: impl Fn(&BTreeMap<String, String>) -> Outcome,
) -> bool {
    let suggestions = search.suggest(seed, trials, count);
    for suggestion in suggestions.trials {
        let name = suggestion.name.unwrap_or_else(|| trials.len().to_string());
        let outcome = outcome(&suggestion.assignments);
        let assignments = suggestion.assignments;
        let labels = suggestion.labels;
        trials.push(Trial { name, assignments, labels, outcome });
    }
    suggestions.is_over
}

fn number(assignments: &BTreeMap<String, String>, name: &str) -> f64 {
    assignments[name].parse().expect("a number")
}

fn branin(assignments: &BTreeMap<String, String>) -> f64 {
    let [x, y] = ["x", "y"].map(|name| number(assignments, name));
    let valley = y - 0.129_185 * x * x + 1.591_549 * x - 6.0;
    valley * valley + 9.602_113 * x.cos() + 10.0
}

fn plane() -> Vec<Parameter> {
    vec![
        Parameter::number("x", Kind::Double, "-5", "10"),
        Parameter::number("y", Kind::Double, "0", "15"),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn values_lie_in_their_range_and_on_their_grid(
        seed: u64,
        tenths in 1_i32..40,
        length in 0_i32..60,
        step in 1_i32..25,
        distribution in 0_usize..4,
    ) {
        let [min, max, step] = [tenths, tenths + length, step].map(|n| f64::from(n) / 10.0);
        let distribution = DISTRIBUTIONS[distribution];
        let range = |name: &str, kind, min: f64, max: f64| Parameter {
            distribution,
            ..Parameter::number(name, kind, &min.to_string(), &max.to_string())
        };
        let parameters = vec![
            range("free", Kind::Double, min, max),
            Parameter { step: step.to_string(), ..range("steps", Kind::Double, min, max) },
            range("whole", Kind::Int, min.ceil(), max.ceil()),
            Parameter::choice("choice", &["a", "b", "c"]),
        ];
        for algorithm in SAMPLERS {
            let search = search(algorithm, parameters.clone());
            let mut trials = Vec::new();
            for _ in 0..5 {
                run(&search, seed, &mut trials, 4, |assignments| Outcome::Succeeded(number(assignments, "free")));
            }
            let again = search.suggest(seed, &trials[..16], 4).trials;
            let again: Vec<_> = again.iter().map(|suggestion| &suggestion.assignments).collect();
            let last: Vec<_> = trials[16..].iter().map(|trial| &trial.assignments).collect();
            prop_assert_eq!(again, last, "the same arguments, the same answer");
            for trial in &trials {
                let value = |name| number(&trial.assignments, name);
                for name in ["free", "steps"] {
                    prop_assert!((min..=max).contains(&value(name)), "{trial:?}");
                }
                let index = (value("steps") - min) / step;
                prop_assert!((index - index.round()).abs() < 1e-9, "{trial:?}");
                prop_assert!(trial.assignments["steps"].len() < 5, "{trial:?}");
                prop_assert!((min.ceil()..=max.ceil()).contains(&value("whole")));
                prop_assert_eq!(value("whole").fract(), 0.0);
            }
        }
    }
}

#[test]
fn a_finite_space_is_used_up_before_anything_comes_twice() {
    let parameters =
        vec![Parameter::choice("a", &["x", "y", "z"]), Parameter::number("b", Kind::Int, "1", "5")];
    for algorithm in ["random", "sobol", "tpe", "multivariate-tpe", "bayesianoptimization"] {
        let search = search(algorithm, parameters.clone());
        let mut trials = Vec::new();
        for _ in 0..5 {
            run(&search, 7, &mut trials, 3, |assignments| {
                Outcome::Succeeded(number(assignments, "b"))
            });
        }
        let different: BTreeSet<_> = trials.iter().map(|trial| &trial.assignments).collect();
        assert_eq!(different.len(), 15, "{algorithm}");
        assert_eq!(search.suggest(7, &trials, 2).trials.len(), 2, "{algorithm} goes on");
    }
}

#[test]
fn a_grid_ends_when_every_combination_was_tried() {
    let parameters = vec![
        Parameter { step: "0.1".into(), ..Parameter::number("a", Kind::Double, "0.1", "0.6") },
        Parameter::choice("b", &["x", "y"]),
    ];
    let search = search("grid", parameters);
    let mut trials = Vec::new();
    loop {
        if run(&search, 3, &mut trials, 5, |_| Outcome::Failed) {
            break;
        }
    }
    let values: BTreeSet<&str> = trials.iter().map(|trial| &*trial.assignments["a"]).collect();
    assert_eq!(values.into_iter().collect::<Vec<_>>(), ["0.1", "0.2", "0.3", "0.4", "0.5", "0.6"]);
    let different: BTreeSet<_> = trials.iter().map(|trial| &trial.assignments).collect();
    assert_eq!([trials.len(), different.len()], [12, 12]);
    assert_eq!(search.suggest(3, &trials, 1), Suggestions { trials: vec![], is_over: true });
}

#[test]
fn distributions_put_values_where_they_say() {
    // How many of 1,000 values lie below the middle of the range, and below a tenth of it.
    let shares = DISTRIBUTIONS.map(|distribution| {
        let range = Parameter::number("x", Kind::Double, "1", "101");
        let search = search("random", vec![Parameter { distribution, ..range }]);
        let trials = search.suggest(1, &[], 1000).trials;
        [51.0, 11.0]
            .map(|end| trials.iter().filter(|trial| number(&trial.assignments, "x") < end).count())
    });
    let expected = [[500, 100], [852, 520], [500, 8], [978, 539]];
    for (shares, expected) in shares.iter().flatten().zip(expected.iter().flatten()) {
        assert!(shares.abs_diff(*expected) < 50, "{shares} for {expected}");
    }
}

#[test]
fn models_find_what_chance_does_not() {
    let best = |algorithm| {
        let search = search(algorithm, plane());
        let best = |seed| {
            let mut trials = Vec::new();
            for _ in 0..12 {
                run(&search, seed, &mut trials, 4, |assignments| {
                    Outcome::Succeeded(branin(assignments))
                });
            }
            trials.iter().map(|trial| branin(&trial.assignments)).fold(f64::INFINITY, f64::min)
        };
        let mut bests: Vec<f64> = (0..3).map(best).collect();
        bests.sort_by(f64::total_cmp);
        bests[1]
    };
    let chance = best("random") - 0.398;
    for algorithm in ["tpe", "multivariate-tpe", "cmaes", "bayesianoptimization"] {
        let excess = best(algorithm) - 0.398;
        assert!(excess < 0.6 * chance, "{algorithm}: {excess}, by chance {chance}");
    }
}

#[test]
fn models_turn_away_from_where_trials_fail() {
    for algorithm in ["tpe", "cmaes", "bayesianoptimization"] {
        let search = search(algorithm, plane());
        let mut trials = Vec::new();
        for _ in 0..20 {
            // Larger is better, up to the three tenths of the range in which trials fail.
            run(&search, 1, &mut trials, 2, |assignments| match number(assignments, "y") {
                y if y > 10.5 => Outcome::Failed,
                y => Outcome::Succeeded(-y),
            });
        }
        let lost = trials.iter().filter(|trial| trial.outcome == Outcome::Failed).count();
        assert!(lost <= 16, "{algorithm} has lost {lost} of 40");
    }
}

#[test]
fn failures_that_do_not_depend_on_the_parameters_teach_nothing() {
    let search = search("tpe", plane());
    let mut trials = Vec::new();
    run(&search, 1, &mut trials, 30, |assignments| Outcome::Succeeded(branin(assignments)));
    // Every third trial has also failed once, with the same values. The same number of trials
    // outside the space gives the same random numbers.
    let with_repeats = |change: fn(&Trial) -> Trial| {
        let repeated = trials.chunks(3).map(|chunk| [chunk, &[change(&chunk[0])]].concat());
        search.suggest(1, &repeated.flatten().collect::<Vec<_>>(), 3)
    };
    assert_eq!(
        with_repeats(|trial| Trial { outcome: Outcome::Failed, ..trial.clone() }),
        with_repeats(|trial| Trial { assignments: BTreeMap::new(), ..trial.clone() }),
    );
}

#[test]
fn what_has_no_number_teaches_nothing() {
    let search = search("tpe", plane());
    let mut trials = Vec::new();
    run(&search, 1, &mut trials, 20, |_| Outcome::Succeeded(f64::NAN));
    run(&search, 1, &mut trials, 20, |_| Outcome::Failed);
    let suggestions = search.suggest(1, &trials, 2);
    assert_eq!(suggestions.trials.len(), 2);
}

#[test]
fn less_is_better_only_where_it_is_said() {
    let parameters = vec![Parameter::number("x", Kind::Double, "0", "1")];
    let mean = |goal| {
        let algorithm = "tpe".to_owned();
        let description =
            Description { algorithm, goal, parameters: parameters.clone(), ..Default::default() };
        let search = Search::new(&description).unwrap();
        let mut trials = Vec::new();
        for _ in 0..40 {
            run(&search, 1, &mut trials, 1, |assignments| {
                Outcome::Succeeded(number(assignments, "x"))
            });
        }
        trials[20..].iter().map(|trial| number(&trial.assignments, "x")).sum::<f64>() / 20.0
    };
    assert!(mean(Goal::Minimize) < 0.3);
    assert!(mean(Goal::Maximize) > 0.7);
}

#[test]
fn darts_passes_on_what_the_trial_searches() {
    let operation = |kind: &str, sizes: &[&str]| Operation {
        kind: kind.to_owned(),
        parameters: vec![Parameter::choice("filter_size", sizes)],
    };
    let skip = Operation { kind: "skip_connection".into(), parameters: Vec::new() };
    let operations = vec![operation("separable_convolution", &["3", "5"]), skip];
    let description = Description {
        algorithm: "darts".into(),
        settings: vec![Setting::new("num_epochs", "2"), Setting::new("batch_size", "None")],
        architecture: Some(Architecture { layers: 3, operations, ..Architecture::default() }),
        ..Description::default()
    };

    let search = Search::new(&description).unwrap();
    let suggestions = search.suggest(1, &[], 2);
    assert_eq!(suggestions.trials.len(), 2);
    let assignments = &suggestions.trials[0].assignments;
    assert_eq!(assignments["num-layers"], "3");
    assert_eq!(
        assignments["search-space"],
        "['separable_convolution_3x3', 'separable_convolution_5x5', 'skip_connection']"
    );
    assert_eq!(
        assignments["algorithm-settings"],
        "{'num_epochs': '2', 'w_lr': 0.025, 'w_lr_min': 0.001, 'w_momentum': 0.9, \
         'w_weight_decay': 0.0003, 'w_grad_clip': 5.0, 'alpha_lr': 0.0003, \
         'alpha_weight_decay': 0.001, 'batch_size': null, 'num_workers': 4, 'init_channels': 16, \
         'print_step': 50, 'num_nodes': 4, 'stem_multiplier': 3}"
    );
}
