//! Checks that the tests run the intended program and Python packages.
//!
//! `cargo xtask verify released-tests` adds this file to the tests of the last release, so it may
//! use only what the harness of that release has.

use std::fs;
use std::path::Path;

use muster_tests::{Instance, Job, Role, muster_binary};

/// Prints the length and the checksum of each file of the module, wherever it is loaded from.
const PRINT_MODULE: &str = "
import muster, pathlib, zlib
for file in sorted(pathlib.Path(muster.__file__).parent.glob('*.py')):
    print(file.name, file.stat().st_size, zlib.crc32(file.read_bytes()))
";

#[test]
fn the_daemon_and_the_module_of_its_jobs_come_from_the_sources_under_test() {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let sources = std::env::var_os("MUSTER_TEST_SOURCES").map_or(checkout.clone(), Into::into);
    let module = sources.join("python/muster").canonicalize().unwrap();
    assert_eq!(checkout.join("python/muster").canonicalize().unwrap(), module);

    let mut instance = Instance::up();
    let command_line = fs::read(format!("/proc/{}/cmdline", instance.daemon(Role::Up).pid()));
    assert!(command_line.unwrap().starts_with(muster_binary().as_os_str().as_encoded_bytes()));
    let printed = instance.muster(&["--version"]).ok().stdout;
    let version = printed.split_whitespace().nth(1).unwrap();
    let manifest = fs::read_to_string(sources.join("Cargo.toml")).unwrap();
    assert!(manifest.contains(&format!("\nversion = \"{version}\"")), "{printed}");

    let job = Job::new("module", 0, &["python3", "-c", PRINT_MODULE]).write(instance.data());
    let in_job = instance.muster(&["run", &job.to_string_lossy()]).ok().stdout;
    let mut python = std::process::Command::new("python3");
    python.args(["-Bc", PRINT_MODULE]).env("PYTHONPATH", sources.join("python"));
    let expected = muster_tests::Outcome::of(python.output().unwrap()).ok().stdout;
    assert!(expected.contains("__init__.py"), "{expected}");
    for line in expected.lines() {
        assert!(in_job.contains(line), "{line} is not in:\n{in_job}");
    }
}
