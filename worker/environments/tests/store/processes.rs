//! Many processes and threads with one store.

use muster_environments::{BuildContext, EnvironmentStore, Error, Machine, Phase};

use crate::support::{TestStore, build_request, python, spec};

/// The entry point of the other tests' child processes. When run directly, it checks that a child
/// process can build.
#[test]
#[ignore = "verify: needs a package index"]
fn a_process_builds_what_it_is_told_to() {
    let Some((root, packages)) = build_request() else {
        let Some(fixture) = TestStore::new() else { return };
        let lines = fixture.process("six").finish();
        let last = lines.last().expect("lines");
        assert!(last.starts_with("READY true "), "{lines:?}");
        assert!(lines.iter().any(|line| line == "PHASE creating"), "{lines:?}");
        return;
    };
    let store = EnvironmentStore::open_on(&root, Machine::from_process()).expect("a store");
    let mut progress = |progress: muster_environments::Progress| {
        println!("MUSTER PHASE {}", progress.phase);
    };
    match store.ensure(&spec(&packages), &BuildContext::default(), &mut progress) {
        Ok(built) => println!("MUSTER READY {} {}", built.built_now, built.path.display()),
        Err(error) => println!("MUSTER FAILED {}", error.to_string().replace('\n', " ")),
    }
}

#[test]
#[ignore = "verify: needs a package index"]
fn one_of_many_processes_builds_and_the_others_wait_for_it() {
    let Some(fixture) = TestStore::new() else { return };
    let processes: Vec<_> = (0..5).map(|_| fixture.process("six, iniconfig, attrs")).collect();
    let pids: Vec<String> = processes.iter().map(|p| p.child.id().to_string()).collect();
    let lines: Vec<Vec<String>> = processes.into_iter().map(|p| p.finish()).collect();
    let ends: Vec<&String> = lines.iter().filter_map(|lines| lines.last()).collect();
    assert!(ends.iter().all(|end| end.starts_with("READY ")), "{lines:?}");
    let builders = ends.iter().filter(|end| end.starts_with("READY true")).count();
    assert_eq!(builders, 1, "{ends:?}");
    let waiting: Vec<&String> = lines
        .iter()
        .flatten()
        .filter(|line| line.starts_with("PHASE waiting for process "))
        .collect();
    assert!(!waiting.is_empty(), "{lines:?}");
    for line in waiting {
        assert!(pids.iter().any(|pid| line.contains(&format!("process {pid},"))), "{line}");
    }
}

#[test]
#[ignore = "verify: needs a package index"]
fn one_of_many_threads_builds_and_all_get_the_same() {
    let Some(fixture) = TestStore::new() else { return };
    let built: Vec<(bool, std::path::PathBuf)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    let environment = fixture.ensure("six, packaging").expect("an environment");
                    (environment.built_now, environment.path)
                })
            })
            .collect();
        threads.into_iter().map(|t| t.join().expect("no panic")).collect()
    });
    assert_eq!(built.iter().filter(|(now, _)| *now).count(), 1, "{built:?}");
    assert!(built.iter().all(|(_, path)| *path == built[0].1));
    assert_eq!(python(&built[0].1, "import six, packaging; print(1)"), "1");
}

#[test]
#[ignore = "verify: needs a package index"]
fn different_environments_are_built_side_by_side() {
    let Some(fixture) = TestStore::new() else { return };
    std::thread::scope(|scope| {
        for packages in ["six", "iniconfig", "packaging"] {
            let fixture = &fixture;
            scope.spawn(move || {
                let (built, reports) = fixture.ensure_with_reports(packages);
                assert!(built.expect("an environment").built_now);
                let waited = reports.iter().any(|p| matches!(p.phase, Phase::Waiting { .. }));
                assert!(!waited, "{reports:?}");
            });
        }
    });
    assert_eq!(fixture.store.list().expect("a list").len(), 3);
}

#[test]
#[ignore = "verify: needs a package index"]
fn those_who_waited_for_a_build_that_failed_get_its_error() {
    let Some(fixture) = TestStore::new() else { return };
    let errors: Vec<Error> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| fixture.ensure("six==99").expect_err("no such version")))
            .collect();
        threads.into_iter().map(|t| t.join().expect("no panic")).collect()
    });
    let mut tried = 0;
    for error in &errors {
        assert!(error.is_permanent(), "{error}");
        assert!(error.to_string().contains("six==99"), "{error}");
        match error {
            Error::Unsatisfiable { .. } => tried += 1,
            Error::FailedElsewhere { pid, .. } => assert_eq!(*pid, std::process::id()),
            other => panic!("{other}"),
        }
    }
    assert!(tried >= 1, "{errors:?}");
    // A later call tries again, because the index may have the version by now.
    let later = fixture.ensure("six==99").expect_err("still no such version");
    assert!(matches!(later, Error::Unsatisfiable { .. }), "{later}");
}
