//! Builds one environment under its build lock.
//!
//! The build runs in the final directory, because a virtual environment cannot be moved: its
//! scripts and configuration contain its path. An existing directory without a marker is left over
//! from a killed build. It is discarded, which is cheap because uv or pip has cached the downloads.

mod versions;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use muster_disk::FileSystem;

use crate::cancel::Cancel;
use crate::check::{Check, CheckResult};
use crate::cuda;
use crate::error::{Error, Output};
use crate::installer::Installer;
use crate::interpreter::Interpreter;
use crate::inventory::discard;
use crate::lock::BuildLock;
use crate::machine::{Machine, Variables};
use crate::marker::Marker;
use crate::output::{Failure, InstallerOutput};
use crate::pip_config::PipConfig;
use crate::progress::{Phase, Reporter};
use crate::recipe::{Recipe, TorchBackend};
use crate::requirement::Requirement;
use crate::tested::VersionList;
use crate::tool::{Event, Tool, ToolExit};
use crate::uv::Uv;
use versions::Resolver;
pub(crate) use versions::Wanted;

/// A build does not start with less free space than this. The smallest environment takes 10 MB.
const MIN_FREE_BYTES: u64 = 50_000_000;

const REQUIREMENTS_FILE: &str = "requirements.txt";
const CONSTRAINTS_FILE: &str = "constraints.txt";
const CUDA_CONSTRAINTS_FILE: &str = "constraints-cuda.txt";
const NO_DEPS_FILE: &str = "requirements-no-deps.txt";
const INSTALLING: &str = "installing the packages";

/// Packages that are installed together.
#[derive(Clone)]
struct Batch {
    /// Their requirements file.
    file: OsString,
    options: Vec<OsString>,
}

/// A uv program with the interpreter and variables to run it for a store.
pub(crate) struct UvSetup<'a> {
    pub(crate) uv: &'a Uv,
    pub(crate) interpreter: &'a Interpreter,
    pub(crate) variables: Variables,
    pub(crate) cancel: &'a Cancel,
}

impl<'a> UvSetup<'a> {
    pub(crate) fn new(
        uv: &'a Uv,
        interpreter: &'a Interpreter,
        store_context: &StoreContext<'a>,
    ) -> Self {
        let mut variables = store_context.for_uv();
        variables.insert("UV_PYTHON_DOWNLOADS".into(), "never".into());
        Self { uv, interpreter, variables, cancel: store_context.cancel }
    }
}

/// Returns a uv cache inside the store if the user has no home directory or the default cache is on
/// another file system, such as NFS. uv links files from its cache, which requires a single
/// file system.
fn store_local_cache(machine: &Machine, root: &Path) -> Option<PathBuf> {
    if machine.get("UV_CACHE_DIR").is_some() {
        return None;
    }
    let local_cache = root.join(".cache/uv");
    let Some(default_cache) = machine.folder("XDG_CACHE_HOME", ".cache") else {
        return Some(local_cache);
    };
    let device = |path: &Path| {
        let existing = path.ancestors().find_map(|path| fs::metadata(path).ok());
        existing.map(|metadata| metadata.dev())
    };
    (device(&default_cache) != device(root)).then_some(local_cache)
}

/// The state that all steps of a build share.
pub(crate) struct StoreContext<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) pip: &'a PipConfig,
    pub(crate) root: &'a Path,
    pub(crate) cancel: &'a Cancel,
}

impl StoreContext<'_> {
    /// Returns the environment variables for running uv.
    pub(crate) fn for_uv(&self) -> Variables {
        let mut variables = self.machine.for_tools();
        variables.extend(self.pip.for_uv(self.machine));
        variables.insert("UV_NO_PROGRESS".into(), "1".into());
        if let Some(cache) = store_local_cache(self.machine, self.root) {
            variables.insert("UV_CACHE_DIR".into(), cache.into());
        }
        variables
    }
}

/// The inputs of one build.
pub(crate) struct Build<'a> {
    pub(crate) store_context: &'a StoreContext<'a>,
    pub(crate) lock: &'a BuildLock,
    pub(crate) recipe: &'a Recipe,
    pub(crate) requirements: &'a [Requirement],
    pub(crate) wanted: &'a Wanted<'a>,
    /// The modules that the spec requires to be importable.
    pub(crate) check: &'a [String],
    /// Whether TensorFlow and Paddle should find a GPU.
    pub(crate) cuda: bool,
    pub(crate) torch: &'a TorchBackend,
    pub(crate) interpreter: &'a Interpreter,
    pub(crate) uv: Option<&'a Uv>,
    pub(crate) notices: Vec<String>,
    /// The account that the tools run as, if not this process's user.
    pub(crate) installer: Option<Installer>,
}

impl Build<'_> {
    /// Builds the environment. On failure, the partial build is removed.
    pub(crate) fn run(mut self, reporter: &mut Reporter<'_>) -> Result<Marker, Error> {
        let folder = self.store_context.root.join(self.recipe.name());
        discard(self.store_context.root, &folder)?;
        let available = FileSystem::of(self.store_context.root)
            .map_err(Error::io("measure the free space of", self.store_context.root))?
            .available;
        if available < MIN_FREE_BYTES {
            return Err(Error::NoSpace {
                root: self.store_context.root.to_owned(),
                available,
                output: Output::default(),
            });
        }
        reporter.watch(&folder);
        let built = self.run_steps(&folder, reporter);
        if built.is_err() {
            let _ = self.installer.as_ref().map(Installer::stop);
            // Report the build error. If the cleanup fails, the next build repeats it.
            let _ = discard(self.store_context.root, &folder);
        }
        built
    }

    fn run_steps(&mut self, folder: &Path, reporter: &mut Reporter<'_>) -> Result<Marker, Error> {
        let start = reporter.elapsed();
        self.installer.as_ref().map_or(Ok(()), Installer::create_folder)?;
        let builder = match self.uv {
            Some(uv) => self.build_with_uv(uv, folder, reporter)?,
            None => self.build_with_pip(folder, reporter)?,
        };

        let CheckResult { packages, notice } = Check {
            folder,
            requirements: self.requirements,
            modules: self.check,
            // An installer cannot open GPUs.
            cuda: self.cuda && self.installer.is_none(),
            variables: &self.tool_variables(&self.store_context.machine.for_tools()),
            confinement: self.installer.as_ref().map(Installer::confinement),
            cancel: self.store_context.cancel,
            lock: self.lock,
        }
        .run(reporter)?;

        if let Some(installer) = &self.installer {
            installer.publish(&self.interpreter.program)?;
        }
        let notices: Vec<String> =
            notice.into_iter().chain(self.wanted.notice(&packages)).collect();
        for notice in &notices {
            reporter.phase(Phase::Notice(notice.clone()));
        }

        reporter.phase(Phase::Syncing);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let took = reporter.elapsed().saturating_sub(start);
        let mut marker = Marker {
            key: self.recipe.key(),
            recipe: self.recipe.clone(),
            interpreter: self.interpreter.clone(),
            builder,
            packages,
            size: 0,
            linked: Default::default(),
            created: now.map_or(0, |d| d.as_secs()),
            took: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            notices,
            needs_bytecode: true,
        };
        marker.measure(folder);

        self.store_context.cancel.check()?;
        marker.write(folder)?;

        // The caller's notices are not stored, because they do not concern later jobs.
        marker.notices.splice(..0, std::mem::take(&mut self.notices));
        Ok(marker)
    }

    fn build_with_uv(
        &self,
        uv: &Uv,
        folder: &Path,
        reporter: &mut Reporter<'_>,
    ) -> Result<String, Error> {
        let setup = UvSetup::new(uv, self.interpreter, self.store_context);
        reporter.phase(Phase::Creating);
        let mut create: Vec<OsString> =
            ["venv", "--no-project", "--python"].map(Into::into).to_vec();
        if self.installer.is_some() {
            create.insert(1, "--allow-existing".into());
        }

        create.push(self.interpreter.program.clone().into());
        create.push(folder.into());
        let step = "creating the environment";
        self.run_tool(step, &uv.program, create, &setup.variables, reporter)?;

        let mut options: Vec<OsString> = vec!["--python".into(), folder.join("bin/python").into()];
        options.extend(self.store_context.pip.arguments_for_uv());

        let mut variables = setup.variables;
        let backend = match self.torch {
            TorchBackend::Index => None,
            TorchBackend::Cpu => Some("cpu"),
            TorchBackend::Cuda { driver } => {
                // Pass the known driver version, so that uv does not query the driver again.
                variables.insert("UV_CUDA_DRIVER_VERSION".into(), driver.into());
                Some("auto")
            }
            TorchBackend::Rocm { architecture } => {
                // A CUDA driver would take precedence.
                variables.remove(OsStr::new("UV_CUDA_DRIVER_VERSION"));
                variables.insert("UV_AMD_GPU_ARCHITECTURE".into(), architecture.into());
                Some("auto")
            }
            TorchBackend::Build(name) | TorchBackend::Named(name) => Some(name.as_str()),
        };
        if let Some(backend) = backend {
            options.extend(["--torch-backend".into(), backend.into()]);
        }

        reporter.phase(Phase::Resolving);
        let resolver = Resolver { build: self, uv, folder, options, variables };
        let installed =
            self.install(folder, self.requirements, |batch| resolver.install(batch, reporter));
        match installed {
            // The only requirement is pip, which Python bundles.
            Err(Error::NoNetwork { .. }) if self.needs_only_pip() && self.interpreter.has_venv => {
                discard(self.store_context.root, folder)?;
                self.installer.as_ref().map_or(Ok(()), Installer::create_folder)?;
                self.build_with_pip(folder, reporter)
            }
            Err(error) => Err(error),
            Ok(()) => Ok(format!("uv {}", uv.version)),
        }
    }

    fn build_with_pip(&self, folder: &Path, reporter: &mut Reporter<'_>) -> Result<String, Error> {
        if !self.interpreter.has_venv {
            return Err(Error::NoVenv { python: self.interpreter.program.clone() });
        }
        let variables = self.store_context.machine.for_tools();
        reporter.phase(Phase::Creating);
        let mut create: Vec<OsString> = ["-m", "venv"].map(Into::into).to_vec();
        create.push(folder.into());
        let step = "creating the environment";
        let program = &self.interpreter.program;
        self.run_tool(step, program, create, &variables, reporter)?;
        if !self.needs_only_pip() {
            let wanted: Vec<Requirement> = self
                .requirements
                .iter()
                // `python -m venv` has already installed pip.
                .filter(|requirement| requirement.to_string() != "pip")
                .cloned()
                .collect();
            let install = ["-m", "pip", "install", "--no-compile", "--progress-bar", "off"]
                .map(OsString::from);
            reporter.phase(Phase::Resolving);
            let python = folder.join("bin/python");
            self.install(folder, &wanted, |batch| {
                self.install_with_pip(folder, batch, |arguments| {
                    let arguments = [install.to_vec(), arguments].concat();
                    self.run_tool(INSTALLING, &python, arguments, &variables, reporter)
                })
            })?;
        }
        Ok("pip".to_owned())
    }

    fn needs_only_pip(&self) -> bool {
        self.requirements.iter().all(|requirement| requirement.to_string() == "pip")
    }

    /// Calls `installer` for each batch of `list`. It prefers a torch that the
    /// machine's GPUs can run.
    fn install(
        &self,
        folder: &Path,
        list: &[Requirement],
        mut installer: impl FnMut(&Batch) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for mut batch in self.write_requirements(folder, list)? {
            if let Some(limit) = self.recipe.cuda_limit {
                let lines = cuda::constraints(limit);
                let file = self.write_input(folder, CUDA_CONSTRAINTS_FILE, &lines)?;
                batch.options.extend(["-c".into(), file]);
            }
            if let Some(limit) = &self.recipe.torch_limit {
                let file =
                    self.write_input(folder, CONSTRAINTS_FILE, &format!("torch<{limit}\n"))?;
                let mut limited = batch.clone();
                limited.options.extend(["-c".into(), file]);
                match installer(&limited) {
                    Ok(()) => continue,
                    // The packages need a newer torch, or their older versions do not build. That
                    // torch still serves jobs without GPUs.
                    Err(Error::Unsatisfiable { .. } | Error::Tool { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            installer(&batch)?;
        }
        Ok(())
    }

    /// Writes the requirements to files, one for each run of the installer.
    fn write_requirements(&self, folder: &Path, list: &[Requirement]) -> Result<Vec<Batch>, Error> {
        // uv settles packages in this order, so that no tested version holds back the user's.
        let mut list = list.to_vec();
        list.sort_by_key(|package| self.wanted.tested.contains(package));

        let mut batches = Vec::new();
        for (name, no_deps) in [(REQUIREMENTS_FILE, false), (NO_DEPS_FILE, true)] {
            let batch = list.iter().filter(|package| package.skips_dependencies() == no_deps);
            let lines: String = batch.map(|requirement| format!("{requirement}\n")).collect();
            if lines.is_empty() {
                continue;
            }
            let options = if no_deps { vec!["--no-deps".into()] } else { Vec::new() };
            batches.push(Batch { file: self.write_input(folder, name, &lines)?, options });
        }
        Ok(batches)
    }

    /// Writes a file for the installer, and returns its path. It follows no link that the code of a
    /// package has left there.
    fn write_input(&self, folder: &Path, name: &str, text: &str) -> Result<OsString, Error> {
        let path = folder.join(name);
        let write = || {
            muster_disk::optional(&path, fs::remove_file(&path))?;
            let mut file = fs::File::create_new(&path)?;
            if self.installer.is_some() {
                fchown(&file, Some(fs::metadata(folder)?.uid()), None)?;
            }
            file.write_all(text.as_bytes())
        };
        write().map_err(Error::io("write", &path))?;
        Ok(path.into())
    }

    fn tool_variables(&self, variables: &Variables) -> Variables {
        match &self.installer {
            Some(installer) => installer.variables(variables),
            None => variables.clone(),
        }
    }

    /// Returns the versions that the tool has printed, as `uv pip compile` does.
    fn run_tool(
        &self,
        step: &'static str,
        program: &Path,
        arguments: Vec<OsString>,
        variables: &Variables,
        reporter: &mut Reporter<'_>,
    ) -> Result<VersionList, Error> {
        let mut output = InstallerOutput::default();
        let mut printed = VersionList::default();
        let exit: ToolExit = Tool {
            program,
            arguments,
            variables: &self.tool_variables(variables),
            folder: self.store_context.root,
            cancel: self.store_context.cancel,
            lock: Some(self.lock),
            timeout: None,
            confinement: self.installer.as_ref().map(Installer::confinement),
        }
        .run(&mut |event| match event {
            Event::Line(line) => match output.parse_line(line) {
                Some(phase) => reporter.phase(phase),
                None => {
                    printed.add_lines(line);
                    reporter.tick();
                }
            },
            Event::Tick => reporter.tick(),
        })?;
        if exit.success() {
            return Ok(printed);
        }

        let failure = Failure {
            step,
            exit,
            requirements: self.requirements,
            python: self.interpreter.minor(),
            root: self.store_context.root,
        };

        Err(failure.into_error())
    }
}
