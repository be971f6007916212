//! Tests the parameters that `enas` gives a trial, and that its controller learns.

use std::collections::{BTreeMap, BTreeSet};

use muster_tuning::{
    Architecture, Description, Goal, Kind, Operation, Outcome, Parameter, Search, Setting, Trial,
};

fn search(
    goal: Goal,
    layers: u32,
    operations: Vec<Operation>,
    settings: &[(&str, &str)],
) -> Search {
    let architecture =
        Architecture { layers, input_sizes: vec![32, 32, 3], output_sizes: vec![10], operations };
    let description = Description {
        algorithm: "enas".into(),
        settings: settings.iter().map(|(name, value)| Setting::new(*name, *value)).collect(),
        goal,
        architecture: Some(architecture),
        ..Description::default()
    };
    Search::new(&description).expect("it is right")
}

fn operation(kind: &str, parameters: Vec<Parameter>) -> Operation {
    Operation { kind: kind.to_owned(), parameters }
}

/// Returns three operations, of which number 1 is the best.
fn convolutions() -> Vec<Operation> {
    vec![operation("convolution", vec![Parameter::choice("filter_size", &["3", "5", "7"])])]
}

/// Parses the choices of each layer.
fn layers(assignments: &BTreeMap<String, String>) -> Vec<Vec<usize>> {
    let text =
        assignments["architecture"].strip_prefix("[[").and_then(|text| text.strip_suffix("]]"));
    let layers = text.expect("a list of lists").split("], [");
    layers
        .map(|layer| layer.split(", ").map(|number| number.parse().expect("a number")).collect())
        .collect()
}

/// Returns the fraction of layers with the best operation, and the fraction of skip connections
/// that are present.
fn shares(assignments: &BTreeMap<String, String>) -> [f64; 2] {
    let layers = layers(assignments);
    let right = layers.iter().filter(|layer| layer[0] == 1).count();
    let skips: Vec<usize> = layers.iter().flat_map(|layer| layer[1..].to_vec()).collect();
    [right as f64 / layers.len() as f64, skips.iter().sum::<usize>() as f64 / skips.len() as f64]
}

/// Returns the mean of `shares` over the trials.
fn means(trials: &[Trial]) -> [f64; 2] {
    let pairs: Vec<[f64; 2]> = trials.iter().map(|trial| shares(&trial.assignments)).collect();
    [0, 1].map(|which| pairs.iter().map(|pair| pair[which]).sum::<f64>() / pairs.len() as f64)
}

/// Requests `count` trials and appends them with their outcomes.
fn run(
    search: &Search,
    seed: u64,
    trials: &mut Vec<Trial>,
    count: usize,
    outcome: impl Fn([f64; 2]) -> Outcome,
) {
    for suggestion in search.suggest(seed, trials, count).trials {
        let outcome = outcome(shares(&suggestion.assignments));
        let assignments = suggestion.assignments;
        let labels = suggestion.labels;
        trials.push(Trial { name: trials.len().to_string(), assignments, labels, outcome });
    }
}

#[test]
fn a_trial_gets_what_the_program_of_katib_reads() {
    let convolution = operation("convolution", vec![Parameter::choice("filter_size", &["3"])]);
    let suggestions = search(Goal::Maximize, 4, vec![convolution], &[]).suggest(1, &[], 20);
    for suggestion in suggestions.trials {
        let layers = layers(&suggestion.assignments);
        assert_eq!(layers.iter().map(Vec::len).collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert!(
            layers.iter().all(|layer| layer[0] == 0 && layer[1..].iter().all(|skip| *skip < 2))
        );
        assert_eq!(
            suggestion.assignments["nn_config"],
            "{'num_layers': 4, 'input_sizes': [32, 32, 3], 'output_sizes': [10], 'embedding': {'0': {'opt_id': 0, 'opt_type': 'convolution', 'opt_params': {'filter_size': '3'}}}}"
        );
    }
}

#[test]
fn each_combination_of_values_is_an_operation() {
    let rate = Parameter::number("rate", Kind::Double, "0", "0.5");
    let operations = vec![
        operation(
            "convolution",
            vec![
                Parameter::number("filter_size", Kind::Int, "2", "3"),
                Parameter { step: "0.5".into(), ..rate },
            ],
        ),
        operation("reduction", vec![Parameter::choice("kind", &["max", "writer's \"own\""])]),
    ];

    // With one layer, each configuration has one operation. A hundred have all six of them.
    let suggestions = search(Goal::Maximize, 1, operations, &[]).suggest(1, &[], 100);
    let embedding = |config: &str| {
        let (_, embedding) = config.split_once("'embedding': ").expect("it has one");
        embedding.to_owned()
    };
    let embeddings =
        suggestions.trials.iter().map(|trial| embedding(&trial.assignments["nn_config"]));

    let expected = [
        "'convolution', 'opt_params': {'filter_size': 2, 'rate': 0.0}",
        "'convolution', 'opt_params': {'filter_size': 2, 'rate': 0.5}",
        "'convolution', 'opt_params': {'filter_size': 3, 'rate': 0.0}",
        "'convolution', 'opt_params': {'filter_size': 3, 'rate': 0.5}",
        "'reduction', 'opt_params': {'kind': 'max'}",
        r"'reduction', 'opt_params': {'kind': 'writer\u0027s \u0022own\u0022'}",
    ];

    let expected = expected.iter().enumerate();
    let expected =
        expected.map(|(id, rest)| format!("{{'{id}': {{'opt_id': {id}, 'opt_type': {rest}}}}}}}"));
    assert_eq!(embeddings.collect::<BTreeSet<_>>(), expected.collect::<BTreeSet<_>>());
}

#[test]
fn suggestions_follow_from_the_seed_and_the_results() {
    let search = || search(Goal::Maximize, 4, convolutions(), &[]);
    let mut trials = Vec::new();
    run(&search(), 7, &mut trials, 8, |[right, _]| Outcome::Succeeded(right));
    let at_once = search().suggest(7, &trials, 4);
    assert_eq!(search().suggest(7, &trials, 4), at_once);
    assert_ne!(search().suggest(8, &trials, 4), at_once);
    // Running and failed trials do not train the controller, so the result does not depend on the
    // batch sizes.
    let known = trials.len();
    run(&search(), 7, &mut trials, 1, |_| Outcome::Running);
    run(&search(), 7, &mut trials, 1, |_| Outcome::Failed);
    run(&search(), 7, &mut trials, 2, |_| Outcome::Succeeded(f64::NAN));
    let one_by_one = trials[known..].iter().map(|trial| &trial.assignments);
    assert!(one_by_one.eq(at_once.trials.iter().map(|trial| &trial.assignments)));
}

#[test]
fn late_architectures_are_better_than_early_ones() {
    // A small controller keeps the test fast. Without a skip weight, only the results affect the
    // connections.
    let settings = [("controller_hidden_size", "16"), ("controller_skip_weight", "None")];
    for seed in 0..5 {
        let (goal, sign) =
            if seed % 2 == 0 { (Goal::Maximize, 1.0) } else { (Goal::Minimize, -1.0) };
        let search = search(goal, 4, convolutions(), &settings);
        let mut trials = Vec::new();
        for _ in 0..15 {
            let value = |[right, skips]: [f64; 2]| Outcome::Succeeded(sign * (right - skips));
            run(&search, seed, &mut trials, 4, value);
        }
        let [early, late] = [&trials[..20], &trials[40..]].map(means);
        assert!(late[0] > early[0] && late[1] < early[1], "{seed}: {early:?}, then {late:?}");
        // Expect more than half of the way from chance (a third and a half) to the optimum.
        assert!(late[0] > 2.0 / 3.0 && late[1] < 0.25, "{seed}: {early:?}, then {late:?}");
    }
}

#[test]
fn it_learns_also_from_more_trials_than_there_is_time_for() {
    let search = search(Goal::Maximize, 8, convolutions(), &[]);
    let mut trials = Vec::new();
    run(&search, 1, &mut trials, 1000, |[right, _]| Outcome::Succeeded(right));
    run(&search, 1, &mut trials, 20, |_| Outcome::Running);
    // Chance is a third.
    let [right, _] = means(&trials[1000..]);
    assert!(right > 2.0 / 3.0, "{right}");
}
