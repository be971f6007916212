//! When a running trial is stopped.

use muster_tuning::stopping::{Curve, Report, Stopping};
use muster_tuning::{Goal, Setting};

fn reports(values: &[f64]) -> Vec<Report> {
    values.iter().zip(1..).map(|(value, number)| Report { number, value: *value }).collect()
}

fn curves(curves: &[Vec<Report>]) -> Vec<Curve<'_>> {
    curves.iter().map(|reports| Curve { reports, is_complete: true }).collect()
}

#[test]
fn the_median_rule_compares_with_running_averages() {
    let settings = [Setting::new("min_trials_required", "3"), Setting::new("start_step", "2")];
    let rule = Stopping::new("medianstop", &settings).unwrap();
    // Averages after two reports: 0.25, 0.35, 0.9. Their mean would be 0.5.
    let others = [[0.2, 0.3, 0.9], [0.3, 0.4, 0.9], [0.9, 0.9, 0.9]].map(|values| reports(&values));
    let mut others = curves(&others);
    let should_stop = |goal, values: &[f64], others: &[Curve<'_>]| {
        rule.should_stop(goal, &reports(values), others)
    };
    assert_eq!(should_stop(Goal::Maximize, &[0.0], &others), None, "too early");
    assert_eq!(should_stop(Goal::Maximize, &[0.4, 0.1], &others), None, "its best value counts");
    let reason = should_stop(Goal::Maximize, &[0.3, 0.1], &others).expect("below the median");
    assert_eq!(
        reason.to_string(),
        "its best value after 2 reports is 0.3; the median of 3 other trials is 0.35"
    );
    assert!(should_stop(Goal::Minimize, &[0.4, 0.5], &others).is_some());
    // Later on, the others are better.
    assert!(should_stop(Goal::Maximize, &[0.4, 0.4, 0.4], &others).is_some());
    others[0].is_complete = false;
    assert_eq!(should_stop(Goal::Maximize, &[0.0, 0.0], &others), None, "two are too few");
}

#[test]
fn by_step_the_median_rule_compares_with_the_values_at_that_step() {
    let rule = Stopping::new("medianstop", &[]).unwrap();
    let at = |number, value| Report { number, value };
    let others = [1.0, 2.0, 3.0].map(|last| vec![at(0, 90.0), at(50, 9.0), at(100, last)]);
    let others = curves(&others);
    let bound =
        |own: &[Report]| Some(rule.should_stop_by_step(Goal::Minimize, own, &others)?.bound);
    assert_eq!(bound(&[at(0, 91.0)]), Some(90.0));
    assert_eq!(bound(&[at(70, 8.0)]), None);
    assert_eq!(bound(&[at(100, 2.5)]), Some(2.0));
    assert_eq!(bound(&[at(90, 1.5), at(100, 2.5)]), None, "its best value counts");
    assert_eq!(bound(&[at(101, 2.5)]), None, "nobody else came as far");
    assert_eq!(rule.should_stop(Goal::Minimize, &[at(100, 2.5)], &others), None);
}

#[test]
fn rungs_let_the_best_of_each_go_on() {
    let rule = Stopping::new("asha", &[Setting::new("eta", "2"), Setting::new("start_step", "2")]);
    let rule = rule.unwrap();
    let others = [1.0, 2.0, 3.0].map(|value| reports(&[value; 4]));
    let others = curves(&others);
    let should_stop =
        |value: f64, len| rule.should_stop(Goal::Minimize, &reports(&vec![value; len]), &others);
    assert_eq!(should_stop(9.0, 1), None, "before the first rung");
    assert_eq!(should_stop(1.5, 2), None, "the second of four");
    let reason = should_stop(2.5, 3).expect("the third of four");
    assert_eq!([reason.reports, reason.trials as u64], [2, 3]);
    assert_eq!([reason.best, reason.bound], [2.5, 2.0]);
    assert_eq!(should_stop(2.5, 8), None, "nobody else came as far");
}
