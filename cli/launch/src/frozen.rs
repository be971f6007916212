//! Freezes an environment of this machine, so that nodes that do not share it can build the same
//! one.
//!
//! Packages from an index or from conda are installed there by name and version. All others, and
//! extensions that were built for this torch, are sent as they are installed, so the nodes
//! need neither their sources nor a build.

use std::path::Path;
use std::process::Command;

use muster_environments::Requirement;
use muster_kinds::notebooks::{IMAGE_VARIABLE, PACKAGES_VARIABLE};
use muster_model::annotations::RUNTIME;
use serde::Deserialize;

use crate::environment::{ResolvedEnvironment, from_image};
use crate::error::Error;
use crate::local_packages::LocalPackages;

const LIST_PACKAGES_SCRIPT: &str = include_str!("../../../python/scripts/list_packages.py");

/// The output of [`LIST_PACKAGES_SCRIPT`].
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    /// The minor version, such as 3.12.
    python: String,
    requirements: Vec<String>,
    /// The names of the packages that are sent.
    local: Vec<String>,
    /// The packages that the nodes do not get, each with the reason.
    left_behind: Vec<String>,
    #[serde(flatten)]
    packages: LocalPackages,
}

/// Returns an environment that the nodes build with the same packages as `environment`. `directory`
/// is the folder that they get.
pub(crate) fn freeze(
    environment: &Path,
    directory: &Path,
    description: &str,
    notify: &dyn Fn(&str),
) -> Result<ResolvedEnvironment, Error> {
    if let Some(base) = notebook_base(environment, directory) {
        let listing = list(environment, directory, &["--own"])?;
        if listing.packages.is_small() {
            let description = "the notebook's".to_owned();
            return Ok(with_local_packages(base, description, listing, notify));
        }
    }

    let listing = list(environment, directory, &[])?;
    let version = &listing.python;
    let count = listing.requirements.len();
    let resolved = from_image(&format!("python:{version}"), &listing.requirements.join(", "));
    let description = format!(
        "{description}, whose {count} packages for Python {version} the nodes install again"
    );
    Ok(with_local_packages(resolved, description, listing, notify))
}

/// If `environment` is the home's layer of the notebook that this process runs in, returns the
/// environment below it. The notebook's node has that already.
fn notebook_base(environment: &Path, directory: &Path) -> Option<ResolvedEnvironment> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    if Path::new(&variable("MUSTER_LAYER")?) != environment {
        return None;
    }
    let image = variable(IMAGE_VARIABLE)?;
    let packages = variable(PACKAGES_VARIABLE)?;

    // The list may name files, which must be the same in the job's folder.
    let sent_folder = variable("MUSTER_FOLDER_COPY");
    let of_notebook = Requirement::parse_list(&packages, sent_folder.as_deref().map(Path::new));
    if of_notebook.ok()? != Requirement::parse_list(&packages, Some(directory)).ok()? {
        return None;
    }

    let mut resolved = from_image(&image, &packages);
    resolved.environment.annotations.push((RUNTIME, "process".to_owned()));
    Some(resolved)
}

/// Runs [`LIST_PACKAGES_SCRIPT`] with these options.
fn list(environment: &Path, directory: &Path, options: &[&str]) -> Result<Listing, Error> {
    let python = environment.join("bin/python");
    let failed = |reason: String| {
        let python = python.display();
        Error::Environment(format!(
            "{python} cannot list its packages: {reason}; name what the nodes need with \
                 --packages or --image"
        ))
    };

    // `-I` keeps the working directory off the path, because its modules are not installed
    // packages.
    let mut command = Command::new(&python);
    command.args(["-I", "-c", LIST_PACKAGES_SCRIPT]).arg(directory).args(options);
    let output = command.output().map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }

    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(text.lines().last().unwrap_or_default())
        .map_err(|error| failed(error.to_string()))
}

fn with_local_packages(
    resolved: ResolvedEnvironment,
    mut description: String,
    listing: Listing,
    notify: &dyn Fn(&str),
) -> ResolvedEnvironment {
    for package in &listing.left_behind {
        notify(&format!("warning: the nodes do not get {package}"));
    }
    if !listing.local.is_empty() {
        description.push_str(&format!("; sent with the folder: {}", listing.local.join(", ")));
    }
    ResolvedEnvironment { description, local_packages: listing.packages, ..resolved }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// Creates an empty virtual environment, and returns the parent of its `site-packages`.
    fn create_environment(prefix: &Path) -> std::path::PathBuf {
        let mut create = Command::new("python3");
        create.args(["-m", "venv", "--without-pip"]).arg(prefix);
        assert!(create.status().unwrap().success());
        fs::read_dir(prefix.join("lib")).unwrap().next().unwrap().unwrap().path()
    }

    #[test]
    fn conda_packages_are_pinned_and_only_the_gpu_libraries_of_torch_are_left_to_the_node() {
        let folder = tempfile::tempdir().unwrap();
        let prefix = folder.path().join("environment");
        let library = create_environment(&prefix);
        let install = |name: &str, more: &str| {
            let info = library.join(format!("site-packages/{name}-1.dist-info"));
            fs::create_dir(&info).unwrap();
            fs::write(info.join("METADATA"), format!("Name: {name}\nVersion: 1\n{more}")).unwrap();
            info
        };
        install("torch", "Requires-Dist: cuda-toolkit[cublas]==1\n");
        install("cuda_toolkit", "Requires-Dist: nvidia-cublas; extra == 'cublas'\n");
        for name in ["nvidia_cublas", "nvidia_ml_py", "setuptools", "pip"] {
            install(name, "");
        }
        // conda's packages name the folder in which they were built.
        let origin = r#"{"dir_info": {}, "url": "file:///build/work"}"#;
        fs::write(install("six", "").join("direct_url.json"), origin).unwrap();
        let record = r#"{"name": "six", "version": "1", "files": ["site-packages/six-1.dist-info/METADATA"]}"#;
        fs::create_dir(prefix.join("conda-meta")).unwrap();
        fs::write(prefix.join("conda-meta/six.json"), record).unwrap();

        let frozen = freeze(&prefix, folder.path(), "", &|_| {}).unwrap();
        let packages = &frozen.environment.annotations[0].1;
        assert_eq!(packages, "nvidia-ml-py==1, setuptools==1, six==1, torch==1");
    }

    #[test]
    fn builds_that_no_index_has_are_sent_and_keep_the_build_of_torch() {
        let folder = tempfile::tempdir().unwrap();
        let prefix = folder.path().join("environment");
        let library = create_environment(&prefix);
        let site = library.join("site-packages");
        let install = |name: &str, version: &str, platform: &str, needed: &str| {
            let info = site.join(format!("{name}-{version}.dist-info"));
            let file = format!("{name}.{}", if needed.is_empty() { "py" } else { "abi3.so" });
            fs::create_dir(&info).unwrap();
            fs::write(site.join(&file), format!("\0{needed}\0")).unwrap();
            fs::write(info.join("RECORD"), format!("{file},,\n")).unwrap();
            fs::write(info.join("WHEEL"), format!("Tag: cp39-abi3-{platform}\n")).unwrap();
            fs::write(info.join("METADATA"), format!("Name: {name}\nVersion: {version}\n"))
                .unwrap();
        };
        let frozen = || {
            let listing = list(&prefix, folder.path(), &[]).unwrap();
            [listing.requirements.join(" "), listing.local.join(" ")]
        };

        install("torch", "2+cu126", "linux_x86_64", "libc10.so");
        install("torchvision", "1+cu126", "linux_x86_64", "libc10.so");
        // The published wheel has this tag inside.
        install("vllm", "1", "linux_x86_64", "libc10.so");
        install("xformers", "1", "manylinux_2_28_x86_64", "libc10.so");
        install("mpi4py", "4", "linux_x86_64", "libmpi.so.40");
        install("llama", "1+own", "linux_x86_64", "libcudart.so.12");
        install("tools", "1+g1f2e", "any", "");
        assert_eq!(
            frozen(),
            ["mpi4py==4 torch==2 torchvision==1 vllm==1 xformers==1", "llama tools"]
        );

        install("flash_attn", "2", "linux_x86_64", "libtorch_cpu.so");
        install("kernels", "2", "linux_x86_64", &format!("{}/torch/include/a.h", site.display()));
        install("scatter", "2+pt2cu126", "manylinux_2_28_x86_64", "libc10.so");
        let required = "mpi4py==4 torch==2+cu126 torchvision==1 vllm==1 xformers==1";
        assert_eq!(frozen(), [required, "flash-attn kernels llama scatter tools"]);
    }
}
