//! The machine-independent description of the environment for an image.

use std::collections::{BTreeMap, BTreeSet};

use crate::requirement::Requirement;
use crate::version::{PythonConstraint, PythonMinor};

/// The first Python whose `multiprocessing` does not fork by default.
const FIRST_WITHOUT_FORK: PythonMinor = PythonMinor { major: 3, minor: 14 };

/// A requested virtual environment. The build also depends on the machine: see `Recipe`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnvironmentSpec {
    /// The requested Python version. `None` uses the machine's `python3`, unless a package is known
    /// to need an older one.
    pub python: Option<PythonConstraint>,
    /// What is known of the Python in the image. An exact version is preferred if it is installed.
    pub image_python: Option<PythonConstraint>,
    /// Whether an exact `python` version is mandatory instead of preferred.
    pub needs_python: bool,
    /// The packages to install. pip itself is always there.
    pub packages: Vec<Requirement>,
    /// Replaces `packages` on a machine with a usable NVIDIA GPU, if set.
    pub gpu_packages: Option<Vec<Requirement>>,
    /// The names of the packages that Muster asks for, and not a user. They and their dependencies
    /// get the versions that this release was tested with.
    pub tested: BTreeSet<String>,
    /// The modules that must import before the environment counts as built. If empty, the
    /// well-known modules of the packages are imported.
    pub check: Vec<String>,
    /// Variables for the processes of the environment, besides its own.
    pub variables: BTreeMap<String, String>,
}

/// What a container runs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The agent's own environment, with nothing added.
    None,
    /// The machine's programs, with these variables added.
    Host { variables: BTreeMap<String, String> },
    /// A cached virtual environment.
    Environment(EnvironmentSpec),
}

/// An image resolved against the map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolution {
    /// What the container runs in.
    pub target: Target,
    /// A description of what selected the target, such as `rule "pytorch" (built in)`.
    pub origin: String,
    /// The message of a Warning event if the image could not be mapped.
    pub warning: Option<String>,
}

/// The machine's GPU support, which determines the packages to install.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Gpu {
    /// No usable GPU: packages come without GPU libraries where there is a choice.
    #[default]
    None,
    /// NVIDIA GPUs.
    Cuda {
        /// The newest major version of CUDA that the driver supports.
        major: u32,
        /// Whether one of them is older than Turing: PyTorch's builds for CUDA 12.8 and newer have
        /// no code for those.
        is_before_turing: bool,
    },
    /// AMD GPUs of an architecture that PyTorch has builds for.
    Rocm {
        /// Such as `gfx942`.
        architecture: String,
    },
}

impl Gpu {
    /// Returns the newest major version of CUDA that both the driver and the cards run.
    pub fn usable_cuda(&self) -> Option<u32> {
        match *self {
            Self::Cuda { major, is_before_turing: true } => Some(major.min(12)),
            Self::Cuda { major, is_before_turing: false } => Some(major),
            Self::None | Self::Rocm { .. } => None,
        }
    }
}

impl EnvironmentSpec {
    /// Returns the packages for a machine, including pip, sorted and without duplicates.
    pub fn packages_for(&self, gpu: &Gpu) -> Vec<Requirement> {
        let chosen = match (gpu, &self.gpu_packages) {
            (Gpu::Cuda { .. }, Some(packages)) => packages,
            _ => &self.packages,
        };
        let mut packages = chosen.clone();
        if !packages.iter().any(|p| p.name() == "pip") {
            // Scripts of Kubeflow Pipelines and of `train(packages_to_install=...)` call pip.
            packages.push(Requirement::parse("pip").expect("\"pip\" is a package name"));
        }
        packages.sort();
        packages.dedup();
        packages
    }

    /// Whether the image's `multiprocessing` forks by default, and that of this Python does not.
    pub(crate) fn loses_fork_with(&self, python: PythonMinor) -> bool {
        let image_forks = match self.image_python {
            Some(PythonConstraint::Exactly(own)) => own < FIRST_WITHOUT_FORK,
            Some(PythonConstraint::Between { below, .. }) => {
                below.is_some_and(|below| below <= FIRST_WITHOUT_FORK)
            }
            None => false,
        };
        image_forks && python >= FIRST_WITHOUT_FORK
    }

    /// Identifies the environment among those of a job, in the same way on every machine.
    pub(crate) fn pin_key(&self) -> String {
        let mut parts: Vec<_> =
            self.packages_for(&Gpu::None).iter().map(ToString::to_string).collect();
        parts.extend(self.python.map(|python| python.to_string()));
        crate::recipe::digest(&parts)
    }

    /// Adds packages, replacing existing ones of the same name so that a job can pin
    /// another version.
    pub fn add_packages(&mut self, added: &[Requirement]) {
        self.tested.retain(|name| added.iter().all(|new| new.name() != name));
        let lists = std::iter::once(&mut self.packages).chain(self.gpu_packages.as_mut());
        for list in lists {
            list.retain(|old| added.iter().all(|new| module_of(new) != module_of(old)));
            list.extend(added.iter().cloned());
        }
    }
}

/// Returns the same name for packages that install the same files, and so replace each other.
fn module_of(package: &Requirement) -> &str {
    match package.name() {
        "xgboost-cpu" | "xgboost-cu12" => "xgboost",
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_build_of_xgboost_replaces_that_of_the_rule() {
        let list = |text| Requirement::parse_list(text, None).unwrap();
        let mut spec =
            EnvironmentSpec { packages: list("xgboost-cpu, numpy"), ..Default::default() };
        spec.add_packages(&list("xgboost==2.0.3"));
        assert_eq!(spec.packages, list("numpy, xgboost==2.0.3"));
    }
}
