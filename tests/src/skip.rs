//! Records skipped tests, which the test harness would otherwise report as passed.

use std::fmt::Arguments;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

/// Why a test cannot run. `cargo xtask verify` groups its list by the variant's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkipCause {
    /// A package from a registry is missing or could not be installed. This fails a CI run.
    Package,
    /// The machine lacks something that no package provides: root, a kernel feature, a GPU.
    Machine,
    /// The test only runs with `cargo xtask verify --all`.
    LongRun,
}

/// Records that the current test, or a part of it, is skipped:
/// `return skip!(Machine, "needs root")`.
#[macro_export]
macro_rules! skip {
    ($cause:ident, $($reason:tt)+) => {
        $crate::record_skip($crate::SkipCause::$cause, module_path!(), format_args!($($reason)+))
    };
}

/// Prints a skip, and appends it to the file that `MUSTER_TEST_SKIPS` names. Use [`skip!`].
pub fn record_skip(cause: SkipCause, module: &str, reason: Arguments<'_>) {
    let reason = reason.to_string().replace(['\t', '\n'], " ");
    eprintln!("skipped: {reason}");
    let Some(path) = std::env::var_os("MUSTER_TEST_SKIPS") else { return };
    // The harness names each thread after its test.
    let thread = std::thread::current();
    let line = format!("{cause:?}\t{}\t{reason}\n", thread.name().unwrap_or(module));
    // A single append keeps the lines of concurrent tests apart.
    let file = File::options().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the skip can be recorded");
}

/// Returns whether all programs are installed, and records a skip if one is not.
pub fn has_programs(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed =
        |program: &Path| std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    let missing = programs.iter().find(|program| !is_installed(Path::new(program)));
    if let Some(program) = missing {
        skip!(Package, "{program} is not installed");
    }
    missing.is_none()
}

/// Returns whether tests that take minutes should run, and records a skip if not.
pub fn is_long_run(description: &str) -> bool {
    let is_long = std::env::var_os("MUSTER_TEST_LONG").is_some();
    if !is_long {
        skip!(LongRun, "{description}");
    }
    is_long
}
