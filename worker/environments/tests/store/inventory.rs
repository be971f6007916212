//! Lists, prunes and removals.

use std::fs::File;
use std::process::Command;
use std::time::{Duration, SystemTime};

use muster_environments::{Environment, Error, PruneRule, Pruned, StoredEnvironment, Users};

use crate::support::TestStore;

/// Releases an environment and backdates its last use.
fn backdate_last_use(fixture: &TestStore, environment: Environment, ago: Duration) {
    let state = fixture.root().join(".state").join(environment.key.short());
    // Dropping it updates the time of the last use.
    drop(environment);
    let file =
        File::options().write(true).open(state.join("last-used")).expect("a record of its use");
    file.set_modified(SystemTime::now() - ago).expect("a time");
}

const ONE_DAY: Duration = Duration::from_secs(24 * 3600);

#[test]
#[ignore = "verify: needs a package index"]
fn a_list_tells_what_is_there_and_who_uses_it() {
    let Some(fixture) = TestStore::new() else { return };
    let first = fixture.ensure("six==1.17.0").expect("an environment");
    let key = first.key.clone();
    drop(first);
    let second = fixture.ensure("iniconfig").expect("an environment");
    let list = fixture.store.list().expect("a list");
    assert_eq!(list.len(), 2);
    assert_eq!(list[0].key, second.key, "the last used one first");
    assert!(list[0].held && list[0].in_use());
    let six = &list[1];
    assert_eq!(six.key, key);
    assert!(!six.in_use());
    assert_eq!(six.requirements, ["pip", "six==1.17.0"]);
    assert_eq!(six.packages, 2);
    assert!(six.size > 1_000_000);
    let age = SystemTime::now().duration_since(six.created).expect("the past");
    assert!(age < Duration::from_secs(600), "{age:?}");
    assert!(six.last_used >= six.created);
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_prune_spares_what_is_held_or_used_by_a_live_process() {
    let Some(fixture) = TestStore::new() else { return };
    let held = fixture.ensure("six").expect("an environment");
    let used = fixture.ensure("iniconfig").expect("an environment");
    let mut user = Command::new("sleep").arg("600").spawn().expect("sleep");
    let registration = used.users().register(user.id()).expect("a record");
    let held_path = held.path.clone();
    let used_path = used.path.clone();
    drop(used);

    let pruned = fixture.store.prune(PruneRule::AllUnused, false).expect("a prune");
    assert!(pruned.removed.is_empty(), "{pruned:?}");
    assert_eq!(pruned.in_use.len(), 2);
    assert!(held_path.exists() && used_path.exists());
    let error = fixture.store.remove("iniconfig").err();
    assert!(matches!(error, Some(Error::Unknown { .. })), "not a name: {error:?}");
    let name = used_path.file_name().and_then(|n| n.to_str()).expect("a name");
    let error = fixture.store.remove(name).expect_err("in use");
    assert!(error.to_string().contains(&format!("by process {}", user.id())), "{error}");

    // A clone protects the environment like the original.
    let clone = held.clone();
    drop(held);
    let pruned = fixture.store.prune(PruneRule::AllUnused, false).expect("a prune");
    assert!(pruned.removed.is_empty(), "{pruned:?}");
    drop(clone);
    user.kill().expect("our child");
    user.wait().expect("our child");
    // The record of a dead process is ignored even if it was never removed.
    std::mem::forget(registration);
    let dry = fixture.store.prune(PruneRule::AllUnused, true).expect("a dry run");
    assert_eq!(dry.removed.len(), 2);
    assert!(held_path.exists() && used_path.exists(), "a dry run removes nothing");
    let pruned = fixture.store.prune(PruneRule::AllUnused, false).expect("a prune");
    assert_eq!(pruned.removed.len(), 2);
    assert!(!held_path.exists() && !used_path.exists());
    assert!(fixture.store.list().expect("a list").is_empty());
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_process_that_is_not_alive_is_no_user() {
    let Some(fixture) = TestStore::new() else { return };
    let environment = fixture.ensure("six").expect("an environment");
    let mut gone = Command::new("true").spawn().expect("true");
    gone.wait().expect("our child");
    let registration = environment.users().register(gone.id()).expect("nothing to note");
    drop(environment);
    assert!(fixture.store.list().expect("a list")[0].users.is_empty());
    drop(registration);
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_note_is_taken_back_with_its_guard_and_refused_once_the_environment_is_gone() {
    let Some(fixture) = TestStore::new() else { return };
    let environment = fixture.ensure("six").expect("an environment");
    let this = std::process::id();
    // Pass the registry through JSON, as the agent does for a shim.
    let json = serde_json::to_string(&environment.users()).expect("plain data");
    drop(environment);
    let users: Users = serde_json::from_str(&json).expect("the same data");
    let registration = users.register(this).expect("a record");
    let pruned = fixture.store.prune(PruneRule::AllUnused, false).expect("a prune");
    assert_eq!((pruned.removed.len(), pruned.in_use.len()), (0, 1));
    assert_eq!(pruned.in_use[0].users.iter().map(|user| user.pid()).collect::<Vec<_>>(), [this]);
    drop(registration);
    let pruned = fixture.store.prune(PruneRule::AllUnused, false).expect("a prune");
    assert_eq!((pruned.removed.len(), pruned.in_use.len()), (1, 0));
    let late = users.register(this).expect_err("it is gone");
    assert!(matches!(late, Error::Gone { .. }), "{late}");
    assert!(!late.is_permanent(), "the next start builds it again");
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_prune_goes_by_age_or_by_size() {
    let Some(fixture) = TestStore::new() else { return };
    for (packages, days) in [("six", 30), ("iniconfig", 8), ("packaging", 1)] {
        let environment = fixture.ensure(packages).expect("an environment");
        backdate_last_use(&fixture, environment, ONE_DAY * days);
    }
    let names = |pruned: &Pruned| -> Vec<String> {
        let known_by =
            |s: &StoredEnvironment| s.name.split('-').next().unwrap_or_default().to_owned();
        pruned.removed.iter().map(known_by).collect()
    };
    let old = fixture.store.prune(PruneRule::UnusedFor(ONE_DAY * 7), true).expect("a dry run");
    assert_eq!(names(&old), ["iniconfig", "six"]);
    let pruned = fixture.store.prune(PruneRule::UnusedFor(ONE_DAY * 20), false).expect("a prune");
    assert_eq!(names(&pruned), ["six"]);
    let remaining = fixture.store.list().expect("a list");
    assert_eq!(remaining.len(), 2);
    muster_disk::shrink(&fixture.store, remaining[0].size).expect("an eviction");
    assert_eq!(fixture.store.list().expect("a list"), remaining[..1]);
}

#[test]
#[ignore = "verify: needs a package index"]
fn an_environment_is_removed_by_name_key_or_beginning_of_its_key() {
    let Some(fixture) = TestStore::new() else { return };
    for by in ["name", "key", "short", "beginning"] {
        let environment = fixture.ensure("six").expect("an environment");
        let path = environment.path.clone();
        let key = environment.key.clone();
        drop(environment);
        let name = path.file_name().and_then(|n| n.to_str()).expect("a name");
        let given = match by {
            "name" => name,
            "key" => key.as_str(),
            "short" => key.short(),
            _ => &key.as_str()[..5],
        };
        let removed = fixture.store.remove(given).expect(by);
        assert_eq!(removed.path, path);
        assert!(!path.exists());
    }
    for unknown in ["", "six", "0123456789ab"] {
        let error = fixture.store.remove(unknown).expect_err("nothing there");
        assert!(matches!(error, Error::Unknown { .. }), "{error}");
    }
}
