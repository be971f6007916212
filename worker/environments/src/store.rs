//! The environment store: a local directory of environments that are built once and shared.
//!
//! ```text
//! ROOT/torch-2.4.1-py311-0123456789ab/   an environment; complete.json marks it as complete
//! ROOT/.state/0123456789ab/              its locks, its users, when it was used last
//! ROOT/.tools/uv                         uv, where the machine lacks the tested version
//! ROOT/.tools/python/                    Pythons that the machine lacks
//! ROOT/.cache/uv                         uv's cache, where the user's is on another disk
//! ROOT/.trash/                           files that are being deleted
//! ```
//! Any number of processes may use one store. It must be on a local disk, because network file
//! systems only emulate flock(2), and ranks that start together would read torch over the network.

mod older_cuda;
mod variants;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_disk::{Durability, write_atomic};
use muster_model::package_pins::PackagePins;
use serde::{Deserialize, Serialize};

use crate::build::{Build, StoreContext, UvSetup, Wanted};
use crate::bytecode::Compilation;
use crate::cancel::Cancel;
use crate::environment::Environment;
use crate::error::Error;
use crate::installer::Installer;
use crate::interpreter::{Interpreter, InterpreterFinder, SelectedPython};
use crate::lock::BuildLock;
use crate::machine::Machine;
use crate::marker::{Marker, looks_intact};
use crate::pip_config::PipConfig;
use crate::progress::{Phase, Progress, Reporter};
use crate::python_download;
use crate::python_limits;
use crate::recipe::{Recipe, TorchBackend, needs_torch};
use crate::requirement::Requirement;
use crate::spec::{EnvironmentSpec, Gpu};
use crate::tested::without_build;
use crate::torch_index;
use crate::usage::EnvironmentState;
use crate::uv::{Uv, UvFinder};
use crate::version::{PythonConstraint, PythonMinor, Version};

/// A directory of environments.
#[derive(Debug)]
pub struct EnvironmentStore {
    root: PathBuf,
    machine: Machine,
    interpreters: InterpreterFinder,
}

/// The inputs of a build other than its spec.
#[derive(Debug, Clone, Default)]
pub struct BuildContext {
    pub gpu: Gpu,
    /// Whether the job holds GPUs, so that all its packages should suit the driver.
    pub uses_gpus: bool,
    pub cancel: Cancel,
    pub history: JobHistory,
    /// Whether an earlier environment is taken at once if the build has recently failed.
    pub skips_failing_build: bool,
}

/// What the job that needs an environment has run with.
#[derive(Debug, Clone, Default)]
pub struct JobHistory {
    pub pins: PackagePins,
    /// A job that has run and has no pins was started before pins were recorded.
    pub has_run: bool,
}

/// The record of a failed build, for the callers that waited for it.
#[derive(Debug, Serialize, Deserialize)]
struct FailedBuild {
    pid: u32,
    /// Nanoseconds since the Unix epoch.
    at: u128,
    message: String,
    transient: bool,
}

/// The state of one call of `ensure`.
struct EnsureCall<'a> {
    store_context: StoreContext<'a>,
    spec: &'a EnvironmentSpec,
    context: &'a BuildContext,
    choice: SelectedPython,
    requirements: Vec<Requirement>,
    wanted: Wanted<'a>,
    interpreters: &'a InterpreterFinder,
    /// See [`Recipe::cuda_limit`].
    cuda_limit: Option<u32>,
}

impl EnvironmentStore {
    /// Opens a store with the variables of this process, creating its directory if necessary.
    pub fn open(root: &Path) -> Result<Self, Error> {
        Self::open_on(root, Machine::from_process())
    }

    /// Opens a store with the given environment variables, which determine where Python, uv and the
    /// package index are found.
    pub fn open_on(root: &Path, machine: Machine) -> Result<Self, Error> {
        let state = root.join(".state");
        fs::create_dir_all(&state).map_err(Error::io("create", &state))?;
        // Environments contain their own path, so it must not depend on the working directory.
        let root = fs::canonicalize(root).map_err(Error::io("find", root))?;
        let interpreters = InterpreterFinder::new(python_download::folder(&root));
        Ok(Self { root, machine, interpreters })
    }

    /// Makes each build run under an account of its own, and gives the result to root. Only root
    /// may do this.
    pub fn confine_installers(&mut self) {
        self.machine.confine_installers(self.root.join(".tools"));
    }

    /// Returns the default location of a user's store: `muster/environments` under `$XDG_DATA_HOME`
    /// or `~/.local/share`. Returns `None` without a home directory.
    pub fn default_root(machine: &Machine) -> Option<PathBuf> {
        let data = machine.folder("XDG_DATA_HOME", ".local/share")?;
        Some(data.join("muster/environments"))
    }

    /// The store's folder.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the environment for a spec, building it if necessary. Blocks until it is ready, even
    /// if another process is building it.
    pub fn ensure(
        &self,
        spec: &EnvironmentSpec,
        context: &BuildContext,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Environment, Error> {
        let mut reporter = Reporter::new(progress);
        let pip = PipConfig::read(&self.machine);
        let cancel = &context.cancel;
        let store_context =
            StoreContext { machine: &self.machine, pip: &pip, root: &self.root, cancel };
        let requirements = spec.packages_for(&context.gpu);
        let pin = context.history.pins.get(&spec.pin_key());
        let has_run_with = pin.map(|pin| PythonMinor { major: 3, minor: pin.python_minor });
        let python = python_limits::narrow(spec.python, &requirements, has_run_with);
        // A job that has run keeps its Python.
        let image_python = spec.image_python.filter(|own| {
            matches!(*own, PythonConstraint::Exactly(own)
                if python.is_none_or(|python| python.accepts(own))
                    && has_run_with.is_none_or(|earlier| earlier == own))
        });
        let installed =
            image_python.map(|own| self.interpreters.choose(Some(&own), &self.machine, cancel));
        let choice = match installed {
            Some(Ok(choice)) if choice.notice.is_none() => choice,
            _ => self.python(python.as_ref(), &store_context, &mut reporter)?,
        };
        if let Some(PythonConstraint::Exactly(wanted)) = spec.python
            && spec.needs_python
            && wanted != choice.interpreter.minor()
        {
            let found = choice.interpreter.version;
            return Err(Error::OtherPython { wanted, found });
        }

        let mut call = EnsureCall {
            store_context,
            spec,
            context,
            wanted: Wanted::new(spec, &requirements, pin, choice.interpreter.minor()),
            requirements,
            choice,
            interpreters: &self.interpreters,
            cuda_limit: None,
        };

        let mut environment = call.ensure_for_driver(&mut reporter)?;
        if let Some(notice) = call.choice.notice
            && !environment.notices.contains(&notice)
        {
            environment.notices.push(notice);
        }

        reporter.phase(Phase::Done);
        Ok(environment)
    }

    /// Claims the compilation of an environment's modules, which [`Self::ensure`] leaves for later.
    /// Returns `None` if it is complete or under way.
    pub fn claim_compilation(
        &self,
        environment: &Environment,
    ) -> Result<Option<Compilation>, Error> {
        Compilation::claim(&self.root, &self.machine, environment)
    }

    /// Returns the requested Python, downloading it if necessary, or else a fallback.
    fn python(
        &self,
        constraint: Option<&PythonConstraint>,
        store_context: &StoreContext<'_>,
        reporter: &mut Reporter<'_>,
    ) -> Result<SelectedPython, Error> {
        let choose =
            || self.interpreters.choose(constraint, store_context.machine, store_context.cancel);
        let found = choose();
        let bootstrap = match &found {
            Ok(SelectedPython { interpreter, notice: Some(_) }) => Some(interpreter),
            Err(Error::NoPython { .. }) => None,
            _ => return found,
        };
        if !python_download::fetch(constraint, bootstrap, store_context, reporter)? {
            return found;
        }
        self.interpreters.clear_cache();
        choose()
    }
}

impl EnsureCall<'_> {
    fn ensure(&self, reporter: &mut Reporter<'_>) -> Result<Environment, Error> {
        let candidates = self.torch_candidates();
        // The ordinary index has no build for ROCm. Its environment serves only jobs without GPUs,
        // and must not keep a suitable one from being built.
        let suitable = match candidates[0] {
            TorchBackend::Rocm { .. } => &candidates[..1],
            _ => &candidates[..],
        };
        for torch in suitable {
            if let Some(environment) = self.find_variant(&self.recipe(torch))? {
                return Ok(environment);
            }
            if let Some(environment) = self.find_suitable_without_limit(torch)? {
                return Ok(environment);
            }
        }

        if let Some(environment) = self.find_after_recent_failure(suitable)? {
            return Ok(environment);
        }

        let built = self.build_first_reachable(candidates.clone(), reporter);
        if let Err(error) = &built
            && !matches!(error, Error::Cancelled)
        {
            for torch in suitable {
                if let Some(environment) = self.find_substitute(&self.recipe(torch), error)? {
                    return Ok(environment);
                }
            }
        }
        if let Err(
            error @ (Error::NoNetwork { .. } | Error::FailedElsewhere { transient: true, .. }),
        ) = &built
        {
            // An environment whose torch is too new still serves jobs without GPUs.
            for torch in &candidates {
                let mut recipe = self.recipe(torch);
                recipe.torch_limit = None;
                if let Some(environment) = self.find_substitute(&recipe, error)? {
                    return Ok(environment);
                }
            }
        }
        built
    }

    fn build_first_reachable(
        &self,
        candidates: Vec<TorchBackend>,
        reporter: &mut Reporter<'_>,
    ) -> Result<Environment, Error> {
        if let Some(notice) = &self.choice.notice {
            reporter.phase(Phase::Notice(notice.clone()));
        }
        let uv = self.uv(reporter)?;
        let torch = self.choose_torch(candidates, uv.as_ref(), reporter)?;
        match self.build_or_wait(&torch, uv.as_ref(), reporter) {
            Err(Error::NoNetwork { .. }) if self.may_fall_back(&torch) => {
                torch_index::cache_reachability(&self.state_folder(), false);
                let notice = "PyTorch's own index is out of reach, the package index is used";
                reporter.phase(Phase::Notice(notice.to_owned()));
                self.build_or_wait(&TorchBackend::Index, uv.as_ref(), reporter)
            }
            result => result,
        }
    }

    fn recipe(&self, torch: &TorchBackend) -> Recipe {
        let mut recipe = Recipe::new(&self.requirements, &self.choice.interpreter, torch.clone());
        recipe.preference = self.wanted.preference();
        recipe.cuda_limit = self.cuda_limit;
        // Any package may depend on torch, unless it is pinned anyway.
        let is_pinned =
            |package: &Requirement| package.name() == "torch" && package.pinned().is_some();
        if !self.requirements.iter().any(is_pinned) {
            recipe.torch_limit = torch.torch_limit(&self.context.gpu).map(str::to_owned);
        }
        recipe
    }

    /// Returns the environment that was built without regard to this driver, as by an earlier
    /// release or on another machine, unless its torch is too new.
    fn find_suitable_without_limit(
        &self,
        torch: &TorchBackend,
    ) -> Result<Option<Environment>, Error> {
        let mut recipe = self.recipe(torch);
        let Some(limit) = recipe.torch_limit.take() else { return Ok(None) };
        let Some(environment) = self.find_variant(&recipe)? else { return Ok(None) };

        let installed = environment.packages.get("torch").map(|text| without_build(text));
        let is_too_new = installed.and_then(Version::parse) >= Version::parse(&limit);
        Ok((!is_too_new).then_some(environment))
    }

    fn state_folder(&self) -> PathBuf {
        self.store_context.root.join(".state")
    }

    /// Returns the acceptable sources of PyTorch's packages, best first.
    fn torch_candidates(&self) -> Vec<TorchBackend> {
        if !needs_torch(&self.requirements) {
            return vec![TorchBackend::Index];
        }
        let machine = self.store_context.machine;
        if let Some(named) = machine.text("UV_TORCH_BACKEND") {
            // uv detects AMD GPUs only if ROCm is installed on the machine.
            if named == "auto" && matches!(self.context.gpu, Gpu::Rocm { .. }) {
                return vec![TorchBackend::for_machine(&self.context.gpu, &self.requirements)];
            }
            return vec![TorchBackend::Named(named.to_owned())];
        }
        let uv_index = ["UV_DEFAULT_INDEX", "UV_INDEX_URL"];
        if self.store_context.pip.has_own_index()
            || uv_index.iter().any(|name| machine.get(name).is_some())
        {
            // A configured mirror takes precedence over PyTorch's index.
            return vec![TorchBackend::Index];
        }
        let for_machine = TorchBackend::for_machine(&self.context.gpu, &self.requirements);
        let required = TorchBackend::required_by(&self.requirements);
        required.into_iter().chain([for_machine, TorchBackend::Index]).collect()
    }

    fn choose_torch(
        &self,
        mut candidates: Vec<TorchBackend>,
        uv: Option<&Uv>,
        reporter: &mut Reporter<'_>,
    ) -> Result<TorchBackend, Error> {
        let Some(uv) = uv.filter(|uv| uv.has_torch_backend()) else {
            return Ok(TorchBackend::Index);
        };
        if candidates.len() > 1 {
            let setup = UvSetup::new(uv, &self.choice.interpreter, &self.store_context);
            if !torch_index::is_reachable(&setup, &self.state_folder(), reporter)? {
                return Ok(TorchBackend::Index);
            }
        }
        Ok(candidates.swap_remove(0))
    }

    fn may_fall_back(&self, torch: &TorchBackend) -> bool {
        !matches!(torch, TorchBackend::Index | TorchBackend::Named(_))
    }

    /// Returns uv if it is installed or can be fetched.
    fn uv(&self, reporter: &mut Reporter<'_>) -> Result<Option<Uv>, Error> {
        let folder = self.store_context.root.join(".tools");
        let finder = UvFinder {
            machine: self.store_context.machine,
            cancel: self.store_context.cancel,
            folder: &folder,
        };
        // Python can create an environment with only pip as quickly as uv could be fetched.
        if self.requirements.iter().all(|r| r.to_string() == "pip") {
            return finder.find();
        }
        match finder.provide(&self.choice.interpreter, reporter)? {
            Ok(uv) => Ok(Some(uv)),
            Err(problem) => {
                tracing::info!(%problem, "environments are built with pip");
                Ok(None)
            }
        }
    }

    /// Returns the Python to build with. Triton compiles against its headers on GPUs, so one that
    /// lacks them gives way to another of the same version, which leaves the recipe as it is.
    fn interpreter(&self, reporter: &mut Reporter<'_>) -> Result<Interpreter, Error> {
        let chosen = &self.choice.interpreter;
        let has_packages = self.requirements.iter().any(|package| package.name() != "pip");
        if chosen.has_headers || self.context.gpu == Gpu::None || !has_packages {
            return Ok(chosen.clone());
        }

        let context = &self.store_context;
        let find = || self.interpreters.with_headers(chosen, context.machine, context.cancel);
        let mut found = find()?;
        let version = PythonConstraint::Exactly(chosen.minor());
        if found.is_none()
            && python_download::fetch(Some(&version), Some(chosen), context, reporter)?
        {
            found = find()?;
        }
        Ok(found.unwrap_or_else(|| chosen.clone()))
    }

    /// Returns the environment for a recipe if it is already built and intact.
    fn find_built(&self, recipe: &Recipe) -> Result<Option<Environment>, Error> {
        let key = recipe.key();
        let folder = self.store_context.root.join(recipe.name());
        // Check first, so that a miss creates no state directory.
        if !Marker::exists(&folder)? {
            return Ok(None);
        }
        let lease = EnvironmentState::of(self.store_context.root, &key)?.lease()?;
        let marker = Marker::read(&folder)?.filter(|marker| marker.key == key);
        if !looks_intact(&folder) {
            return Ok(None);
        }
        Ok(marker.map(|marker| Environment::new(folder, marker, self.spec, lease)))
    }

    fn build_or_wait(
        &self,
        torch: &TorchBackend,
        uv: Option<&Uv>,
        reporter: &mut Reporter<'_>,
    ) -> Result<Environment, Error> {
        let recipe = self.recipe(torch);
        let state = EnvironmentState::of(self.store_context.root, &recipe.key())?;
        let requested_at = unix_nanos();
        let lock = BuildLock::acquire(&state.build_lock(), self.store_context.cancel, reporter)?;
        if let Some(environment) = self.find_built(&recipe)? {
            return Ok(environment);
        }

        if let Some(failed) = FailedBuild::read(&state).filter(|failed| failed.at > requested_at) {
            return Err(Error::FailedElsewhere {
                pid: failed.pid,
                message: failed.message,
                transient: failed.transient,
            });
        }

        let mut notices: Vec<String> = self.choice.notice.iter().cloned().collect();
        if Marker::exists(&self.store_context.root.join(recipe.name()))? {
            let notice = "the environment was damaged and is built again".to_owned();
            reporter.phase(Phase::Notice(notice.clone()));
            notices.push(notice);
        }

        let interpreter = self.interpreter(reporter)?;
        let build = Build {
            store_context: &self.store_context,
            lock: &lock,
            recipe: &recipe,
            requirements: &self.requirements,
            wanted: &self.wanted,
            check: &self.spec.check,
            cuda: matches!(self.context.gpu, Gpu::Cuda { .. }),
            torch,
            interpreter: &interpreter,
            uv,
            notices,
            installer: Installer::of(
                self.store_context.machine,
                self.store_context.root.join(recipe.name()),
            ),
        };

        let marker = match build.run(reporter) {
            Ok(marker) => marker,
            Err(error) => {
                // Do not record a failure that has a fallback, so that waiting callers can fall
                // back too.
                let has_fallback =
                    self.may_fall_back(torch) && matches!(error, Error::NoNetwork { .. });
                if !has_fallback {
                    FailedBuild::write(&state, &error);
                }
                return Err(error);
            }
        };

        // Take the lease before releasing the lock, so that the environment cannot be removed in
        // between.
        let lease = state.lease()?;
        drop(lock);
        let folder = self.store_context.root.join(recipe.name());
        let mut environment = Environment::new(folder, marker, self.spec, lease);
        environment.built_now = true;
        Ok(environment)
    }
}

impl FailedBuild {
    fn read(state: &EnvironmentState) -> Option<Self> {
        serde_json::from_slice(&fs::read(state.failure()).ok()?).ok()
    }

    fn write(state: &EnvironmentState, error: &Error) {
        // A cancellation is not a failure of the build, so the next caller should try again.
        if matches!(error, Error::Cancelled) {
            return;
        }
        let failed = Self {
            pid: std::process::id(),
            at: unix_nanos(),
            message: error.to_string(),
            transient: !error.is_permanent(),
        };
        // If the failure cannot be recorded, the waiting callers try the build themselves.
        if let Ok(json) = serde_json::to_vec(&failed) {
            let _ = write_atomic(&state.failure(), &json, Durability::Synced);
        }
    }
}

fn unix_nanos() -> u128 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.map_or(0, |d| d.as_nanos())
}
