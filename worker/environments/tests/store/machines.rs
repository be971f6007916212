//! The error messages on machines that lack Python, venv or a working uv.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use muster_environments::{BuildContext, EnvironmentSpec, Error, Machine, Phase, PythonConstraint};

use crate::support::TestStore;

/// Writes a script from a child process. If this process opened the file, the children of
/// concurrent tests could inherit the descriptor, and a file that is open for writing cannot
/// be executed.
fn program(folder: &Path, name: &str, script: &str) {
    let path = folder.join(name);
    let mut command = std::process::Command::new("sh");
    command
        .args(["-c", "printf '%s' \"$2\" > \"$1\"", "sh"])
        .args([path.as_os_str(), script.as_ref()]);
    assert!(command.status().expect("a shell").success());
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("a mode");
}

/// A Python that runs, but lacks the modules that make environments, as Debian's without
/// python3-venv.
const WITHOUT_VENV: &str = "#!/bin/sh\necho 'MUSTER {\"program\": \"/usr/bin/python3\", \
    \"implementation\": \"cpython\", \"version\": \"3.11.2\", \"platform\": \"linux-x86_64\", \
    \"has_venv\": false}'\n";

#[test]
fn a_machine_without_python_says_what_to_install() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let variables = [("PATH", ""), ("HOME", home.path().to_str().expect("text"))];
    let fixture = TestStore::on(Machine::from_variables(variables));
    let error = fixture.ensure("six").expect_err("no Python");
    assert!(matches!(error, Error::NoPython { .. }), "{error}");
    assert_eq!(
        error.to_string(),
        "no Python 3.9 or newer was found (PATH is empty); install one (Debian, Ubuntu: apt \
         install python3 python3-venv; Fedora: dnf install python3) or put it in the PATH of the \
         agent"
    );
    assert!(error.is_permanent());
}

#[test]
fn a_python_without_venv_says_what_to_install() {
    let home = tempfile::tempdir().expect("a temporary folder");
    program(home.path(), "python3", WITHOUT_VENV);
    let folder = home.path().to_str().expect("text");
    for variables in [
        vec![("PATH", folder), ("HOME", folder)],
        vec![("PATH", folder), ("HOME", folder), ("MUSTER_UV", "off")],
    ] {
        let fixture = TestStore::on(Machine::from_variables(variables));
        let error = fixture.ensure("six").expect_err("no venv");
        assert!(matches!(error, Error::NoVenv { .. }), "{error}");
        assert!(error.to_string().contains("apt install python3-venv"), "{error}");
    }
}

#[test]
fn a_package_that_the_default_python_cannot_run_gets_an_older_one() {
    let home = tempfile::tempdir().expect("a temporary folder");
    for (name, version) in [("python3", "3.15.1"), ("python3.14", "3.14.8")] {
        let script = WITHOUT_VENV.replace("3.11.2", version);
        program(home.path(), name, &script.replace("/usr/bin/python3", &format!("/{version}")));
    }
    let folder = home.path().to_str().expect("text");
    let fixture = TestStore::on(Machine::from_variables([("PATH", folder), ("HOME", folder)]));

    // The error names the interpreter that was chosen.
    for (packages, version) in [("six", "/3.15.1"), ("ray", "/3.14.8")] {
        let error = fixture.ensure(packages).expect_err("neither Python has venv");
        assert!(error.to_string().contains(version), "{packages}: {error}");
    }
}

#[test]
fn a_python_that_must_be_another_one_is_not_replaced() {
    let home = tempfile::tempdir().expect("a temporary folder");
    program(home.path(), "python3", WITHOUT_VENV);
    let folder = home.path().to_str().expect("text");
    let fixture = TestStore::on(Machine::from_variables([("PATH", folder), ("HOME", folder)]));
    let spec = EnvironmentSpec {
        python: PythonConstraint::parse("3.99"),
        needs_python: true,
        ..EnvironmentSpec::default()
    };
    let error = fixture.store.ensure(&spec, &BuildContext::default(), &mut |_| {});
    let error = error.expect_err("there is no Python 3.99");
    assert!(error.is_permanent(), "{error}");
    assert!(error.to_string().starts_with("Python 3.99 is not on this machine"), "{error}");
}

#[test]
fn a_muster_uv_that_is_no_uv_is_refused() {
    let home = tempfile::tempdir().expect("a temporary folder");
    program(home.path(), "old", "#!/bin/sh\necho uv 0.1.2\n");
    program(home.path(), "other", "#!/bin/sh\necho something else\n");
    program(home.path(), "broken", "#!/bin/sh\nexit 3\n");
    for (name, problem) in [
        ("old", "its version is 0.1.2"),
        ("other", "does not answer"),
        ("broken", "exit status 3"),
        ("missing", "it is not a program"),
    ] {
        let program = home.path().join(name);
        let mut variables = crate::support::this_machine();
        variables.insert("MUSTER_UV".into(), program.clone().into());
        let fixture = TestStore::on(Machine::from_variables(variables));
        let error = fixture.ensure("six").expect_err("no uv");
        assert!(matches!(error, Error::BadUv { .. }), "{error}");
        let text = error.to_string();
        assert!(text.contains(problem), "{text}");
        assert!(text.contains(&program.display().to_string()), "{text}");
    }
}

#[test]
fn a_root_that_cannot_be_made_is_named() {
    let error = muster_environments::EnvironmentStore::open(Path::new("/proc/nonexistent/x"))
        .expect_err("no folder can be made there");
    assert!(error.to_string().contains("/proc/nonexistent/x"), "{error}");
}

/// Writes a list of builds for uv with one archive, whose Python is this machine's, and prints its
/// version.
const MIRROR: &str = r#"
import json, pathlib, platform, shutil, sys
major, minor, patch = sys.version_info[:3]
name = f'python{major}.{minor}'
for folder in 'bin', f'lib/{name}':
    pathlib.Path('python', folder).mkdir(parents=True)
program = pathlib.Path('python/bin', name)
program.write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
program.chmod(0o755)
pathlib.Path(f'python/lib/{name}/_sysconfigdata__linux.py').write_text('# system configuration generated and used by the sysconfig module\nbuild_time_vars = {}\n')
archive = pathlib.Path(shutil.make_archive('python', 'gztar', '.', 'python')).resolve()
build = dict(name='cpython', arch={'family': platform.machine()}, os='linux', libc='gnu', major=major, minor=minor, patch=patch, url=archive.as_uri())
pathlib.Path('builds.json').write_text(json.dumps({'only': build}))
print(f'{major}.{minor}')
"#;

#[test]
#[ignore = "verify: needs a package index"]
fn a_missing_python_is_fetched_once_and_a_failure_is_remembered() {
    let mirror = tempfile::tempdir().expect("a temporary folder");
    let made =
        std::process::Command::new("python3").args(["-c", MIRROR]).current_dir(&mirror).output();
    let version = String::from_utf8(made.expect("a Python").stdout).expect("text");
    let home = mirror.path().to_str().expect("text");
    let empty = format!("{home}/empty");

    let builds = format!("{home}/builds.json");
    let fixture = |downloads| {
        let nowhere = ["HOME", "PYENV_ROOT", "UV_PYTHON_INSTALL_DIR"].map(|name| (name, &*empty));
        let uv = [
            ("PATH", ""),
            ("UV_PYTHON_DOWNLOADS", downloads),
            ("UV_PYTHON_DOWNLOADS_JSON_URL", &*builds),
        ];
        TestStore::with(&[nowhere, uv].concat())
    };

    let Some(forbidden) = fixture("never") else { return };
    assert!(matches!(forbidden.ensure(""), Err(Error::NoPython { .. })));
    let fixture = fixture("automatic").expect("there is a uv");
    for (wanted, exists) in [(version.trim(), true), ("3.99", false)] {
        let spec = EnvironmentSpec {
            python: PythonConstraint::parse(wanted),
            ..EnvironmentSpec::default()
        };
        let mut fetches = [false; 2];
        for fetches in &mut fetches {
            let built = fixture.store.ensure(&spec, &BuildContext::default(), &mut |progress| {
                *fetches |= progress.phase == Phase::FetchingPython(wanted.into());
            });
            assert_eq!(built.expect("an environment").notices.is_empty(), exists);
        }
        assert_eq!(fetches, [true, false], "{wanted}");
    }
}
