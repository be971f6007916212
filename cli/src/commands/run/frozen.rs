//! An environment of this machine, for nodes that do not have it: they build one with the same packages.

use std::path::Path;
use std::process::Command;

use muster_model::ErrorCode;

use super::environment::{Found, built};
use crate::exit::Failure;

/// Prints the version of Python, and all packages with theirs. Not those that come with every environment, that torch brings
/// along as the node needs them, or that lie in a folder of this machine.
const LIST: &str = r#"
import importlib.metadata as m, json, re, sys
print("%d.%d" % sys.version_info[:2])
skipped = re.compile(r"(pip|setuptools|wheel|uv|distribute|pkg[-_.]resources|triton|pytorch[-_.]triton.*|nvidia[-_.].*)$", re.I)
lines = set()
for one in m.distributions():
    name, version = one.metadata["Name"], one.version
    origin = json.loads(one.read_text("direct_url.json") or "{}")
    if not name or skipped.match(name) or origin.get("url", "").startswith("file:"):
        continue
    if "vcs_info" in origin:
        vcs = origin["vcs_info"]
        lines.add("%s @ %s+%s@%s" % (name, vcs["vcs"], origin["url"], vcs["commit_id"]))
    else:
        lines.add("%s==%s" % (name, version.split("+")[0]))
print(*sorted(lines, key=str.lower), sep="\n")
"#;

/// What the nodes build in place of an environment.
pub(super) fn copy_of(environment: &Path, said: &str) -> Result<Found, Failure> {
    let python = environment.join("bin/python");
    let failed = |why: String| {
        let python = python.display();
        Failure::refused(
            ErrorCode::ENVIRONMENT_FAILED,
            format!(
                "{python} does not say which packages it has: {why}; name what the nodes need with --packages or --image"
            ),
        )
    };
    // Not from the folder: its modules are no installed packages.
    let listed = Command::new(&python).args(["-I", "-c", LIST]).output();
    let listed = listed.map_err(|error| failed(error.to_string()))?;
    if !listed.status.success() {
        return Err(failed(String::from_utf8_lossy(&listed.stderr).trim().to_owned()));
    }
    let text = String::from_utf8_lossy(&listed.stdout);
    let mut lines = text.lines().filter(|line| !line.is_empty());
    let version = lines.next().unwrap_or("3");
    let packages: Vec<&str> = lines.collect();
    let found = built(&format!("python:{version}"), &packages.join(", "));
    let count = packages.len();
    let said = format!("{said}, whose {count} packages for Python {version} the nodes install");
    Ok(Found { said, ..found })
}
