//! The newest Pythons with which well-known packages work.
//!
//! An installer cannot always tell. It silently takes an old release of `kserve` that has no upper
//! limit, and installs a protobuf for Katib's client that cannot be imported.

use crate::requirement::Requirement;
use crate::version::{PythonConstraint, PythonMinor, Version};

/// Packages, each with the first minor version of Python 3 that it does not support. A row with a
/// release applies only if the package is pinned to an earlier one.
const LIMITS: [(&str, Option<&str>, u32); 12] = [
    ("kserve", None, 14),
    ("kubeflow-katib", None, 14),
    ("onnxruntime", None, 15),
    ("onnxruntime-gpu", None, 15),
    ("orjson", None, 15),
    ("paddlepaddle", None, 14),
    ("paddlepaddle-gpu", None, 14),
    ("ray", None, 15),
    ("ray", Some("2.55"), 14),
    ("tensorflow", None, 15),
    ("tensorflow-cpu", None, 15),
    ("torchft", None, 14),
];

/// Narrows a constraint to the Pythons that support all of `packages`. It stays as it is if it
/// names one version. A limit is ignored if it would exclude every Python that the constraint
/// allows, or the one that a job has run with.
pub(crate) fn narrow(
    constraint: Option<PythonConstraint>,
    packages: &[Requirement],
    has_run_with: Option<PythonMinor>,
) -> Option<PythonConstraint> {
    let (from, below) = match constraint {
        Some(PythonConstraint::Exactly(_)) => return constraint,
        Some(PythonConstraint::Between { from, below }) => (from, below),
        None => (None, None),
    };
    let needed = from.max(has_run_with);
    // A marker may leave the package out for the very Python that it does not support.
    let limits = packages.iter().filter(|package| !package.has_marker()).flat_map(limits_of);
    let limits = limits.filter(|limit| needed.is_none_or(|needed| needed < *limit));
    match limits.chain(below).min() {
        Some(below) => Some(PythonConstraint::Between { from, below: Some(below) }),
        None => constraint,
    }
}

fn limits_of(package: &Requirement) -> impl Iterator<Item = PythonMinor> {
    let is_pinned_before = move |release: &str| {
        let pinned = package.pinned().and_then(Version::parse);
        pinned.zip(Version::parse(release)).is_some_and(|(pinned, release)| pinned < release)
    };
    LIMITS.into_iter().filter_map(move |(name, release, minor)| {
        let applies = name == package.name() && release.is_none_or(is_pinned_before);
        applies.then_some(PythonMinor { major: 3, minor })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strictest_package_limits_a_python_that_is_left_open() {
        for (constraint, packages, expected) in [
            ("", "numpy", ""),
            ("", "numpy, Ray[default]==2.61.0", "<3.15"),
            ("", "ray[default]==2.52.0", "<3.14"),
            ("", "orjson==2.0, numpy==2.0", "<3.15"),
            ("", "orjson, kubeflow_katib", "<3.14"),
            (">=3.10", "torch, torchft", ">=3.10,<3.14"),
            (">=3.9,<3.12", "ray", ">=3.9,<3.12"),
            (">=3.14", "kserve", ">=3.14"),
            (">=3.14", "ray==2.52.0", ">=3.14,<3.15"),
            ("3.15", "ray", "3.15"),
            ("", "ray; python_version < '3.15'", ""),
        ] {
            let list = Requirement::parse_list(packages, None).unwrap();
            let narrowed = narrow(PythonConstraint::parse(constraint), &list, None);
            assert_eq!(narrowed, PythonConstraint::parse(expected), "{constraint}: {packages}");
        }
    }

    #[test]
    fn the_python_that_a_job_has_run_with_is_not_excluded() {
        let list = Requirement::parse_list("kserve, ray", None).unwrap();
        let after = |python| narrow(None, &list, PythonMinor::parse(python));
        assert_eq!(after("3.15"), None);
        assert_eq!(after("3.14"), PythonConstraint::parse("<3.15"));
        assert_eq!(after("3.13"), PythonConstraint::parse("<3.14"));
    }
}
