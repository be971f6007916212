//! Freezes an environment of this machine into a list of packages, so that nodes that do not share
//! it can build the same one.

use std::path::Path;
use std::process::Command;

use muster_model::ErrorCode;

use super::environment::{ResolvedEnvironment, from_image};
use crate::exit::Failure;

/// A script that prints the Python version, and all packages with their versions. It skips packages
/// that every environment has, that torch pulls in as the node needs them, or that were installed
/// from a local folder.
const LIST_PACKAGES_SCRIPT: &str = r#"
import importlib.metadata as m, json, re, sys
print("%d.%d" % sys.version_info[:2])
skipped = re.compile(r"(pip|setuptools|wheel|uv|distribute|pkg[-_.]resources|triton|pytorch[-_.]triton.*|nvidia[-_.].*)$", re.I)
lines = set()
for package in m.distributions():
    name, version = package.metadata["Name"], package.version
    origin = json.loads(package.read_text("direct_url.json") or "{}")
    if not name or skipped.match(name) or origin.get("url", "").startswith("file:"):
        continue
    if "vcs_info" in origin:
        vcs = origin["vcs_info"]
        lines.add("%s @ %s+%s@%s" % (name, vcs["vcs"], origin["url"], vcs["commit_id"]))
    else:
        lines.add("%s==%s" % (name, version.split("+")[0]))
print(*sorted(lines, key=str.lower), sep="\n")
"#;

/// Returns an environment that the nodes build with the same packages as `environment`.
pub(super) fn freeze(
    environment: &Path,
    description: &str,
) -> Result<ResolvedEnvironment, Failure> {
    let python = environment.join("bin/python");
    let failed = |reason: String| {
        let python = python.display();
        Failure::refused(
            ErrorCode::ENVIRONMENT_FAILED,
            format!(
                "{python} cannot list its packages: {reason}; name what the nodes need with --packages or --image"
            ),
        )
    };
    // `-I` keeps the working directory off the path, because its modules are not installed
    // packages.
    let output = Command::new(&python).args(["-I", "-c", LIST_PACKAGES_SCRIPT]).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let mut lines = text.lines().filter(|line| !line.is_empty());
    let version = lines.next().unwrap_or("3");
    let packages: Vec<&str> = lines.collect();
    let resolved = from_image(&format!("python:{version}"), &packages.join(", "));
    let count = packages.len();
    let description =
        format!("{description}, whose {count} packages for Python {version} the nodes install");
    Ok(ResolvedEnvironment { description, ..resolved })
}
