//! The recipe, which determines an environment's contents, and the key derived from it.
//!
//! Specs with the same recipe share one environment, whichever image or job they come from.
//! Resolved versions are not part of the recipe: a user's unpinned package keeps the version from
//! when the environment was built, like a pulled `latest` image.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::interpreter::Interpreter;
use crate::requirement::Requirement;
use crate::spec::Gpu;
use crate::version::Version;

/// Increment this when the same recipe is built differently, so that old environments are
/// not reused.
const FORMAT_VERSION: u32 = 1;

/// Packages that install PyTorch, which has separate builds for each kind of machine.
const TORCH_FAMILY: [&str; 11] = [
    "accelerate",
    "deepspeed",
    "lightning",
    "pytorch-lightning",
    "sentence-transformers",
    "torch",
    "torchaudio",
    "torchdata",
    "torchmetrics",
    "torchtune",
    "torchvision",
];

/// Packages that an environment is named after, in order of preference.
const WELL_KNOWN_PACKAGES: [&str; 14] = [
    "torch",
    "tensorflow",
    "jax",
    "paddlepaddle",
    "mxnet",
    "deepspeed",
    "lightning",
    "transformers",
    "xgboost",
    "xgboost-cpu",
    "lightgbm",
    "scikit-learn",
    "pandas",
    "numpy",
];

/// Everything that distinguishes one environment from another. Its JSON is hashed into the key, so
/// the names and order of the fields must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipe {
    format: u32,
    /// Sorted, in canonical spelling.
    requirements: Vec<String>,
    /// Implementation and minor version, such as `cpython-3.11`.
    python: String,
    platform: String,
    torch: TorchBackend,
    /// The names of the packages that are installed without their dependencies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    no_deps: Vec<String>,
    /// The first version of torch that the machine's GPUs cannot run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) torch_limit: Option<String>,
    /// The newest major version of CUDA that any package may be built for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cuda_limit: Option<u32>,
    /// `None` stands for the newest versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) preference: Option<Preference>,
}

/// Which versions a build prefers, with a digest of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Preference {
    /// Those that a release was tested with.
    Tested(String),
    /// Those that a job has on other nodes.
    Pinned(String),
}

/// Where PyTorch's packages come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TorchBackend {
    /// The ordinary package index. On Linux x86-64, its builds always include the CUDA libraries.
    Index,
    /// PyTorch's builds without GPU libraries.
    Cpu,
    /// PyTorch's builds for the CUDA versions that this driver can run.
    Cuda {
        /// The oldest driver that supports the same CUDA versions.
        driver: String,
    },
    /// PyTorch's builds for the specific CUDA version that the GPUs or a requirement need.
    Build(String),
    /// PyTorch's builds for the ROCm versions that support these AMD GPUs.
    Rocm {
        /// Such as `gfx942`.
        architecture: String,
    },
    /// The backend named by the machine's `UV_TORCH_BACKEND`.
    Named(String),
}

/// Returns the oldest Linux driver that supports a major version of CUDA (CUDA Toolkit Release
/// Notes, table 2; uv's `crates/uv-torch/src/backend.rs` uses the same values).
fn oldest_driver(cuda: u32) -> &'static str {
    match cuda {
        13.. => "580",
        12 => "525.60.13",
        11 => "450.80.02",
        _ => "440.33",
    }
}

impl TorchBackend {
    /// Selects the backend for a machine. Drivers that support the same builds give the same
    /// result, so a driver update causes no rebuild and machines with different drivers agree on
    /// the key.
    pub(crate) fn for_machine(gpu: &Gpu, requirements: &[Requirement]) -> Self {
        let is_older = |version: &str, than| Version::parse(version) < Version::parse(than);
        let torch = requirements.iter().find(|requirement| requirement.name() == "torch");
        match gpu {
            Gpu::None => Self::Cpu,
            Gpu::Rocm { architecture } => Self::Rocm { architecture: architecture.clone() },
            // All builds of torch before 2.6 support old GPUs.
            Gpu::Cuda { major, is_before_turing: true }
                if *major >= 12
                    && !torch
                        .and_then(|torch| torch.pinned())
                        .is_some_and(|v| is_older(v, "2.6")) =>
            {
                Self::Build("cu126".to_owned())
            }
            Gpu::Cuda { major, .. } => Self::Cuda { driver: oldest_driver(*major).to_owned() },
        }
    }

    /// Returns the build that a requirement such as `torch==2.14.0+cu126` names.
    pub(crate) fn required_by(requirements: &[Requirement]) -> Option<Self> {
        let torch = requirements.iter().find(|requirement| requirement.name() == "torch")?;
        let (_, label) = torch.pinned()?.split_once('+')?;
        let version = label.strip_prefix("cu").or_else(|| label.strip_prefix("rocm"))?;
        Version::parse(version).map(|_| Self::Build(label.to_owned()))
    }

    /// Returns the first version of torch that this source has no build of for `gpu`. The versions
    /// are from the compatibility matrix in PyTorch's `RELEASE.md`.
    pub(crate) fn torch_limit(&self, gpu: &Gpu) -> Option<&'static str> {
        let Gpu::Cuda { major: cuda @ 11.., is_before_turing } = *gpu else { return None };
        match self {
            // The builds for CUDA 12.8 have no code for most of these GPUs.
            Self::Index if is_before_turing && cuda >= 12 => Some("2.8"),
            Self::Index => first_torch_after_cuda(cuda),
            Self::Cuda { .. } if cuda == 11 => Some("2.8"),
            Self::Cuda { .. } if cuda == 12 => Some("2.15"),
            Self::Build(_) => Some("2.15"),
            Self::Cuda { .. } | Self::Cpu | Self::Rocm { .. } | Self::Named(_) => None,
        }
    }
}

/// Returns the first version of torch whose build in the ordinary package index needs a newer major
/// version of CUDA than `cuda`, if there is one yet.
pub fn first_torch_after_cuda(cuda: u32) -> Option<&'static str> {
    match cuda {
        11 => Some("2.1"),
        12 => Some("2.11"),
        _ => None,
    }
}

impl Recipe {
    pub(crate) fn new(
        requirements: &[Requirement],
        interpreter: &Interpreter,
        torch: TorchBackend,
    ) -> Self {
        Self {
            format: FORMAT_VERSION,
            requirements: requirements.iter().map(ToString::to_string).collect(),
            python: format!("{}-{}", interpreter.implementation, interpreter.minor()),
            platform: interpreter.platform.clone(),
            torch,
            no_deps: (requirements.iter())
                .filter(|requirement| requirement.skips_dependencies())
                .map(|requirement| requirement.name().to_owned())
                .collect(),
            torch_limit: None,
            cuda_limit: None,
            preference: None,
        }
    }

    pub(crate) fn preferring(&self, preference: Option<Preference>) -> Self {
        Self { preference, ..self.clone() }
    }

    /// Returns the requested packages, including pip, in canonical spelling.
    pub fn requirements(&self) -> &[String] {
        &self.requirements
    }

    /// Returns the key, which is equal for equal recipes.
    pub fn key(&self) -> EnvironmentKey {
        // Field order is fixed by the struct, so the JSON is canonical.
        EnvironmentKey(digest(self))
    }

    /// Returns the environment's name: its main package, its Python version and the short key.
    pub fn name(&self) -> String {
        let python = self.python.rsplit('-').next().unwrap_or_default();
        let python = python.replace('.', "");
        format!("{}-py{python}-{}", self.main_package_label(), self.key().short())
    }

    fn main_package_label(&self) -> String {
        let parsed: Vec<Requirement> = self
            .requirements
            .iter()
            .filter_map(|text| Requirement::parse_template(text).ok())
            .collect();
        let main_package = WELL_KNOWN_PACKAGES
            .iter()
            .find_map(|name| parsed.iter().find(|r| r.name() == *name))
            .or_else(|| parsed.iter().find(|r| r.name() != "pip"));
        let Some(requirement) = main_package else {
            return "plain".to_owned();
        };
        let mut name: String = requirement.name().chars().take(40).collect();
        if let Some(version) = requirement.pinned() {
            let version = version.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '.');
            name.push('-');
            name.extend(version.take(20));
        }
        name
    }
}

/// Returns the SHA-256 of a value's JSON, in hexadecimal.
pub(crate) fn digest(value: &impl Serialize) -> String {
    let json = serde_json::to_vec(value).expect("all keys are strings");
    let mut text = String::with_capacity(64);
    for byte in Sha256::digest(&json) {
        for digit in [byte >> 4, byte & 15] {
            text.push(char::from_digit(u32::from(digit), 16).expect("below 16"));
        }
    }
    text
}

/// Whether these packages install PyTorch, so that the choice of its build matters.
pub(crate) fn needs_torch(requirements: &[Requirement]) -> bool {
    requirements.iter().any(|requirement| TORCH_FAMILY.contains(&requirement.name()))
}

/// The key of an environment: 64 hexadecimal digits, of which the first 12 name it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct EnvironmentKey(String);

impl EnvironmentKey {
    /// Creates a key from its short form, as found in a directory name.
    pub(crate) fn from_short(text: &str) -> Option<Self> {
        let digits = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        (text.len() == 12 && text.bytes().all(digits)).then(|| Self(text.to_owned()))
    }

    /// The first 12 digits.
    pub fn short(&self) -> &str {
        self.0.get(..12).unwrap_or(&self.0)
    }

    /// All digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::EnvironmentSpec;

    fn interpreter(version: &str) -> Interpreter {
        Interpreter {
            program: "/usr/bin/python3".into(),
            implementation: "cpython".into(),
            version: version.into(),
            platform: "linux-x86_64".into(),
            has_venv: true,
            has_headers: true,
        }
    }

    fn recipe(packages: &[&str], version: &str, torch: TorchBackend) -> Recipe {
        let spec = EnvironmentSpec {
            packages: packages.iter().map(|p| Requirement::parse(p).expect("a package")).collect(),
            ..EnvironmentSpec::default()
        };
        Recipe::new(&spec.packages_for(&Gpu::None), &interpreter(version), torch)
    }

    #[test]
    fn the_driver_decides_which_builds_of_torch_suit_a_machine() {
        assert_eq!(TorchBackend::for_machine(&Gpu::None, &[]), TorchBackend::Cpu);
        for (major, first) in [(14, "580"), (13, "580"), (12, "525.60.13"), (11, "450.80.02")] {
            let gpu = Gpu::Cuda { major, is_before_turing: false };
            let for_machine = TorchBackend::for_machine(&gpu, &[]);
            assert_eq!(for_machine, TorchBackend::Cuda { driver: first.to_owned() });
        }
    }

    #[test]
    fn old_gpus_get_builds_with_code_for_them() {
        let for_machine = |major, torch| {
            let torch = Requirement::parse(torch).expect("a package");
            TorchBackend::for_machine(&Gpu::Cuda { major, is_before_turing: true }, &[torch])
        };
        let newest = |driver: &str| TorchBackend::Cuda { driver: driver.to_owned() };
        assert_eq!(for_machine(13, "torch"), TorchBackend::Build("cu126".to_owned()));
        assert_eq!(for_machine(13, "torch==2.9.1"), TorchBackend::Build("cu126".to_owned()));
        assert_eq!(for_machine(13, "torch==2.4.1"), newest("580"));
        assert_eq!(for_machine(11, "torch"), newest("450.80.02"));
    }

    #[test]
    fn a_requirement_may_name_the_build_of_torch() {
        for (text, build) in [
            ("torch==2.14.0+cu126", Some("cu126")),
            ("torch==2.14.0+rocm7.1", Some("rocm7.1")),
            ("torch==2.14.0+custom", None),
            ("torch==2.14.0", None),
        ] {
            let found = TorchBackend::required_by(&[Requirement::parse(text).expect(text)]);
            assert_eq!(found, build.map(|name| TorchBackend::Build(name.to_owned())));
        }
    }

    #[test]
    fn torch_is_limited_to_the_versions_that_the_driver_runs() {
        for (major, is_before_turing, from_index, from_pytorch) in [
            (13, false, None, None),
            (12, false, Some("2.11"), Some("2.15")),
            (11, false, Some("2.1"), Some("2.8")),
            (13, true, Some("2.8"), Some("2.15")),
        ] {
            let gpu = Gpu::Cuda { major, is_before_turing };
            assert_eq!(TorchBackend::Index.torch_limit(&gpu), from_index, "{gpu:?}");
            assert_eq!(TorchBackend::for_machine(&gpu, &[]).torch_limit(&gpu), from_pytorch);
        }
    }

    #[test]
    fn equal_content_has_one_key_and_any_difference_another() {
        let base = recipe(&["torch==2.4.1", "NumPy"], "3.11.7", TorchBackend::Index);
        let same = recipe(&["numpy", "torch == 2.4.1", "numpy"], "3.11.2", TorchBackend::Index);
        assert_eq!(base.key(), same.key());
        assert_eq!(base.key().as_str().len(), 64);
        for other in [
            recipe(&["torch==2.4.1"], "3.11.7", TorchBackend::Index),
            recipe(&["torch==2.4.0", "numpy"], "3.11.7", TorchBackend::Index),
            recipe(&["torch==2.4.1", "numpy"], "3.12.1", TorchBackend::Index),
            recipe(&["torch==2.4.1", "numpy"], "3.11.7", TorchBackend::Cpu),
        ] {
            assert_ne!(base.key(), other.key(), "{other:?}");
        }
    }

    #[test]
    fn the_key_of_a_recipe_never_changes() {
        // A changed key would build every environment of every machine again after an upgrade.
        let key = recipe(&["six"], "3.11.7", TorchBackend::Index).key();
        assert_eq!(key.short(), "514ec13674f5");
    }

    #[test]
    fn names_tell_what_is_inside() {
        for (packages, start) in [
            (&["numpy", "torch==2.4.1"][..], "torch-2.4.1-py311-"),
            (&["torch==2.4.*"], "torch-2.4-py311-"),
            (&["zope.interface", "six"], "six-py311-"),
            (&[], "plain-py311-"),
        ] {
            let name = recipe(packages, "3.11.7", TorchBackend::Index).name();
            assert!(name.starts_with(start), "{name}");
        }
    }
}
