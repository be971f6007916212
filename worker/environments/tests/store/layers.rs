//! Writable layers, which hold the packages that a job installs for itself.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_environments::{Layer, Machine};

use crate::support::{TestStore, python};

/// Runs a program with the layer's `PATH` and variables.
fn run(layer: &Layer, program: &str, arguments: &[&str]) -> String {
    run_with(layer, layer.variables.clone(), program, arguments)
}

fn run_with(
    layer: &Layer,
    variables: BTreeMap<String, String>,
    program: &str,
    arguments: &[&str],
) -> String {
    let own = layer.bin.iter().map(PathBuf::as_path);
    let path = own.chain([Path::new("/usr/bin"), Path::new("/bin")]);
    let path = std::env::join_paths(path).expect("no colons in it");
    let output = Command::new("/usr/bin/env")
        .arg(program)
        .args(arguments)
        .env_clear()
        .env("PATH", path)
        // uv leaves the bytecode to a later compilation, which only an agent starts. Until then,
        // Python itself would add that of pip's modules to the environment.
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .envs(variables)
        .envs(index())
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    text
}

/// What pip needs to know to reach the index.
fn index() -> Vec<(OsString, OsString)> {
    let wanted = |name: &str| {
        let name = name.to_ascii_uppercase();
        name.starts_with("PIP_")
            || name.ends_with("_PROXY")
            || name.starts_with("SSL_")
            || name == "HOME"
    };
    std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(wanted)).collect()
}

#[test]
#[ignore = "verify: needs a package index"]
fn what_is_installed_in_a_layer_stays_out_of_the_environment() {
    let Some(fixture) = TestStore::new() else { return };
    let base = fixture.ensure("six==1.16.0, pygments").expect("an environment");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let layer = base.layer(&folder.path().join("layer")).expect("a layer");
    let seen = |script: &str| python(&layer.path, script);
    assert_eq!(layer.variables["VIRTUAL_ENV"], layer.path.display().to_string());
    assert_eq!(seen("import sys; print(sys.prefix)"), layer.path.display().to_string());
    assert_eq!(seen("import six; print(six.__version__)"), "1.16.0");

    // pip treats the base environment's packages as installed and puts the rest in the layer.
    let text = run(&layer, "pip", &["install", "six", "iniconfig"]);
    assert!(text.contains("Requirement already satisfied: six"), "{text}");
    let origin = seen("import iniconfig; print(iniconfig.__file__)");
    assert!(origin.starts_with(&layer.path.display().to_string()), "{origin}");

    // Another version shadows the one in the base environment, which is unchanged.
    run(&layer, "python", &["-m", "pip", "install", "six==1.17.0"]);
    assert_eq!(seen("import six; print(six.__version__)"), "1.17.0");
    assert_eq!(python(&base.path, "import six; print(six.__version__)"), "1.16.0");
    let below = python(&base.path, "import importlib.util as u; print(u.find_spec('iniconfig'))");
    assert_eq!(below, "None");

    // A second layer knows nothing of the first.
    let other = base.layer(&folder.path().join("other")).expect("a layer");
    assert_eq!(python(&other.path, "import six; print(six.__version__)"), "1.16.0");
}

#[test]
#[ignore = "long: builds a Python environment"]
fn a_layer_may_lie_anywhere_and_its_pip_still_installs_into_it() {
    // This test uses only Python, pip and a local wheel, so it needs no index.
    let fixture = TestStore::on(Machine::from_variables(crate::support::this_machine()));
    let base = fixture.ensure("").expect("an environment");
    let before = base.path.join("lib");
    let count = || crate::support::files_below(&before);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let wheel = crate::wheel::write(folder.path());
    let files = count();
    for place in ["short".to_owned(), "x".repeat(200), "with a space and a 'quote'".to_owned()] {
        let layer = base.layer(&folder.path().join(&place)).expect("a layer");
        run(&layer, "pip", &["install", "--no-index", wheel.to_str().expect("text")]);
        let origin = python(&layer.path, "import tinypkg; print(tinypkg.__file__)");
        assert!(origin.starts_with(&layer.path.display().to_string()), "{place}: {origin}");
        // Its own command runs with the layer's Python too.
        assert_eq!(run(&layer, "tiny", &[]).trim(), layer.path.display().to_string());
    }
    let below = python(&base.path, "import importlib.util as u; print(u.find_spec('tinypkg'))");
    assert_eq!(below, "None");
    assert_eq!(count(), files, "nothing was added to the environment");
}

#[test]
#[ignore = "long: builds a Python environment"]
fn scripts_of_the_environment_run_with_the_layers_python() {
    let fixture = TestStore::on(Machine::from_variables(crate::support::this_machine()));
    let base = fixture.ensure("").expect("an environment");
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::write(base.path.join("lib/libnear.so"), "").expect("room");

    let layers: Vec<Layer> = std::thread::scope(|scope| {
        let make = |name: &'static str| {
            let base = &base;
            let folder = &folder;
            scope.spawn(move || base.layer(&folder.path().join(name)).expect("a layer"))
        };
        let threads: Vec<_> = ["a", "b", "c", "d"].into_iter().map(make).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });

    for layer in &layers {
        assert!(layer.path.join("lib/libnear.so").exists(), "libraries lie beside their Python");
        let packages = format!("{}/", layer.path.display());
        let debug = ["debug", "--no-color"];
        let output = run(layer, "pip", &debug);
        assert!(output.contains(&format!("sys.executable: {packages}bin/python")), "{output}");
        // A program may start another with little more than PATH.
        let bare = BTreeMap::new();
        let output = run_with(layer, bare, "pip", &debug);
        assert!(output.contains(&format!("sys.executable: {packages}bin/python")), "{output}");
        // Activating the layer again changes nothing.
        let activated = ". \"$VIRTUAL_ENV/bin/activate\" && command -v pip";
        let pip = run(layer, "sh", &["-c", activated]);
        assert_eq!(pip.trim(), layer.bin[1].join("pip").display().to_string());
    }

    // uv leaves hidden files of its own.
    let left = fs::read_dir(&base.path).expect("a folder").flatten();
    let left = left.filter(|entry| entry.path().is_dir());
    let hidden = left.filter(|entry| entry.file_name().to_string_lossy().starts_with('.')).count();
    assert_eq!(hidden, 0, "those who came second have cleaned up");
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_layer_is_made_in_milliseconds_and_takes_next_to_nothing() {
    let Some(fixture) = TestStore::new() else { return };
    let base = fixture.ensure("six").expect("an environment");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let layer = base.layer(&folder.path().join("layer")).expect("a layer");
    let (files, bytes) = crate::support::files_below(&layer.path);
    assert!(files < 20 && bytes < 50_000, "{files} files, {bytes} bytes");
}

#[test]
#[ignore = "verify: needs a package index, and Python 3.11 and 3.14"]
fn a_layer_has_the_python_of_its_image_or_else_its_start_method() {
    const SCRIPT: &str = "import sys; assert 'multiprocessing' not in sys.modules
import multiprocessing as m
first = m.get_all_start_methods()[0]
m.set_start_method('spawn')
print(sys.version_info.minor, first, m.get_start_method())";
    let Some(fixture) = TestStore::new() else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (index, (allowed, in_image, expected)) in [
        (">=3.10", "3.11", "11 fork spawn"),
        (">=3.14,<3.15", "3.11", "14 fork spawn"),
        (">=3.14,<3.15", "3.14", "14 forkserver spawn"),
    ]
    .into_iter()
    .enumerate()
    {
        let spec = muster_environments::EnvironmentSpec {
            python: muster_environments::PythonConstraint::parse(allowed),
            image_python: muster_environments::PythonConstraint::parse(in_image),
            ..Default::default()
        };
        let base = fixture.store.ensure(&spec, &Default::default(), &mut |_| {});
        let layer = base.expect("an environment").layer(&folder.path().join(index.to_string()));
        assert_eq!(python(&layer.expect("a layer").path, SCRIPT), expected);
    }
}
