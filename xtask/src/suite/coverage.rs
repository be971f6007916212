//! Reports which tests a run with a deadline has left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::plan::{Planned, Stage};

/// Returns how many tests of each stage are in `completed`, the modules of the others, and the
/// command that runs those modules.
pub(super) fn report(plan: &[Planned<'_>], completed: &BTreeSet<String>) -> String {
    let has_run = |planned: &&Planned<'_>| completed.contains(&planned.test.to_string());
    let mut report = String::new();
    for stage in Stage::ALL {
        let tests = Vec::from_iter(plan.iter().filter(|planned| planned.stage == stage));
        let count = tests.iter().copied().filter(has_run).count();
        let _ = writeln!(report, "{count} of {} tests ran that are {}", tests.len(), stage.name());
    }

    let mut modules: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for Planned { test, .. } in plan.iter().filter(|planned| !has_run(planned)) {
        let module = test.name.rfind("::").map_or(&*test.name, |end| &test.name[..end + 2]);
        *modules.entry((&test.binary.label, module)).or_default() += 1;
    }
    if modules.is_empty() {
        return report;
    }

    let _ = writeln!(report, "left out for lack of time:");
    for ((label, module), count) in &modules {
        let _ = writeln!(report, "{count:5}  {label} {module}");
    }
    let filters = BTreeSet::from_iter(modules.keys().map(|(_, module)| *module));
    let filters = Vec::from_iter(filters).join(" ");
    let _ = writeln!(report, "to run these modules: cargo xtask verify long-tests -- {filters}");
    report
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::list::{Test, Tier};
    use super::*;

    #[test]
    fn what_has_not_run_is_listed_by_module_with_its_command() {
        let names =
            ["readme::example", "web::first", "web::second", "team::ray::a", "team::ray::b"];
        let tests = names.map(|name| Test::named("tests:cluster", name, Tier::Long));
        let stages =
            [Stage::Required, Stage::Touched, Stage::Touched, Stage::Rotation, Stage::Rotation];
        let planned = |(test, stage)| Planned { test, stage, usual_time: Duration::ZERO };
        let plan = Vec::from_iter(tests.iter().zip(stages).map(planned));
        let completed = tests[..2].iter().map(Test::to_string).collect();

        assert_eq!(
            report(&plan, &completed),
            "1 of 1 tests ran that are required\n\
             1 of 2 tests ran that are touched by the change\n\
             0 of 2 tests ran that are in rotation\n\
             left out for lack of time:\n    \
             2  tests:cluster team::ray::\n    \
             1  tests:cluster web::\n\
             to run these modules: cargo xtask verify long-tests -- team::ray:: web::\n"
        );
    }
}
