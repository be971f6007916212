//! Validation reports all problems with a description at once, in Katib's wording.

use muster_tuning::stopping::Stopping;
use muster_tuning::{
    Architecture, Description, Distribution, Kind, Operation, Parameter, Place, Search, Setting,
};

fn settings(pairs: &[(&str, &str)]) -> Vec<Setting> {
    pairs.iter().map(|(name, value)| Setting::new(*name, *value)).collect()
}

fn description(algorithm: &str, pairs: &[(&str, &str)]) -> Description {
    let parameters = vec![
        Parameter::number("lr", Kind::Double, "0.01", "0.05"),
        Parameter::number("epochs", Kind::Int, "1", "5"),
    ];
    let algorithm = algorithm.to_owned();
    Description { algorithm, settings: settings(pairs), parameters, ..Description::default() }
}

fn texts(description: &Description) -> Vec<String> {
    let problems = Search::new(description).expect_err("it is wrong");
    problems.into_iter().map(|problem| problem.text).collect()
}

#[track_caller]
fn refuses(algorithm: &str, pairs: &[(&str, &str)], expected: &[&str]) {
    assert_eq!(texts(&description(algorithm, pairs)), expected);
}

#[test]
fn settings_are_refused_in_the_words_of_katib() {
    let unknown = texts(&description("hopeless", &[]));
    assert!(
        unknown[0].starts_with("unknown algorithm name hopeless; use one of random, grid, "),
        "{unknown:?}"
    );

    refuses("tpe", &[("speed", "1")], &["unknown setting speed for algorithm tpe"]);
    refuses("tpe", &[("gamma", "1.5")], &["gamma should be in the range of (0, 1)"]);
    refuses("tpe", &[("n_EI_candidates", "0")], &["n_EI_candidates should be great than zero"]);
    let message = "random_state should be great or equal than zero";
    for algorithm in ["random", "tpe", "cmaes", "bayesianoptimization"] {
        refuses(algorithm, &[("random_state", "-1")], &[message]);
    }

    let message = "failed to validate prior_weight(aaa): could not convert string to float: 'aaa'";
    refuses("tpe", &[("prior_weight", "aaa")], &[message]);
    let message = "n_initial_points should be great or equal than zero";
    refuses("bayesianoptimization", &[("n_initial_points", "-1")], &[message]);
    for name in ["base_estimator", "acq_func", "acq_optimizer"] {
        let message = format!("{name} unknown is not supported in Bayesian optimization");
        refuses("bayesianoptimization", &[(name, "unknown")], &[&message]);
    }

    refuses("hyperband", &[("r_l", "9")], &["r_l and resource_name must be set."]);
    let message = "value of resource_name setting must be in parameters.";
    refuses("hyperband", &[("r_l", "9"), ("resource_name", "steps")], &[message]);
    refuses(
        "pbt",
        &[("n_population", "5")],
        &["Required params missing: suggestion_trial_dir, truncation_threshold"],
    );
}

#[test]
fn everything_wrong_is_told_at_once_with_its_place() {
    let mut description = description("tpe", &[("gamma", "2"), ("speed", "1")]);
    description.parameters = vec![
        Parameter::number("a", Kind::Double, "1", "0"),
        Parameter::number("b", Kind::Int, "0.5", "many"),
        Parameter::choice("c", &[]),
        Parameter {
            distribution: Distribution::LogUniform,
            ..Parameter::number("d", Kind::Double, "0", "1")
        },
        Parameter { step: "-1".into(), ..Parameter::number("e", Kind::Double, "0", "1") },
        Parameter::choice("c", &["x"]),
    ];
    assert_eq!(
        texts(&description),
        [
            "parameter a: min 1 is above max 0",
            "parameter b: min must be a whole number, not \"0.5\"",
            "parameter b: max must be a whole number, not \"many\"",
            "parameter c: list is empty: name at least one value",
            "parameter d: min must be above 0 for a logarithmic distribution, not 0",
            "parameter e: step must be a number above 0, not \"-1\"",
            "parameter c: there are two parameters of this name",
            "gamma should be in the range of (0, 1)",
            "unknown setting speed for algorithm tpe",
        ]
    );

    let problems = Search::new(&description).unwrap_err();
    assert_eq!(problems[0].place, Place::Parameter("a".to_owned()));
    assert_eq!(problems[8].place, Place::Setting("speed".to_owned()));
}

#[test]
fn a_grid_needs_steps_and_as_many_combinations_as_trials() {
    let mut grid = description("grid", &[]);
    assert_eq!(texts(&grid), ["grid needs a step for the double parameter lr"]);
    grid.parameters[0].step = "0.01".into();
    grid.max_trials = Some(26);
    let message = "Max Trial Count: 26 > all possible search combinations: 25";
    assert_eq!(texts(&grid), [message]);
    grid.max_trials = Some(25);
    assert!(Search::new(&grid).is_ok());
}

#[test]
fn cmaes_needs_two_numbers() {
    let mut cmaes = description("cmaes", &[("restart_strategy", "often")]);
    cmaes.parameters.pop();
    assert_eq!(
        texts(&cmaes),
        [
            "cmaes only supports two or more dimensional continuous search space.",
            "restart_strategy often is not supported in CMAES optimization",
        ]
    );
}

#[test]
fn darts_needs_operations() {
    let mut darts = description("darts", &[("num_epochs", "0")]);
    let operation = Operation { kind: "conv".into(), parameters: Vec::new() };
    let operations = vec![operation];
    darts.architecture = Some(Architecture { layers: 3, operations, ..Architecture::default() });
    assert_eq!(
        texts(&darts),
        [
            "Missing ParameterConfigs in Operation:\nconv (number 1)",
            "num_epochs should be greater than zero",
        ]
    );
}

#[test]
fn enas_names_all_that_is_missing_or_out_of_range() {
    let mut enas = description(
        "enas",
        &[
            ("controller_hidden_size", "0"),
            ("controller_train_steps", "many"),
            ("controller_temperature", "-1"),
            ("controller_skip_weight", "None"),
            ("controller_skip_target", "None"),
            ("controller_baseline_decay", "1.5"),
            ("controller_speed", "1"),
        ],
    );

    let operation = Operation { kind: "conv".into(), parameters: Vec::new() };
    let operations = vec![operation];
    let input_sizes = vec![32, 0, 3];
    enas.architecture = Some(Architecture { input_sizes, operations, ..Architecture::default() });
    assert_eq!(
        texts(&enas),
        [
            "Missing InputSizes in GraphConfig:\nname the sizes of an input, each above 0, such as \
             32, 32 and 3",
            "Missing OutputSizes in GraphConfig:\nname the sizes of the output, each above 0, such \
             as 10",
            "Missing NumLayers in GraphConfig:\nit must be above 0",
            "Missing ParameterConfigs in Operation:\nconv (number 1)",
            "Algorithm Setting controller_hidden_size: 0 with int type must be in range [1, inf)",
            "Algorithm Setting controller_train_steps must be int type, not 'many'",
            "Algorithm Setting controller_baseline_decay: 1.5 with float type must be in range (0, \
             1]",
            "Algorithm Setting controller_temperature: -1.0 with float type must be in range (0, \
             inf]",
            "Algorithm Setting controller_skip_target must be float type, not 'None'",
            "Unknown Algorithm Setting name: controller_speed",
        ]
    );
}

#[test]
fn enas_refuses_what_takes_too_long() {
    let mut enas = description("enas", &[("controller_hidden_size", "4096")]);
    let parameters = vec![Parameter::number("filter_size", Kind::Int, "1", "5")];
    enas.architecture = Some(Architecture {
        layers: 8,
        input_sizes: vec![32, 32, 3],
        output_sizes: vec![10],
        operations: vec![Operation { kind: "convolution".into(), parameters }],
    });
    let texts = texts(&enas);
    assert_eq!(texts.len(), 1);
    assert!(texts[0].contains("make one of them smaller"), "{texts:?}");
    enas.settings.clear();
    assert!(Search::new(&enas).is_ok());
}

#[test]
fn rules_for_stopping_are_refused_in_the_words_of_katib() {
    let refuses = |name: &str, pairs: &[(&str, &str)], expected: &str| {
        let problems = Stopping::new(name, &settings(pairs)).unwrap_err();
        assert_eq!(problems.iter().map(|problem| &*problem.text).collect::<Vec<_>>(), [expected]);
    };
    refuses("never", &[], "unknown algorithm name never; use medianstop or asha");
    refuses("medianstop", &[("speed", "1")], "unknown setting speed for algorithm medianstop");
    let message = "min_trials_required must be greater than zero (>0)";
    refuses("medianstop", &[("min_trials_required", "0")], message);
    let message = "start_step must be greater or equal than one (>=1)";
    refuses("medianstop", &[("start_step", "0")], message);
}
