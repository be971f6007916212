//! Searches whose next step depends on earlier results: promotions in successive halving, and
//! population based training.

use std::collections::BTreeMap;

use muster_tuning::{
    Description, Goal, Kind, Outcome, Parameter, Search, Setting, Suggestions, Trial,
};

fn search(algorithm: &str, settings: &[(&str, &str)]) -> Search {
    let description = Description {
        algorithm: algorithm.to_owned(),
        settings: settings.iter().map(|(name, value)| Setting::new(*name, *value)).collect(),
        goal: Goal::Maximize,
        parameters: vec![
            Parameter::number("x", Kind::Double, "0", "1"),
            Parameter::number("epochs", Kind::Int, "1", "1"),
        ],
        ..Description::default()
    };
    Search::new(&description).expect("it is right")
}

fn halving(algorithm: &str) -> Search {
    search(algorithm, &[("r_l", "9"), ("eta", "3"), ("resource_name", "epochs")])
}

fn start(trials: &mut Vec<Trial>, suggestions: &Suggestions) {
    for suggestion in suggestions.trials.clone() {
        let name = suggestion.name.unwrap_or_else(|| format!("t{}", trials.len()));
        let assignments = suggestion.assignments;
        let labels = suggestion.labels;
        trials.push(Trial { name, assignments, labels, outcome: Outcome::Running });
    }
}

fn value(trial: &Trial) -> f64 {
    trial.assignments["x"].parse().unwrap()
}

/// How many trials had each number of epochs.
fn epochs(trials: &[Trial]) -> BTreeMap<u32, usize> {
    let mut epochs = BTreeMap::new();
    for trial in trials {
        *epochs.entry(trial.assignments["epochs"].parse().unwrap()).or_default() += 1;
    }
    epochs
}

#[test]
fn hyperband_runs_all_brackets_however_many_are_asked_for() {
    for at_once in [1, 2, 4, 7, 100] {
        let search = halving("hyperband");
        let mut trials: Vec<Trial> = Vec::new();
        let mut finished = 0;
        loop {
            let running = trials.len() - finished;
            let suggestions = search.suggest(5, &trials, at_once - running);
            assert!(suggestions.trials.len() + running <= at_once);
            start(&mut trials, &suggestions);
            if suggestions.is_over {
                break;
            }
            assert!(finished < trials.len(), "something runs as long as the search is not over");
            trials[finished].outcome = Outcome::Succeeded(value(&trials[finished]));
            finished += 1;
        }

        // Brackets of 9, 5 and 3 trials: 9 + 3 + 1, 5 + 1, 3.
        assert_eq!(epochs(&trials), [(1, 9), (3, 8), (9, 5)].into(), "{at_once} at once");
        let parents = trials.iter().filter_map(|trial| trial.labels.get("muster.dev/parent"));
        let promoted: Vec<f64> = parents
            .map(|parent| value(trials.iter().find(|trial| trial.name == *parent).unwrap()))
            .collect();
        let of_first = |trial: &&Trial| trial.assignments["epochs"] == "1";
        let mut first: Vec<f64> = trials.iter().filter(of_first).map(value).collect();
        first.sort_by(|a, b| b.total_cmp(a));
        assert!(first[..3].iter().all(|best| promoted.contains(best)));
        assert!(first[3..].iter().all(|other| !promoted.contains(other)));
    }
}

#[test]
fn hyperband_ends_also_when_trials_fail() {
    let search = halving("hyperband");
    let mut trials = Vec::new();
    for _ in 0..30 {
        let suggestions = search.suggest(5, &trials, 6);
        start(&mut trials, &suggestions);
        for trial in &mut trials {
            trial.outcome = Outcome::Failed;
        }
        if suggestions.is_over {
            assert_eq!(epochs(&trials), [(1, 9), (3, 5), (9, 3)].into());
            return;
        }
    }
    panic!("it does not end");
}

#[test]
fn asha_promotes_the_best_third_without_waiting() {
    let search = halving("asha");
    let mut trials = Vec::new();
    for _ in 0..60 {
        let suggestions = search.suggest(5, &trials, 1);
        assert_eq!(suggestions.trials.len(), 1);
        start(&mut trials, &suggestions);
        let last = trials.last_mut().unwrap();
        last.outcome = Outcome::Succeeded(value(last));
    }
    let epochs = epochs(&trials);
    let [first, second, third] = [1, 3, 9].map(|number| epochs[&number]);
    assert!(first > 2 * second && second > 2 * third && third > 2, "{epochs:?}");
    let mean = |epochs: &str| {
        let own = trials.iter().filter(|trial| trial.assignments["epochs"] == epochs);
        let values: Vec<f64> = own.map(value).collect();
        values.iter().sum::<f64>() / values.len() as f64
    };
    assert!(mean("1") < mean("3") && mean("3") < mean("9"));
}

#[test]
fn a_population_learns_from_its_best() {
    let search = search(
        "pbt",
        &[
            ("suggestion_trial_dir", "/opt/model"),
            ("n_population", "5"),
            ("truncation_threshold", "0.4"),
        ],
    );

    let label = |trial: &Trial, name: &str| {
        trial.labels.get(&format!("pbt.suggestion.katib.kubeflow.org/{name}")).cloned()
    };
    let mut trials = Vec::new();
    let suggestions = search.suggest(2, &trials, 9);
    assert_eq!(suggestions.trials.len(), 5, "no more than the population has");

    start(&mut trials, &suggestions);
    assert_eq!(search.suggest(2, &trials, 9).trials, [], "all of them run");
    for trial in &mut trials {
        assert_eq!(label(trial, "generation").unwrap(), "0");
        trial.outcome = Outcome::Succeeded(value(trial));
    }

    trials[2].outcome = Outcome::Failed;
    let suggestions = search.suggest(2, &trials, 9);
    assert_eq!(suggestions.trials.len(), 5);
    start(&mut trials, &suggestions);

    let (first, second) = trials.split_at(5);
    let again = second.iter().find(|trial| label(trial, "generation").unwrap() == "0").unwrap();
    assert_eq!([value(again), 0.0], [value(&first[2]), 0.0], "what failed is tried again");
    let mut done: Vec<&Trial> =
        first.iter().filter(|trial| trial.outcome != Outcome::Failed).collect();
    done.sort_by(|a, b| value(a).total_cmp(&value(b)));

    let mut parents: Vec<String> =
        second.iter().filter_map(|trial| label(trial, "parent")).collect();
    parents.sort();
    parents.dedup();
    assert_eq!(parents.len(), 3, "the worst goes on from another one");
    assert!(!parents.contains(&done[0].name));
}

#[test]
fn the_rungs_stay_within_the_range_of_the_resource() {
    for (range, expected, warnings) in [
        (Parameter::number("epochs", Kind::Int, "5", "20"), vec![5, 6, 9], 0),
        (Parameter::number("epochs", Kind::Int, "1", "4"), vec![1, 2, 4], 1),
        (Parameter::choice("epochs", &["2", "10"]), vec![2, 10], 0),
    ] {
        let settings = [("r_l", "9"), ("resource_name", "epochs")];
        let description = Description {
            algorithm: "hyperband".into(),
            settings: settings.map(|(name, value)| Setting::new(name, value)).into(),
            parameters: vec![Parameter::number("x", Kind::Double, "0", "1"), range],
            ..Description::default()
        };
        let search = Search::new(&description).unwrap();
        let mut trials = Vec::new();
        start(&mut trials, &search.suggest(1, &[], 100));
        assert_eq!(epochs(&trials).into_keys().collect::<Vec<_>>(), expected);
        assert_eq!(search.warnings().len(), warnings);
    }
}

#[test]
fn a_member_that_fails_twice_continues_from_another() {
    let settings =
        [("suggestion_trial_dir", "/a"), ("n_population", "5"), ("truncation_threshold", "0")];
    let search = search("pbt", &settings);
    let mut trials = Vec::new();
    for _ in 0..4 {
        let suggestions = search.suggest(2, &trials, 5);
        start(&mut trials, &suggestions);
        let fatal = value(&trials[0]);
        for trial in &mut trials {
            let result = Outcome::Succeeded(value(trial));
            trial.outcome = if value(trial) == fatal { Outcome::Failed } else { result };
        }
    }
    assert_eq!(trials.iter().filter(|trial| trial.outcome == Outcome::Failed).count(), 2);
}
