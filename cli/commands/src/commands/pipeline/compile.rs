//! Compiles a pipeline from its Python source.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use muster_environments::{
    BuildContext, EnvironmentSpec, EnvironmentStore, Phase, Progress, Requirement,
};
use muster_model::ErrorCode;

use crate::args::Global;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::node_paths::environments_root;
use crate::output::Spinner;

const SCRIPT: &str = include_str!("../../../../../python/scripts/compile_pipeline.py");
/// The exit code of the script if its Python lacks the SDK.
const EXIT_NO_SDK: i32 = 99;
/// What is installed for a user whose Python lacks the SDK.
const SDK_PACKAGES: [&str; 2] = ["kfp", "kfp-kubernetes"];

/// Returns the compiled pipeline. It uses the caller's Python if that has the SDK, and otherwise a
/// cached environment. Blocks.
pub(super) fn compile(
    global: &Global,
    file: &Path,
    function: Option<&str>,
) -> Result<Vec<u8>, Failure> {
    let failed = |reason: String| {
        Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{}: {reason}", file.display()))
    };
    std::fs::metadata(file).map_err(|error| failed(error.to_string()))?;
    let folder = tempfile::tempdir()?;
    let output = folder.path().join("pipeline.yaml");
    let run = |python: &Path| {
        let mut command = Command::new(python);
        command.args(["-c", SCRIPT]).arg(file).arg(&output).args(function);
        // Standard output is for the outputs of the run.
        command.stdin(Stdio::null()).stdout(io::stderr()).status()
    };
    let status = match run(Path::new("python3")) {
        Ok(status) if status.code() != Some(EXIT_NO_SDK) => status,
        _ => {
            let environment = sdk_environment(global)?;
            run(&environment.bin.join("python"))?
        }
    };
    let compiled = if status.success() { std::fs::read(&output).ok() } else { None };
    compiled.ok_or_else(|| failed("it could not be compiled".into()))
}

fn sdk_environment(global: &Global) -> Result<muster_environments::Environment, Failure> {
    let failed = |error: muster_environments::Error| {
        let message = format!("the KFP SDK cannot be installed: {error}; run `pip install kfp`");
        Failure::refused(ErrorCode::ENVIRONMENT_FAILED, message)
    };
    let store = EnvironmentStore::open(&environments_root(&data_dir(global)?)).map_err(failed)?;
    let packages = SDK_PACKAGES.into_iter().flat_map(Requirement::parse).collect();
    let tested = SDK_PACKAGES.map(str::to_owned).into();
    let spec = EnvironmentSpec { packages, tested, ..EnvironmentSpec::default() };
    let mut spinner = None;
    let mut show_progress = |progress: Progress| {
        if spinner.is_none() && !matches!(progress.phase, Phase::Done) {
            spinner = Some(Spinner::start("python3 has no kfp, so Muster installs its own"));
        }
    };
    store.ensure(&spec, &BuildContext::default(), &mut show_progress).map_err(failed)
}
