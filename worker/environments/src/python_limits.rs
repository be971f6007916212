//! The newest Pythons with which well-known packages work.
//!
//! An installer cannot always tell. It silently takes an old release of `kserve` that has no upper
//! limit, and installs a protobuf for Katib's client that cannot be imported.

use crate::requirement::Requirement;
use crate::version::{PythonConstraint, PythonMinor};

/// Packages, each with the first minor version of Python 3 that it does not support.
const LIMITS: [(&str, u32); 10] = [
    ("kserve", 14),
    ("kubeflow-katib", 14),
    ("onnxruntime", 15),
    ("onnxruntime-gpu", 15),
    ("orjson", 15),
    ("paddlepaddle", 14),
    ("ray", 15),
    ("tensorflow", 15),
    ("tensorflow-cpu", 15),
    ("torchft", 14),
];

/// Narrows a constraint to the Pythons that support all of `packages`. It stays as it is if it
/// names one version, or if no Python would be left.
pub(crate) fn narrow(
    constraint: Option<PythonConstraint>,
    packages: &[Requirement],
) -> Option<PythonConstraint> {
    let (from, below) = match constraint {
        Some(PythonConstraint::Exactly(_)) => return constraint,
        Some(PythonConstraint::Between { from, below }) => (from, below),
        None => (None, None),
    };
    match packages.iter().filter_map(limit_of).chain(below).min() {
        Some(below) if from.is_none_or(|from| from < below) => {
            Some(PythonConstraint::Between { from, below: Some(below) })
        }
        _ => constraint,
    }
}

fn limit_of(package: &Requirement) -> Option<PythonMinor> {
    // A marker may leave the package out for the very Python that it does not support.
    if package.has_marker() {
        return None;
    }
    let (_, minor) = LIMITS.into_iter().find(|(name, _)| *name == package.name())?;
    Some(PythonMinor { major: 3, minor })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strictest_package_limits_a_python_that_is_left_open() {
        for (constraint, packages, expected) in [
            ("", "numpy", ""),
            ("", "numpy, Ray[default]==2.61.0", "<3.15"),
            ("", "orjson, kubeflow_katib", "<3.14"),
            (">=3.10", "torch, torchft", ">=3.10,<3.14"),
            (">=3.9,<3.12", "ray", ">=3.9,<3.12"),
            (">=3.14", "kserve", ">=3.14"),
            ("3.15", "ray", "3.15"),
            ("", "ray; python_version < '3.15'", ""),
        ] {
            let list = Requirement::parse_list(packages, None).unwrap();
            let narrowed = narrow(PythonConstraint::parse(constraint), &list);
            assert_eq!(narrowed, PythonConstraint::parse(expected), "{constraint}: {packages}");
        }
    }
}
