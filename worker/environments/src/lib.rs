//! L2: cached virtual environments that replace images in the process runtime.
//!
//! The process runtime does not run images. [`ImageMap`] maps a container's image to an
//! environment, and [`EnvironmentStore`] builds that environment once per machine. All functions
//! block, so async callers must use a thread. The user documentation is in
//! `docs/reference/training/environments.md`.

mod build;
mod bytecode;
mod cancel;
mod check;
mod cuda;
mod cuda_home;
mod environment;
mod error;
mod image;
mod installer;
mod interpreter;
mod inventory;
mod layer;
mod local_packages;
mod lock;
mod machine;
mod map;
mod marker;
mod open_mpi;
mod output;
mod pattern;
mod pip_config;
mod process;
mod progress;
mod python_download;
mod python_limits;
mod recipe;
mod requirement;
mod scripts;
mod spec;
mod store;
mod tested;
mod text;
mod tool;
mod torch_index;
mod usage;
mod users;
mod uv;
mod version;

pub use bytecode::Compilation;
pub use cancel::Cancel;
pub use environment::Environment;
pub use error::{Error, Output};
pub use image::ImageReference;
pub use interpreter::Interpreter;
pub use inventory::{PruneRule, Pruned, StoredEnvironment};
pub use layer::Layer;
pub use local_packages::LOCAL_PACKAGES_FOLDER;
pub use machine::{Machine, Variables};
pub use map::{
    AnnotationError, EnvironmentRequest, Error as MapError, ImageMap, Mistake, Mistakes, Position,
};
pub use pattern::{Captures, Error as PatternError, ImagePattern};
pub use process::ProcessId;
pub use progress::{Phase, Progress};
pub use recipe::{EnvironmentKey, Recipe, TorchBackend, first_torch_after_cuda};
pub use requirement::{Error as RequirementError, Requirement};
pub use spec::{EnvironmentSpec, Gpu, Resolution, Target};
pub use store::{BuildContext, EnvironmentStore, JobHistory};
pub use tested::{UV_VERSION, VersionList, WHEEL_ARGUMENTS};
pub use text::decode_text;
pub use users::{User, Users};
pub use version::{PythonConstraint, PythonMinor, Version};
