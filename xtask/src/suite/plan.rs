//! Decides in which order tests run: with a deadline, the required core, then the tests that the
//! change touches, and then all others in rotation.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::change::Change;
use super::list::{Test, Tier};
use super::tables::Tables;
use super::times::Times;

/// The rotation passes every test once in this many commits. Its small steps let the commit that
/// fixes a failure run nearly the same tests.
const COMMITS_PER_ROTATION: u64 = 100;

/// Why a test is in a run. Earlier variants start first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// It runs whatever the time is.
    Required,
    /// The change touches it.
    Touched,
    /// It fills the remaining time.
    Rotation,
}

impl Stage {
    pub(super) const ALL: [Self; 3] = [Self::Required, Self::Touched, Self::Rotation];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Required => "required",
            Self::Touched => "touched by the change",
            Self::Rotation => "in rotation",
        }
    }
}

/// A test in the queue.
pub(super) struct Planned<'a> {
    pub(super) test: &'a Test,
    pub(super) stage: Stage,
    pub(super) usual_time: Duration,
}

impl<'a> Planned<'a> {
    fn new(test: &'a Test, stage: Stage, times: &Times) -> Self {
        Self { test, stage, usual_time: times.of(test).unwrap_or(test.tier.typical_time()) }
    }

    /// Slow tests start first, so that none of them is the only one left at the end.
    fn packing_order(&self) -> (bool, Reverse<Duration>) {
        (self.test.runs_alone, Reverse(self.usual_time))
    }
}

/// Plans a run in which every test is required.
pub(super) fn whole<'a>(tests: &'a [Test], times: &Times) -> Vec<Planned<'a>> {
    let mut plan = Vec::from_iter(tests.iter().map(|it| Planned::new(it, Stage::Required, times)));
    plan.sort_by_key(Planned::packing_order);
    plan
}

/// Plans a run that may end before all tests have started. `tests` are sorted by their names, so
/// the rotation keeps together those that share their downloads.
pub(super) fn by_priority<'a>(
    tests: &'a [Test],
    times: &Times,
    tables: &Tables,
    change: &Change,
) -> Vec<Planned<'a>> {
    let touched = tables.touched_by(&change.paths, tests);
    let stage_of = |test: &Test| {
        if tables.is_core(test) {
            Stage::Required
        } else if touched.includes(test) {
            Stage::Touched
        } else {
            Stage::Rotation
        }
    };
    let mut plan = Vec::new();
    // The tests of a wide change may not all fit, so they take turns too, the shorter tier first.
    let mut rings: BTreeMap<(Stage, bool), Vec<Planned<'a>>> = BTreeMap::new();
    for test in tests {
        let planned = Planned::new(test, stage_of(test), times);
        if planned.stage == Stage::Required {
            plan.push(planned);
        } else {
            let is_deferred = planned.stage == Stage::Touched && test.tier == Tier::Long;
            rings.entry((planned.stage, is_deferred)).or_default().push(planned);
        }
    }
    plan.sort_by_key(Planned::packing_order);

    let turn = change.commit_count % COMMITS_PER_ROTATION;
    for mut ring in rings.into_values() {
        let first = ring.len() as u64 * turn / COMMITS_PER_ROTATION;
        ring.rotate_left(first as usize);
        plan.extend(ring);
    }
    plan
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(tests: &[Test], path: &str, commit_count: u64) -> Vec<(String, Stage)> {
        let tables = Tables::parse("readme::", "web/ web::\ndocs/").unwrap();
        let change = Change { paths: [path.to_owned()].into(), commit_count };
        let times = Times::parse("50\tverify\ttests:cluster readme::slow\n");
        let plan = by_priority(tests, &times, &tables, &change);
        plan.iter().map(|it| (it.test.name.clone(), it.stage)).collect()
    }

    #[test]
    fn the_core_runs_first_then_what_the_change_touches_and_then_the_rest() {
        let tests = [
            ("other::long", Tier::Long),
            ("other::quick", Tier::Quick),
            ("other::short", Tier::Verify),
            ("readme::example", Tier::Verify),
            ("web::long", Tier::Long),
            ("web::short", Tier::Verify),
            ("readme::slow", Tier::Verify),
        ];
        let tests = tests.map(|(name, tier)| Test::named("tests:cluster", name, tier));

        let expected = [
            ("readme::slow", Stage::Required),
            ("readme::example", Stage::Required),
            ("other::quick", Stage::Required),
            ("web::short", Stage::Touched),
            ("web::long", Stage::Touched),
            ("other::long", Stage::Rotation),
            ("other::short", Stage::Rotation),
        ];
        assert_eq!(plan(&tests, "web/app.js", 0), expected.map(|(name, it)| (name.into(), it)));
    }

    #[test]
    fn every_test_is_among_the_first_of_its_stage_within_one_turn() {
        for (tier, path) in [(Tier::Long, "README.md"), (Tier::Verify, "api/types/src/lib.rs")] {
            let test = |number| Test::named("tests:cluster", &format!("t::{number:03}"), tier);
            let tests = Vec::from_iter((0..300).map(test));
            let commits = 2000..2000 + COMMITS_PER_ROTATION;
            let first: BTreeSet<_> =
                commits.flat_map(|count| plan(&tests, path, count).into_iter().take(3)).collect();
            assert_eq!(first.len(), tests.len());
        }
    }
}
