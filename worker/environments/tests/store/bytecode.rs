//! Bytecode is compiled after the build, while the environment is in use.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use muster_disk::Cache as _;
use muster_environments::{Environment, Machine, PruneRule};
use muster_tests::{restore_priority_of_children, until};

use crate::support::{TestStore, python, this_machine};

/// Returns a store that builds an environment without packages from Python alone.
fn offline_store() -> TestStore {
    let mut variables = this_machine();
    variables.insert("MUSTER_UV".into(), "off".into());
    TestStore::on(Machine::from_variables(variables))
}

fn compile(fixture: &TestStore, environment: &Environment) {
    let compilation = fixture.store.claim_compilation(environment).unwrap().unwrap();
    let thread = std::thread::spawn(move || compilation.run().unwrap());
    until("the environment is compiled", || {
        restore_priority_of_children();
        thread.is_finished().then_some(())
    });
    thread.join().unwrap();
}

/// Adds a source to the environment, and returns where Python looks for its bytecode.
fn add_source(environment: &Environment, name: &str, text: &str) -> PathBuf {
    let packages = python(&environment.path, "import site; print(site.getsitepackages()[0])");
    let source = PathBuf::from(packages).join(name);
    fs::create_dir_all(source.parent().unwrap()).unwrap();
    fs::write(&source, text).unwrap();
    let script = format!("import importlib.util as u; print(u.cache_from_source({source:?}))");
    python(&environment.path, &script).into()
}

/// Checks that Python loads a module from its bytecode file, without compiling the source.
fn assert_loads_from_bytecode(environment: &Environment, module: &str) {
    let script = format!(
        "import importlib.util as u; loader = u.find_spec('{module}').loader; \
         loader.source_to_code = None; print(loader.get_code('{module}').co_name)"
    );
    assert_eq!(python(&environment.path, &script), "<module>");
}

#[test]
#[ignore = "long: needs a package index"]
fn a_build_leaves_modules_that_it_does_not_import_for_later() {
    for variables in [&[][..], &[("MUSTER_UV", "off")]] {
        let Some(fixture) = TestStore::with(variables) else { return };
        let built = fixture.ensure("six").unwrap();
        let is_cached = "import importlib.util as u, os; \
            print(os.path.exists(u.cache_from_source(u.find_spec('six').origin)))";
        assert_eq!(python(&built.path, is_cached), "False", "{variables:?}");

        compile(&fixture, &built);
        assert_loads_from_bytecode(&built, "six");
    }
}

#[test]
#[ignore = "long: builds a Python environment"]
fn an_interrupted_compilation_continues_and_its_result_counts_in_the_size() {
    let fixture = offline_store();
    let built = fixture.ensure("").unwrap();
    let done = add_source(&built, "done.py", "x = 1");
    let damaged = add_source(&built, "damaged.py", "x = 2");
    let invalid = add_source(&built, "invalid.py", "print 'Python 2'");
    add_source(&built, "package/missing.py", "x = 3");
    python(&built.path, "import done, py_compile; py_compile.compile(done.__file__)");
    fs::write(&damaged, "").unwrap();
    let done_inode = fs::metadata(&done).unwrap().ino();

    let library = built.path.join("library");
    fs::write(&library, vec![7; 1 << 20]).unwrap();
    fs::hard_link(&library, fixture.root().join("cached")).unwrap();

    let interrupted = fixture.store.claim_compilation(&built).unwrap().unwrap();
    assert!(fixture.store.claim_compilation(&built).unwrap().is_none(), "one at a time");
    drop(interrupted);

    let found = fixture.ensure("").unwrap();
    compile(&fixture, &found);

    assert_eq!(fs::metadata(&done).unwrap().ino(), done_inode);
    assert!(!invalid.exists());
    for module in ["damaged", "package.missing"] {
        assert_loads_from_bytecode(&built, module);
    }
    let stored = fixture.store.list().unwrap().remove(0);
    assert!(!stored.needs_bytecode);
    assert!(stored.size > built.size, "{} after {}", stored.size, built.size);
    assert!(fixture.store.claim_compilation(&found).unwrap().is_none(), "it is complete");

    // A file that two environments share counts once.
    let twin = fixture.root().join("twin-0123456789ab");
    assert!(Command::new("cp").arg("-al").args([&built.path, &twin]).status().unwrap().success());
    let expected = 2 * stored.size - fs::metadata(library).unwrap().blocks() * 512;
    let freed = fixture.store.entries().unwrap().iter().map(|entry| entry.size).sum();
    assert_eq!([fixture.store.usage(), freed], [expected; 2]);
}

#[test]
#[ignore = "verify: builds a Python environment"]
fn a_compilation_neither_keeps_its_environment_nor_touches_its_successor() {
    let fixture = offline_store();
    let built = fixture.ensure("").unwrap();
    let compilation = fixture.store.claim_compilation(&built).unwrap().unwrap();
    let path = built.path.clone();
    drop(built);

    assert_eq!(fixture.store.prune(PruneRule::AllUnused, false).unwrap().removed.len(), 1);
    fs::create_dir_all(path.join("lib")).unwrap();
    fs::write(path.join("lib/new.py"), "x = 1").unwrap();
    compilation.run().unwrap();

    assert_eq!(crate::support::files_below(&path).0, 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_confined_compilation_runs_no_package_and_leaves_files_that_only_root_can_change() {
    if !rustix::process::geteuid().is_root() {
        return muster_tests::skip!(Machine, "only root can confine installers");
    }
    // An installer cannot reach a Python in root's home directory.
    let variables = [("PATH", "/usr/bin:/bin"), ("MUSTER_UV", "off")];
    let mut fixture = TestStore::on(Machine::from_variables(variables));
    fixture.store.confine_installers();
    let built = fixture.ensure("").unwrap();
    let bytecode = add_source(&built, "package/module.py", "x = 1");
    let hook = bytecode.ancestors().nth(3).unwrap().join("hook.pth");
    fs::write(&hook, "import os; os._exit(1)\n").unwrap();

    compile(&fixture, &built);

    fs::remove_file(hook).unwrap();
    assert_loads_from_bytecode(&built, "package.module");
    for (path, mode) in [(bytecode.as_path(), 0o644), (bytecode.parent().unwrap(), 0o755)] {
        let metadata = fs::metadata(path).unwrap();
        assert_eq!((metadata.uid(), metadata.mode() & 0o7777), (0, mode));
    }
}
