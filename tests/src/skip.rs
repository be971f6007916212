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
    /// The machine lacks something that no package provides, such as root or a GPU.
    Machine,
}

/// Records that the current test, or a part of it, is skipped:
/// `return skip!(Machine, "needs root")`.
///
/// Only `cargo xtask verify` can report that, and only for tests that are ignored by default.
/// Anywhere else the test fails with the reason, because it would otherwise count as passed.
#[macro_export]
macro_rules! skip {
    ($cause:ident, $($reason:tt)+) => {
        $crate::record_skip($crate::SkipCause::$cause, format_args!($($reason)+))
    };
}

/// Prints a skip, and appends it to the file that `MUSTER_TEST_SKIPS` names. Use [`skip!`].
#[track_caller]
pub fn record_skip(cause: SkipCause, reason: Arguments<'_>) {
    let reason = reason.to_string().replace(['\t', '\n'], " ");
    eprintln!("skipped: {reason}");

    let Some(path) = std::env::var_os("MUSTER_TEST_SKIPS") else {
        // Benchmarks are optimized, and report no result for what they leave out.
        if cfg!(debug_assertions) {
            panic!(
                "this test cannot run here: {reason}. `cargo xtask verify` reports that as a skip \
                 if the test has a tier"
            );
        }
        return;
    };

    let line = format!("{cause:?}\t{reason}\n");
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
