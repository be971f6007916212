//! Checks the crate layers: dependencies point only to lower layers, the crates of L0 and L1 are
//! pure, and the top-level folders do not depend on each other in a circle.
//!
//! A crate names its layer at the start of its description (`L1: ...`). Dev-dependencies are
//! not restricted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::Findings;

/// The external crates that L0 and L1 may depend on. See [`RESTRICTED_DEPENDENCIES`] for `raft` and
/// the wire types.
const PURE_DEPENDENCIES: &[&str] = &[
    "base64",
    "bytes",
    "cel",
    "croner",
    "derive_more",
    "flate2",
    "form_urlencoded",
    "gjson",
    "hex",
    "imbl",
    "jiff",
    "json-patch",
    "libm",
    "rand",
    "regex-syntax",
    "rmp-serde",
    "serde",
    "serde-saphyr",
    "serde_json",
    "serde_path_to_error",
    "sha2",
    "shlex",
    "thiserror",
    "unicode-normalization",
    "unicode-security",
    "xxhash-rust",
    "slog",
    "sobol_burley",
    "strsim",
];

/// The crates that may depend on other crates of their own layer. Each may depend on the crates
/// listed before it, and on crates that are not listed.
const SAME_LAYER_ORDER: &[&str] = &[
    "muster-model",
    "muster-health",
    "muster-kinds",
    "muster-operator-core",
    "muster-coordinator-core",
    "muster-controllers",
    "muster-diagnosis",
    "muster-trust",
    "muster-buckets",
    "muster-oidc",
    "muster-privileges",
    "muster-environments",
    "muster-images",
    "muster-folders",
    "muster-models",
    "muster-client",
    "muster-runs",
    "muster-uploads",
    "muster-host",
    "muster-shim",
    "muster-copier",
    "muster-step",
    "muster-ssh",
    "muster-engine",
    "muster-shim-services",
    "muster-machine",
    "muster-files",
    "muster-agent",
    "muster-launch",
    "muster-slurm",
    "muster-driver",
    "muster-sessions",
    "muster-apiserver",
    "muster-gateway",
    "muster-katib",
    "muster-kfp-api",
    "muster-run-records",
    "muster-web",
    "muster-coordinator",
    "muster-commands",
];

/// The crates that muster-commands must not reach, so that an edit in them does not rebuild it.
const NOT_FOR_COMMANDS: [&str; 3] = ["muster-state", "muster-web", "muster-shim"];

/// The shim, and the part of it that it shares with other programs.
const SHIM_CRATES: [&str; 2] = ["muster-shim", "muster-host"];

/// The only external crates that [`SHIM_CRATES`] may depend on. The shim starts once per replica,
/// and must stay small.
const SHIM_DEPENDENCIES: &[&str] =
    &["hex", "jiff", "nix", "prost", "regex", "rustix", "serde", "serde_json", "sha2", "thiserror"];

/// The clippy configuration that bans clocks, files and hash table order. Every pure crate has
/// a copy.
const PURE_CLIPPY: &str = "api/types/clippy.toml";

/// External crates that only one crate may depend on. The gRPC crates are also allowed in L2
/// and above.
const RESTRICTED_DEPENDENCIES: [(&str, &str); 6] = [
    ("raft", "muster-consensus"),
    ("protobuf", "muster-consensus"),
    ("prost", "muster-proto"),
    ("tonic", "muster-proto"),
    ("tonic-prost", "muster-proto"),
    ("sled", "muster-store"),
];

pub(crate) fn check(root: &Path) -> Findings {
    let output = Command::new("cargo")
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .current_dir(root)
        .output();
    let metadata: Value = match output {
        Ok(output) if output.status.success() => {
            serde_json::from_slice(&output.stdout).unwrap_or(Value::Null)
        }
        other => return vec![format!("cargo metadata failed: {other:?}")],
    };
    let mut findings = check_metadata(&metadata);
    findings.extend(check_clippy(root, &metadata));
    findings.extend(check_documented(root, &metadata));
    findings.extend(check_folders(&metadata));
    findings.extend(check_commands(&metadata));
    findings
}

/// Reports every dependency through which muster-commands reaches one of [`NOT_FOR_COMMANDS`].
fn check_commands(metadata: &Value) -> Findings {
    let mut edges = BTreeMap::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            if let Some((from, to)) = package["name"].as_str().zip(dependency["name"].as_str())
                && dependency["kind"] != "dev"
            {
                edges.insert((from, to), format!("{from} depends on {to}"));
            }
        }
    }

    let mut linked = reachable("muster-commands", &edges);
    linked.insert("muster-commands");
    edges.retain(|(from, to), _| linked.contains(from) && NOT_FOR_COMMANDS.contains(to));
    let advice = "which muster-commands must not reach; move what the commands need into api/";
    edges.values().map(|cause| format!("{cause}, {advice}")).collect()
}

/// Reports every dependency that is part of a circle of top-level folders.
fn check_folders(metadata: &Value) -> Findings {
    let root = metadata["workspace_root"].as_str().unwrap_or_default();
    let mut edges: BTreeMap<(&str, &str), String> = BTreeMap::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let Some(from) = top_folder(root, &package["manifest_path"]) else { continue };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let Some(to) = top_folder(root, &dependency["path"]) else { continue };
            if from != to && dependency["kind"] != "dev" {
                let cause = format!("{} depends on {}", package["name"], dependency["name"]);
                edges.insert((from, to), cause);
            }
        }
    }

    let mut findings = Vec::new();
    for ((from, to), cause) in &edges {
        if reachable(to, &edges).contains(from) {
            findings.push(format!(
                "the folders {from} and {to} depend on each other in a circle: {cause}; move the \
                 shared code to a folder below both"
            ));
        }
    }
    findings
}

fn top_folder<'a>(root: &str, path: &'a Value) -> Option<&'a str> {
    Path::new(path.as_str()?).strip_prefix(root).ok()?.iter().next()?.to_str()
}

/// Returns the folders or crates that `start` depends on, directly or not.
fn reachable<'a>(
    start: &'a str,
    edges: &BTreeMap<(&'a str, &'a str), String>,
) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(folder) = pending.pop() {
        for &(from, to) in edges.keys() {
            if from == folder && reached.insert(to) {
                pending.push(to);
            }
        }
    }
    reached
}

/// Checks that the table of crates in `docs/development/architecture.md` lists every crate that has
/// a layer.
fn check_documented(root: &Path, metadata: &Value) -> Findings {
    let page =
        fs::read_to_string(root.join("docs/development/architecture.md")).unwrap_or_default();
    let cells =
        page.lines().filter(|line| line.starts_with("| L")).filter_map(|row| row.split('|').nth(2));
    let documented: Vec<_> = cells.flat_map(|cell| cell.split(',')).map(str::trim).collect();
    let packages = metadata["packages"].as_array().into_iter().flatten();
    packages
        .filter(|package| layer(package).is_some())
        .filter_map(|package| package["name"].as_str())
        .filter(|name| !documented.contains(name))
        .map(|name| format!("docs/development/architecture.md does not list the crate {name}"))
        .collect()
}

/// Checks that every pure crate has a copy of [`PURE_CLIPPY`].
fn check_clippy(root: &Path, metadata: &Value) -> Findings {
    let original = fs::read(root.join(PURE_CLIPPY)).ok();
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let pure = packages.filter(|package| layer(package).is_some_and(|layer| layer <= 1));
    let files = pure.filter_map(|package| {
        Some(Path::new(package["manifest_path"].as_str()?).with_file_name("clippy.toml"))
    });
    files
        .filter(|file| original.is_none() || fs::read(file).ok() != original)
        .map(|file| format!("{} is not a copy of {PURE_CLIPPY}", file.display()))
        .collect()
}

fn check_metadata(metadata: &Value) -> Findings {
    let packages = metadata["packages"].as_array().cloned().unwrap_or_default();
    let mut findings = Vec::new();
    let mut layers: BTreeMap<&str, u8> = BTreeMap::new();
    for package in &packages {
        let name = package["name"].as_str().unwrap_or_default();
        match layer(package) {
            Some(layer) => {
                layers.insert(name, layer);
            }
            None if name == "xtask" => {}
            None => findings.push(format!("{name}: its description does not name its layer")),
        }
    }

    for package in &packages {
        let name = package["name"].as_str().unwrap_or_default();
        let Some(own_layer) = layers.get(name).copied() else { continue };
        let dependencies = package["dependencies"].as_array().cloned().unwrap_or_default();
        for dependency in dependencies.iter().filter(|d| d["kind"].is_null()) {
            let other = dependency["name"].as_str().unwrap_or_default();
            match layers.get(other) {
                Some(other_layer) if *other_layer < own_layer => {}
                Some(other_layer) if *other_layer == own_layer && may_use(name, other) => {}
                Some(other_layer) => findings.push(format!(
                    "{name} (L{own_layer}) depends on {other} (L{other_layer}): an import may only \
                     point down"
                )),
                None => findings.extend(check_external(name, own_layer, other)),
            }
        }
    }

    findings
}

/// Returns whether a crate may depend on another crate of the same layer.
fn may_use(name: &str, other: &str) -> bool {
    if other == "muster-service" {
        // Every L2 crate may use it, except the shim, which must not link an async runtime.
        return !SHIM_CRATES.contains(&name);
    }
    let position = |name: &str| SAME_LAYER_ORDER.iter().position(|listed| *listed == name);
    position(name).is_some_and(|own| position(other).is_none_or(|other| other < own))
}

fn layer(package: &Value) -> Option<u8> {
    let description = package["description"].as_str()?;
    let digit = description.strip_prefix('L')?.split_once(':')?.0;
    digit.parse().ok()
}

/// Returns a finding if a crate may not have this external dependency.
fn check_external(name: &str, layer: u8, dependency: &str) -> Option<String> {
    if SHIM_CRATES.contains(&name) && !SHIM_DEPENDENCIES.contains(&dependency) {
        return Some(format!("{name} depends on {dependency}, and must stay small"));
    }
    if let Some((_, allowed_crate)) =
        RESTRICTED_DEPENDENCIES.iter().find(|(restricted, _)| *restricted == dependency)
    {
        let is_grpc_in_upper_layer =
            matches!(dependency, "tonic" | "prost" | "tonic-prost") && layer >= 2;
        return (name != *allowed_crate && !is_grpc_in_upper_layer)
            .then(|| format!("{name} depends on {dependency}, which only {allowed_crate} may"));
    }
    (layer <= 1 && !PURE_DEPENDENCIES.contains(&dependency)).then(|| {
        format!(
            "{name} (L{layer}) depends on {dependency}, which is not on the list of pure crates"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn package(name: &str, description: &str, dependencies: &[&str]) -> Value {
        let dependencies: Vec<Value> =
            dependencies.iter().map(|d| json!({"name": d, "kind": null})).collect();
        json!({"name": name, "description": description, "dependencies": dependencies})
    }

    fn findings(packages: &[Value]) -> usize {
        check_metadata(&json!({"packages": packages})).len()
    }

    #[test]
    fn a_circle_of_folders_is_refused_unless_a_dev_dependency_closes_it() {
        let member = |folder: &str, dependency: &str, kind: Option<&str>| {
            json!({
                "name": folder,
                "manifest_path": format!("/root/{folder}/Cargo.toml"),
                "dependencies": [
                    {"name": dependency, "path": format!("/root/{dependency}"), "kind": kind},
                    {"name": "serde", "kind": null},
                ],
            })
        };
        let check_with = |kind| {
            let packages = [
                member("a/one", "b/one", None),
                member("a/two", "a/three", None),
                member("b/two", "c", None),
                member("c", "a/three", kind),
                member("d", "a/one", None),
            ];
            check_folders(&json!({"workspace_root": "/root", "packages": packages}))
        };

        let findings = check_with(None);
        assert_eq!(findings.len(), 3, "{findings:?}");
        assert!(findings[0].contains(r#""a/one" depends on "b/one""#), "{findings:?}");
        assert_eq!(check_with(Some("dev")), Findings::new());
    }

    #[test]
    fn the_commands_do_not_reach_the_state_machine_through_another_crate() {
        let check_with = |dependency| {
            let packages = [
                package("muster-commands", "L2: c", &["muster-runs"]),
                package("muster-runs", "L2: r", &[dependency]),
                package("muster-coordinator", "L2: d", &["muster-state"]),
            ];
            check_commands(&json!({"packages": packages}))
        };
        assert_eq!(check_with("muster-model"), Findings::new());
        let findings = check_with("muster-state");
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(findings[0].starts_with("muster-runs depends on muster-state"), "{findings:?}");
    }

    #[test]
    fn imports_point_down_and_pure_crates_stay_pure() {
        let model = package("model", "L0: words", &["serde"]);
        let good = package("state", "L1: state", &["model", "serde"]);
        assert_eq!(findings(&[model.clone(), good]), 0);
        assert_eq!(findings(&[model, package("state", "L1: state", &["tokio"])]), 1);
        assert_eq!(findings(&[package("a", "L1: a", &["b"]), package("b", "L1: b", &[])]), 1);
        assert_eq!(findings(&[package("a", "L0: a", &["b"]), package("b", "L2: b", &[])]), 1);
        assert_eq!(findings(&[package("a", "no layer", &[])]), 1);
        assert_eq!(findings(&[package("server", "L2: s", &["sled"])]), 1);
        let shim = package("muster-shim", "L2: s", &["nix"]);
        assert_eq!(
            findings(&[shim.clone(), package("muster-agent", "L2: a", &["muster-shim"])]),
            0
        );
        assert_eq!(findings(&[shim, package("other", "L2: o", &["muster-shim"])]), 1);
        assert_eq!(findings(&[package("muster-shim", "L2: s", &["bollard"])]), 1);
    }
}
