//! Resolves every built-in environment against the real package index, without installing it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_environments::{
    EnvironmentRequest, EnvironmentSpec, Gpu, ImageMap, PythonMinor, Requirement, Target,
    VersionList, WHEEL_ARGUMENTS,
};
use muster_tests::{Outcome, download_cache};

const IMAGES: &str = "tests/cluster/environments/images.txt";
const RULES: &str = "worker/environments/src/map/builtin.yaml";
const LIST: &str = "worker/environments/src/tested/versions.txt";
const LIST_HEADER: &str = "# Written by `cargo xtask versions`. Do not edit.\n";
const CONCURRENT_CASES: usize = 6;
/// That of Ubuntu 22.04.
const PLATFORM: &str = "manylinux_2_35";

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// A line of [`IMAGES`].
struct Sample {
    name: String,
    spec: EnvironmentSpec,
    /// The rule that it matches.
    origin: String,
    gaps: String,
}

/// An environment on one kind of machine.
struct Case {
    name: String,
    requirements: Vec<Requirement>,
    python: PythonMinor,
    architecture: &'static str,
    /// Whether its Python is the oldest or the newest one.
    is_end: bool,
}

fn samples(map: &ImageMap) -> Vec<Sample> {
    let text = fs::read_to_string(source(IMAGES)).expect("the list of images");
    let mut samples = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut columns = line.split('|').map(str::trim);
        let [image, added, gaps] = [(); 3].map(|()| columns.next().unwrap_or_default());
        let packages = Requirement::parse_list(added, None).expect(line);
        let request = EnvironmentRequest { packages, ..EnvironmentRequest::default() };
        let found = map.resolve(image, &request).expect(line);
        let Target::Environment(spec) = found.target else { panic!("{image} has no environment") };
        let name = format!("{image} {added}");
        samples.push(Sample { name, spec, origin: found.origin, gaps: gaps.into() });
    }
    samples
}

impl Sample {
    fn cases(&self) -> Vec<Case> {
        let mut devices = vec![("cpu", Gpu::None)];
        if self.spec.gpu_packages.is_some() {
            devices.push(("gpu", Gpu::Cuda { major: 13, is_before_turing: false }));
        }

        let mut cases = Vec::new();
        for (device, gpu) in devices {
            for architecture in ["x86_64", "aarch64"] {
                let pythons: Vec<_> = (PythonMinor::OLDEST.minor..=PythonMinor::NEWEST.minor)
                    .map(|minor| PythonMinor { major: 3, minor })
                    .filter(|python| self.spec.python.is_none_or(|range| range.accepts(*python)))
                    .filter(|python| !self.has_gap([device, architecture, &python.to_string()]))
                    .collect();
                cases.extend(pythons.iter().map(|python| Case {
                    name: format!("{} on {python}+{architecture}+{device}", self.name),
                    requirements: self.spec.packages_for(&gpu),
                    python: *python,
                    architecture,
                    is_end: [pythons.first(), pythons.last()].contains(&Some(python)),
                }));
            }
        }
        cases
    }

    fn has_gap(&self, case: [&str; 3]) -> bool {
        self.gaps.split_whitespace().any(|gap| gap.split('+').all(|part| case.contains(&part)))
    }
}

impl Case {
    fn resolve(&self, preferred: &VersionList) -> Result<VersionList, String> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let lines: Vec<String> = self.requirements.iter().map(ToString::to_string).collect();
        fs::write(folder.path().join("wanted.in"), lines.join("\n")).expect("a file");
        fs::write(folder.path().join("chosen.txt"), preferred.to_string()).expect("a file");

        let mut uv = Command::new(super::uv());
        uv.args(["pip", "compile", "wanted.in", "--output-file=chosen.txt"]).args(WHEEL_ARGUMENTS);
        uv.arg("--python").arg(super::uv().with_file_name("python"));
        uv.arg(format!("--python-version={}", self.python));
        uv.arg(format!("--python-platform={}-{PLATFORM}", self.architecture));
        uv.env("UV_PYTHON_DOWNLOADS", "never").env("UV_NATIVE_TLS", "1").envs([download_cache()]);
        let outcome = Outcome::of(uv.current_dir(&folder).output().expect("uv runs"));
        if outcome.code != 0 {
            return Err(format!("FAILED {}:\n{}", self.name, outcome.stderr));
        }

        let mut chosen = VersionList::default();
        chosen.add_lines(&outcome.stdout);
        assert!(chosen.entries().count() >= self.requirements.len(), "{}", outcome.stdout);
        Ok(chosen)
    }
}

fn resolve_all(cases: &[Case], preferred: &VersionList) -> Vec<Result<VersionList, String>> {
    let mut results = Vec::new();
    for group in cases.chunks(CONCURRENT_CASES) {
        println!("{} of {}: {}", results.len(), cases.len(), group[0].name);
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                group.iter().map(|case| scope.spawn(|| case.resolve(preferred))).collect();
            results.extend(threads.into_iter().map(|thread| thread.join().expect("uv has run")));
        });
    }
    results
}

/// Adds what the cases resolve to. Returns a line for each case that needs an unlisted version.
fn extend(list: &mut VersionList, cases: &[Case], preferred: &VersionList) -> Vec<String> {
    let mut failures = Vec::new();
    let mut additions = Vec::new();
    for (case, result) in cases.iter().zip(resolve_all(cases, preferred)) {
        match result {
            Ok(chosen) => {
                let new: Vec<_> =
                    chosen.entries().filter(|(name, it)| !list.contains(name, it)).collect();
                additions.extend((!new.is_empty()).then(|| format!("{}: {new:?}", case.name)));
                list.add_lines(&chosen.to_string());
            }
            Err(failure) => failures.push(failure),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    additions
}

#[test]
#[ignore = "long: resolves hundreds of environments"]
fn every_environment_resolves_to_tested_versions_at_both_ends_of_its_pythons() {
    let map = ImageMap::load(&source(RULES)).expect("the built-in rules");
    let mut cases: Vec<Case> = samples(&map).iter().flat_map(Sample::cases).collect();
    let mut list = VersionList::default();
    if let Some(mode) = std::env::var_os("MUSTER_TEST_UPDATE_VERSIONS") {
        if mode == "add" {
            list.clone_from(VersionList::tested());
        }
        // Preferences can lead the resolver to other versions, so repeat until it finds no more.
        let mut preferred = list.clone();
        while !extend(&mut list, &cases, &preferred).is_empty() {
            preferred.clone_from(&list);
        }
        return fs::write(source(LIST), format!("{LIST_HEADER}{list}")).expect("a writable list");
    }

    cases.retain(|case| case.is_end);
    list.clone_from(VersionList::tested());
    let untested = extend(&mut list, &cases, VersionList::tested());
    assert!(untested.is_empty(), "run `cargo xtask versions --add`:\n{}", untested.join("\n"));
}

#[test]
fn every_rule_with_packages_has_a_sample_and_all_its_packages_are_listed() {
    let map = ImageMap::builtin();
    let samples = samples(&map);
    for name in map.names() {
        let annotations = BTreeMap::from([("muster.dev/environment".into(), name.into())]);
        let request = EnvironmentRequest::from_annotations(&annotations, None).expect(name);
        let rule = map.resolve("any", &request).expect(name);
        if matches!(rule.target, Target::Environment(spec) if !spec.packages.is_empty()) {
            assert!(samples.iter().any(|it| it.origin == rule.origin), "{IMAGES} lacks {name}");
        }
    }

    let listed: BTreeSet<_> = VersionList::tested().entries().map(|(name, _)| name).collect();
    for Sample { name, spec, .. } in &samples {
        for package in spec.packages.iter().map(Requirement::name) {
            assert!(spec.tested.contains(package), "{name}: {package} counts as the user's");
            assert!(listed.contains(package), "{name}: run `cargo xtask versions` for {package}");
        }
    }
}
