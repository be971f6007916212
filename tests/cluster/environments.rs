//! Which versions environments get, from a mirror of empty packages that has no upload dates.

mod gangs;
mod resolution;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use muster_environments::{
    BuildContext, Environment, EnvironmentRequest, EnvironmentStore, ImageMap, Machine, Target,
    UV_VERSION, Version, VersionList,
};
use muster_tests::{Outcome, environment_with, muster, write_executable};
use serde_json::Value;
use tempfile::TempDir;

const IMAGE: &str = "pytorch/pytorch";

/// Each argument is a name, a version and dependencies. The package `uv` starts the real program.
const WRITE_WHEELS: &str = r##"
import os, sys, zipfile
for name, version, *needs in map(str.split, sys.argv[1:]):
    info = f"{name}-{version}.dist-info/"
    with zipfile.ZipFile(f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", f"VERSION = '{version}'")
        requires = "".join(f"Requires-Dist: {need}\n" for need in needs)
        wheel.writestr(info + "METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{requires}")
        wheel.writestr(info + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(info + "RECORD", "")
        if name == "uv":
            script = zipfile.ZipInfo(f"uv-{version}.data/scripts/uv")
            script.external_attr = 0o100755 << 16
            wheel.writestr(script, f"""#!/bin/sh\n[ $1 = --version ] && exec echo uv {version}\nexec {os.environ['REAL_UV']} "$@"\n""")
"##;

pub(crate) fn uv() -> &'static Path {
    static UV: LazyLock<PathBuf> =
        LazyLock::new(|| environment_with(&format!("uv=={UV_VERSION}")).join("bin/uv"));
    &UV
}

/// Returns the newest tested version of a package.
pub(crate) fn tested(package: &str) -> &'static str {
    let versions = VersionList::tested().entries().filter(|(name, _)| *name == package);
    versions.max_by_key(|(_, version)| Version::parse(version)).expect(package).1
}

/// The package mirror and the environment store of one node.
pub(crate) struct Site(TempDir);

impl Site {
    /// Its mirror has the tested packages of [`IMAGE`], with torch labelled as in PyTorch's index.
    pub(crate) fn new() -> Self {
        let site = Self(tempfile::tempdir().expect("a temporary folder"));
        site.publish(&[&format!("torch {}+cpu sympy", tested("torch"))]);
        for name in ["pip", "torchvision", "numpy", "sympy"] {
            site.publish(&[&format!("{name} {}", tested(name))]);
        }
        site
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn publish(&self, packages: &[&str]) {
        fs::create_dir_all(self.path("mirror")).expect("a folder");
        let mut python = Command::new(uv().with_file_name("python"));
        python.args(["-c", WRITE_WHEELS]).args(packages).env("REAL_UV", uv());
        assert!(python.current_dir(self.path("mirror")).status().expect("a Python").success());
    }

    pub(crate) fn publish_later_releases(&self) {
        self.publish(&["torch 99+cpu sympy", "torchvision 99", "numpy 99", "sympy 99"]);
    }

    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let variables = [
            ("MUSTER_ENVIRONMENTS", self.path("store")),
            ("MUSTER_UV", uv().display().to_string()),
            ("UV_CACHE_DIR", self.path("cache")),
            ("PIP_FIND_LINKS", self.path("mirror")),
            ("PIP_INDEX_URL", format!("file://{}", self.path("mirror"))),
            ("PIP_NO_INDEX", "1".into()),
        ];
        variables.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// Builds [`IMAGE`] with more packages, and returns the environment's description.
    fn build(&self, packages: &str, variables: &[(&str, &str)]) -> Value {
        let mut build = muster();
        build.args(["env", "build", IMAGE, "--packages", packages]).envs(self.variables());
        build.env("MUSTER_DATA_DIR", self.path("data")).envs(variables.iter().copied());
        let folder = Outcome::of(build.output().expect("muster runs")).ok().stdout;
        let marker = fs::read(Path::new(folder.trim()).join("complete.json")).expect("a marker");
        serde_json::from_slice(&marker).expect("JSON")
    }

    /// Returns the environment of [`IMAGE`] that an agent gets.
    fn ensure(&self, context: &BuildContext) -> Environment {
        let machine = Machine::from_variables(std::env::vars().chain(self.variables()));
        let store = EnvironmentStore::open_on(Path::new(&self.path("store")), machine);
        let rule = ImageMap::builtin().resolve(IMAGE, &EnvironmentRequest::default()).expect(IMAGE);
        let Target::Environment(spec) = rule.target else { panic!("{IMAGE} has no environment") };
        store.expect("a store").ensure(&spec, context, &mut |_| {}).expect("an environment")
    }

    /// Builds it as releases before 0.5 did, for which no package was Muster's own.
    fn build_untested(&self) -> Value {
        self.build("numpy, torch, torchvision", &[])
    }
}

fn assert_versions(built: &Value, expected: &[(&str, &str)]) {
    for (name, version) in expected {
        let found = built["packages"][name].as_str().map(|it| it.trim_end_matches("+cpu"));
        assert_eq!(found, Some(*version), "{name} in {built:#}");
    }
}

fn assert_as_tested(built: &Value, names: &[&str]) {
    assert_versions(built, &names.iter().map(|name| (*name, tested(name))).collect::<Vec<_>>());
}

#[test]
#[ignore = "verify: downloads uv"]
fn later_releases_reach_only_the_users_packages_and_what_they_need() {
    let site = Site::new();
    site.publish_later_releases();
    site.publish(&["pip 99", "zoo 1 numpy", "zoo 2 numpy>=99 sympy tqdm", "tqdm 99"]);
    site.publish(&[&format!("tqdm {}", tested("tqdm")), "zest 1 torch", "zest 2 torch>=99"]);

    let plain = site.build("", &[]);
    assert_as_tested(&plain, &["torch", "torchvision", "numpy", "sympy", "pip"]);
    assert_eq!(plain["notices"].to_string(), "[]");

    let named = site.build("numpy, sympy", &[]);
    assert_versions(&named, &[("numpy", "99"), ("sympy", "99"), ("torch", tested("torch"))]);

    let needed = site.build("zoo", &[]);
    assert_versions(&needed, &[("zoo", "2"), ("numpy", "99"), ("tqdm", "99")]);
    assert_as_tested(&needed, &["torch", "torchvision", "sympy"]);
    assert!(needed["notices"].to_string().contains("not tested with numpy 99"), "{needed}");

    let torch = site.build("zest", &[]);
    assert_versions(&torch, &[("zest", "2"), ("torch", "99"), ("numpy", tested("numpy"))]);
}

#[test]
#[ignore = "long: downloads uv"]
fn pip_installs_the_tested_versions_too() {
    let site = Site::new();
    site.publish_later_releases();
    site.publish(&["zoo 1 numpy", "zoo 2 numpy>=99 sympy"]);
    let built = site.build("zoo", &[("MUSTER_UV", "off")]);
    assert_versions(&built, &[("zoo", "2"), ("numpy", "99")]);
    assert_as_tested(&built, &["torch", "torchvision", "sympy"]);
}

#[test]
#[ignore = "verify: downloads uv"]
fn a_mirror_may_lack_a_tested_version() {
    let site = Site::new();
    site.publish_later_releases();
    let wheel = format!("mirror/numpy-{}-py3-none-any.whl", tested("numpy"));
    fs::remove_file(site.path(&wheel)).expect("it was published");
    let built = site.build("", &[]);
    assert_as_tested(&built, &["torch", "torchvision", "sympy"]);
    assert!(built["notices"].to_string().contains("not tested with numpy 99"), "{built}");
}

#[test]
#[ignore = "verify: downloads uv"]
fn an_earlier_environment_is_used_if_it_is_as_tested_or_no_other_can_be_built() {
    let site = Site::new();
    assert_eq!(site.build_untested()["key"], site.build("", &[])["key"]);

    let site = Site::new();
    site.publish_later_releases();
    let earlier = site.build_untested();
    let without_mirror = site.build("", &[("PIP_FIND_LINKS", &site.path(""))]);
    assert_eq!(without_mirror["key"], earlier["key"]);

    let of_job = BuildContext { skips_failing_build: true, ..BuildContext::default() };
    assert!(site.ensure(&of_job).notices[0].contains("an earlier environment"));
    assert_as_tested(&site.build("", &[]), &["torch", "numpy"]);
    assert_eq!(site.ensure(&of_job).packages["numpy"], tested("numpy"));
}

#[test]
#[ignore = "verify: downloads uv"]
fn a_version_that_another_python_has_pinned_is_not_built_from_source() {
    let site = Site::new();
    site.publish_later_releases();
    site.publish(&["sympy 0.1"]);
    fs::write(site.path("mirror/numpy-0.1.tar.gz"), "does not build").expect("a file");

    let mut context = BuildContext::default();
    let first = site.ensure(&context);
    let mut pin = first.pin();
    pin.python_minor -= 1;
    pin.versions.extend(["numpy", "sympy"].map(|name| (name.into(), "0.1".into())));
    context.history.pins.insert(first.pin_key, pin.clone());

    let second = site.ensure(&context).pin();
    assert_eq!(second.differences(&pin).map(|[name, ..]| name).collect::<Vec<_>>(), ["numpy"]);
}

#[test]
#[ignore = "long: downloads uv"]
fn the_tested_uv_replaces_another_unless_the_mirror_lacks_it() {
    for (offered, expected) in [(UV_VERSION, UV_VERSION), ("97", "98")] {
        let site = Site::new();
        site.publish(&["uv 99", &format!("uv {offered}")]);
        let version = "[ $1 = --version ] && exec echo uv 98";
        let script = format!("#!/bin/sh\n{version}\nexec {} \"$@\"\n", uv().display());
        write_executable(Path::new(&site.path("uv")), &script);

        let inherited = std::env::var("PATH").expect("a PATH");
        let mut path: Vec<_> = inherited.split(':').map(str::to_owned).collect();
        path.retain(|folder| !Path::new(folder).join("uv").exists());
        path.push(site.path(""));
        let built = site.build("", &[("MUSTER_UV", ""), ("PATH", &path.join(":"))]);
        assert_eq!(built["builder"], format!("uv {expected}"));
    }
}

#[test]
fn the_separate_store_of_an_agent_is_named_until_it_is_selected() {
    let [home, data] = [(); 2].map(|()| TempDir::new().unwrap());
    let store = data.path().join("environments");
    fs::create_dir(&store).unwrap();
    let list = |selected: &Path| {
        let mut command = muster();
        command.args(["env", "list"]).env("MUSTER_ENVIRONMENTS", selected);
        command.env("MUSTER_DATA_DIR", data.path()).env("XDG_DATA_HOME", home.path());
        Outcome::of(command.output().unwrap()).ok().stderr
    };

    assert!(list(Path::new("")).contains(&format!("environments in {}", store.display())));
    assert!(!list(&store).contains("warning"));
}
