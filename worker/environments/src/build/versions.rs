//! Installs the tested or pinned versions of packages, wherever the requirements and the index
//! allow them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::sync::LazyLock;

use muster_model::package_pins::PackagePin;

use super::{Batch, Build, INSTALLING};
use crate::error::Error;
use crate::machine::Variables;
use crate::progress::Reporter;
use crate::recipe::{Preference, digest};
use crate::requirement::{Requirement, normalize_name};
use crate::spec::EnvironmentSpec;
use crate::tested::{TESTED_TEXT, VersionList, WHEEL_ARGUMENTS, release, without_build};
use crate::uv::Uv;
use crate::version::PythonMinor;

const TESTED_FILE: &str = "requirements-tested.txt";
const PREFERENCES_FILE: &str = "preferences.txt";
const VERSIONS_FILE: &str = "versions.txt";

/// The versions that an environment should get.
pub(crate) struct Wanted<'a> {
    /// The requirements that get tested versions.
    pub(super) tested: Vec<Requirement>,
    /// The names of the other requirements.
    pub(crate) own: BTreeSet<String>,
    /// The job's versions, which take precedence.
    pub(crate) pin: Option<&'a PackagePin>,
}

impl<'a> Wanted<'a> {
    pub(crate) fn new(
        spec: &EnvironmentSpec,
        requirements: &[Requirement],
        pin: Option<&'a PackagePin>,
        python: PythonMinor,
    ) -> Self {
        // The tested versions have no wheels for a later Python.
        let applies = python <= PythonMinor::NEWEST && !spec.tested.is_empty();
        let is_tested = |package: &Requirement| {
            let is_implied = package.name() == "pip" && !spec.packages.contains(package);
            applies && (is_implied || spec.tested.contains(package.name()))
        };
        let (tested, own): (Vec<_>, Vec<_>) = requirements.iter().cloned().partition(is_tested);
        let own = own.iter().map(|package| package.name().to_owned()).collect();
        Self { tested, own, pin }
    }

    pub(crate) fn preference(&self) -> Option<Preference> {
        let pinned = self.pin.map(|pin| Preference::Pinned(digest(&pin.versions)));
        pinned.or_else(|| self.tested_preference())
    }

    pub(crate) fn tested_preference(&self) -> Option<Preference> {
        static LIST_DIGEST: LazyLock<String> = LazyLock::new(|| digest(&TESTED_TEXT));
        (!self.tested.is_empty()).then(|| Preference::Tested(digest(&(&*LIST_DIGEST, &self.own))))
    }

    /// Names Muster's own packages that are newer than tested, unless a tag or a pin asks for that.
    pub(super) fn notice(&self, installed: &BTreeMap<String, String>) -> Option<String> {
        let mut newer = Vec::new();
        for (name, version) in installed {
            let name = normalize_name(name);
            let Some(package) = self.tested.iter().find(|it| it.name() == name) else { continue };
            if VersionList::tested().ends_before(&name, version) {
                if package.pinned().is_some() || self.pin.is_some() {
                    return None;
                }
                newer.push(format!("{name} {version}"));
            }
        }
        (!newer.is_empty()).then(|| {
            format!(
                "Muster was not tested with {}; another package needs this, or the package index \
                 lacks the tested version",
                newer.join(", ")
            )
        })
    }

    fn tested_lines(&self) -> String {
        self.tested.iter().map(|package| package.to_string() + "\n").collect()
    }

    /// Takes the user's packages out of a list, and puts the job's versions in.
    fn adjust(&self, mut list: VersionList) -> VersionList {
        for name in &self.own {
            list.remove(name);
        }
        for (name, version) in self.pin.iter().flat_map(|pin| &pin.versions) {
            list.remove(name);
            list.add(name, version);
        }
        list
    }
}

/// Returns `None` for a failure that other versions may avoid.
fn if_possible<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error @ (Error::Unsatisfiable { .. } | Error::Tool { .. })) => {
            tracing::debug!(%error, "other versions are tried");
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl Batch {
    fn install_arguments(&self) -> Vec<OsString> {
        [vec!["-r".into(), self.file.clone()], self.options.clone()].concat()
    }
}

impl Build<'_> {
    fn constrain(&self, folder: &Path, batch: &Batch, lines: &str) -> Result<Batch, Error> {
        let mut batch = batch.clone();
        batch.options.extend(["-c".into(), self.write_input(folder, VERSIONS_FILE, lines)?]);
        Ok(batch)
    }

    /// A version that another Python has got may have no wheel for this one, and compiling it takes
    /// long or fails. The tested packages have other versions with wheels.
    fn with_wheels_for_pin(&self, batch: &Batch) -> Batch {
        let mut batch = batch.clone();
        let pin = self.wanted.pin.filter(|pin| pin.python_minor != self.interpreter.minor().minor);
        for name in pin.iter().flat_map(|pin| pin.versions.keys()) {
            let is_source_only = WHEEL_ARGUMENTS.contains(&format!("--no-binary={name}").as_str());
            if VersionList::tested().newest(name).is_some() && !is_source_only {
                batch.options.push(format!("--only-binary={name}").into());
            }
        }
        batch
    }

    fn only_tested(&self, folder: &Path, batch: &Batch) -> Result<Batch, Error> {
        let file = self.write_input(folder, TESTED_FILE, &self.wanted.tested_lines())?;
        Ok(Batch { file, ..batch.clone() })
    }

    /// pip has no preferences, but keeps what is installed unless a package needs another version.
    /// So a first run installs nothing newer than what is wanted, and a second one the rest.
    pub(super) fn install_with_pip(
        &self,
        folder: &Path,
        batch: &Batch,
        mut pip: impl FnMut(Vec<OsString>) -> Result<VersionList, Error>,
    ) -> Result<(), Error> {
        if self.wanted.pin.is_some() {
            let pinned = self.wanted.adjust(VersionList::default()).to_string();
            let pinned = self.constrain(folder, &self.with_wheels_for_pin(batch), &pinned)?;
            if if_possible(pip(pinned.install_arguments()))?.is_some() {
                return Ok(());
            }
        }

        if !self.wanted.tested.is_empty() {
            let list = VersionList::tested();
            let limits: Vec<String> = (list.entries())
                .filter(|(name, version)| list.newest(name) == Some(version))
                .filter(|(name, _)| !self.wanted.own.contains(*name))
                .map(|(name, version)| format!("{name}<={version}\n"))
                .collect();
            let first =
                self.constrain(folder, &self.only_tested(folder, batch)?, &limits.concat())?;
            if_possible(pip(first.install_arguments()))?;
        }
        pip(batch.install_arguments()).map(drop)
    }
}

/// uv, set up for one environment.
pub(super) struct Resolver<'a> {
    pub(super) build: &'a Build<'a>,
    pub(super) uv: &'a Uv,
    pub(super) folder: &'a Path,
    pub(super) options: Vec<OsString>,
    pub(super) variables: Variables,
}

impl Resolver<'_> {
    pub(super) fn install(&self, batch: &Batch, reporter: &mut Reporter<'_>) -> Result<(), Error> {
        if self.build.recipe.preference.is_some() {
            let preferred = self.build.wanted.adjust(self.tested_versions(batch, reporter)?);
            let batch = &self.build.with_wheels_for_pin(batch);
            if let Some(chosen) = self.resolve(batch, &preferred, reporter)? {
                let exact = self.build.constrain(self.folder, batch, &chosen.to_string())?;
                if if_possible(self.run("install", exact.install_arguments(), reporter))?.is_some()
                {
                    return Ok(());
                }
            }
        }
        self.run("install", batch.install_arguments(), reporter).map(drop)
    }

    /// Returns the part of the tested list that Muster's own packages need on this machine.
    fn tested_versions(
        &self,
        batch: &Batch,
        reporter: &mut Reporter<'_>,
    ) -> Result<VersionList, Error> {
        let mut needed = VersionList::default();
        if self.build.wanted.tested.is_empty() {
            return Ok(needed);
        }

        let all = VersionList::tested();
        let mut batch = self.build.only_tested(self.folder, batch)?;
        batch.options.extend(WHEEL_ARGUMENTS.map(Into::into));
        let Some(chosen) = self.resolve(&batch, all, reporter)? else { return Ok(all.clone()) };
        for (name, newest) in chosen.entries() {
            // The user's packages may need one of the older ones.
            for version in all.versions_of(name) {
                if release(version) <= release(newest) {
                    needed.add(name, version);
                }
            }
        }
        Ok(needed)
    }

    /// uv does not apply a preference for `2.8.0` to `2.8.0+cpu`, so builds from PyTorch's index
    /// are held by constraints, where that leaves the user's packages as they are.
    fn resolve(
        &self,
        batch: &Batch,
        preferred: &VersionList,
        reporter: &mut Reporter<'_>,
    ) -> Result<Option<VersionList>, Error> {
        let Some(mut chosen) = self.compile(batch, preferred, reporter)? else { return Ok(None) };
        let mut held = VersionList::default();
        let mut builds = Vec::new();
        for (name, version) in chosen.entries() {
            match preferred.newest(name) {
                None if self.build.wanted.own.contains(name) => held.add(name, version),
                Some(wanted) if without_build(version) != version => {
                    builds.push((name.to_owned(), wanted));
                }
                _ => {}
            }
        }

        for (name, wanted) in builds {
            if !chosen.newest(&name).is_some_and(|version| preferred.ends_before(&name, version)) {
                continue;
            }
            held.add(&name, wanted);
            let narrower = self.build.constrain(self.folder, batch, &held.to_string())?;
            match self.compile(&narrower, preferred, reporter)? {
                Some(closer) => chosen = closer,
                None => held.remove(&name),
            }
        }
        Ok(Some(chosen))
    }

    /// uv prefers the versions that its output file already has.
    fn compile(
        &self,
        batch: &Batch,
        preferred: &VersionList,
        reporter: &mut Reporter<'_>,
    ) -> Result<Option<VersionList>, Error> {
        let output =
            self.build.write_input(self.folder, PREFERENCES_FILE, &preferred.to_string())?;
        let mut arguments = vec![batch.file.clone(), "--output-file".into(), output];
        arguments.extend(["--no-header", "--no-annotate"].map(Into::into));
        arguments.extend(batch.options.iter().cloned());
        if_possible(self.run("compile", arguments, reporter))
    }

    fn run(
        &self,
        command: &str,
        arguments: Vec<OsString>,
        reporter: &mut Reporter<'_>,
    ) -> Result<VersionList, Error> {
        let arguments = [vec!["pip".into(), command.into()], self.options.clone(), arguments];
        let program = &self.uv.program;
        self.build.run_tool(INSTALLING, program, arguments.concat(), &self.variables, reporter)
    }
}
