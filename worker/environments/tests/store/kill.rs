//! Builders that are killed with SIGKILL, at every phase of their work.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::support::{OtherProcess, TestStore, python};

const PACKAGES: &str = "six, iniconfig, packaging, pygments";

/// The output lines at which a builder is killed.
const KILL_POINTS: [&str; 6] = [
    "PHASE installing",
    "PHASE creating",
    "PHASE writing to disk",
    "PHASE resolving",
    "READY",
    "PHASE checking",
];

/// Reads lines until one starts with `moment`, then kills the process. Returns whether that line
/// was seen.
fn kill_at(process: &mut OtherProcess, moment: &str) -> bool {
    let mut seen = false;
    while let Some(line) = process.line() {
        if line.starts_with(moment) {
            seen = true;
            break;
        }
        assert!(!line.starts_with("FAILED"), "{line}");
    }
    process.kill();
    seen
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_build_killed_in_any_phase_is_done_again_and_never_half_used() {
    let Some(fixture) = TestStore::new() else { return };
    for moment in KILL_POINTS {
        let mut process = fixture.process(PACKAGES);
        let seen = kill_at(&mut process, moment);
        // The "installing" phase depends on uv's output and may be too short to be reported.
        assert!(seen || moment == "PHASE installing", "{moment} was never told");
        // Every listed environment must work.
        for stored in fixture.store.list().expect("a list") {
            assert_eq!(python(&stored.path, "import six, pygments; print(1)"), "1");
        }
        let before = Instant::now();
        let environment = fixture.ensure(PACKAGES).expect("the next caller builds it");
        // The last phase ends when the marker is written, which may happen before the kill.
        let may_be_whole = moment == "PHASE writing to disk" && !environment.built_now;
        assert!(may_be_whole || environment.built_now == (moment != "READY"), "{moment}");
        assert_eq!(
            python(&environment.path, "import six, iniconfig, packaging, pygments; print(1)"),
            "1"
        );
        assert!(before.elapsed() < Duration::from_secs(120), "{moment}");
        drop(environment);
        fixture.store.prune(muster_environments::PruneRule::AllUnused, false).expect("a prune");
        assert_eq!(folders(&fixture), Vec::<PathBuf>::new(), "{moment}");
    }
}

#[test]
#[ignore = "verify: needs a package index"]
fn those_who_wait_take_over_when_their_builder_is_killed() {
    let Some(fixture) = TestStore::new() else { return };
    let mut builder = fixture.process(PACKAGES);
    let waiting: Vec<OtherProcess> = (0..3).map(|_| fixture.process(PACKAGES)).collect();
    kill_at(&mut builder, "PHASE resolving");
    let lines: Vec<Vec<String>> = waiting.into_iter().map(|p| p.finish()).collect();
    let ends: Vec<&String> = lines.iter().filter_map(|lines| lines.last()).collect();
    assert!(ends.iter().all(|end| end.starts_with("READY ")), "{lines:?}");
    // Exactly one waiting process built the environment.
    let builders = ends.iter().filter(|end| end.starts_with("READY true")).count();
    assert_eq!(builders, 1, "{ends:?}");
    assert_eq!(fixture.store.list().expect("a list").len(), 1);
}

#[test]
#[ignore = "long: builds are killed again and again"]
fn a_loop_of_kills_at_short_intervals_ends_with_a_whole_environment() {
    let Some(fixture) = TestStore::new() else { return };
    let mut kills = 0;
    // Kill each process later than the previous one, until one finishes.
    for lines in (1_usize..).step_by(2) {
        let mut process = fixture.process(PACKAGES);
        let mut last = None;
        for _ in 0..lines {
            match process.line() {
                Some(line) => last = Some(line),
                None => break,
            }
        }

        process.kill();
        if last.is_some_and(|line| line.starts_with("READY")) {
            break;
        }

        kills += 1;
        for stored in fixture.store.list().expect("a list") {
            assert_eq!(python(&stored.path, "import six, pygments; print(1)"), "1");
        }

        assert!(kills < 200, "it never gets ready");
    }

    assert!(kills >= 3, "{kills}");
    let environment = fixture.ensure(PACKAGES).expect("an environment");
    assert_eq!(python(&environment.path, "import six, pygments; print(1)"), "1");
}

#[test]
#[ignore = "verify: needs a package index"]
fn what_killed_processes_left_is_cleared_by_a_prune() {
    let Some(fixture) = TestStore::new() else { return };
    let mut process = fixture.process(PACKAGES);
    kill_at(&mut process, "PHASE checking");
    assert_eq!(folders(&fixture).len(), 1, "a folder without a marker");
    let rule = muster_environments::PruneRule::AllUnused;
    let dry = fixture.store.prune(rule, true).expect("a dry run");
    assert_eq!((dry.leftovers.len(), folders(&fixture).len()), (1, 1), "{dry:?}");
    // The prune kills the builder's last tool if it is still running.
    assert_eq!(fixture.store.prune(rule, false).expect("a prune").leftovers.len(), 1);
    assert_eq!(folders(&fixture), Vec::<PathBuf>::new());
}

/// The folders of environments, whole or not.
fn folders(fixture: &TestStore) -> Vec<PathBuf> {
    fs::read_dir(fixture.root())
        .expect("the root")
        .flatten()
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .map(|entry| entry.path())
        .collect()
}
