//! Compiles an environment's modules to bytecode while it is already in use.
//!
//! Compiling all modules takes longer than installing them, and a job imports few of them, so a
//! build does not wait for it. It cannot be left to Python either: a job that may not write to the
//! environment would compile its imports at every start.
//!
//! A Python process of the lowest priority compiles one file at a time, as the installer's account
//! if installers are confined. It runs no code of the packages, and this process writes its
//! results. An interrupted compilation continues with the files that are missing.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_privileges::spawn_group;

use crate::environment::Environment;
use crate::error::Error;
use crate::installer::Installer;
use crate::lock::BuildLock;
use crate::machine::Machine;
use crate::marker::Marker;
use crate::usage::EnvironmentState;

const COMPILER_SCRIPT: &str = include_str!("../../../python/scripts/compile_bytecode.py");

/// Bytecode is written to this file in the environment, and then moved into place.
const TEMPORARY_FILE: &str = ".bytecode.tmp";

/// The exclusive right to compile one environment. It does not keep the environment from being
/// removed.
#[derive(Debug)]
pub struct Compilation {
    machine: Machine,
    path: PathBuf,
    /// Open, because a new build, which its installer controls, may take the path.
    folder: File,
    marker: Marker,
    _lock: BuildLock,
}

impl Compilation {
    pub(crate) fn claim(
        root: &Path,
        machine: &Machine,
        environment: &Environment,
    ) -> Result<Option<Self>, Error> {
        if !environment.needs_bytecode {
            return Ok(None);
        }
        let state = EnvironmentState::of(root, &environment.key)?;
        let Some(lock) = BuildLock::try_acquire(&state.bytecode_lock())? else {
            return Ok(None);
        };

        let path = environment.path.clone();
        let folder = File::open(&path).map_err(Error::io("open", &path))?;
        // Another process may have finished before the lock was taken.
        let marker = Marker::read(&muster_disk::descriptor_path(&folder))?
            .filter(|marker| marker.needs_bytecode);
        let machine = machine.clone();
        Ok(marker.map(|marker| Self { machine, path, folder, marker, _lock: lock }))
    }

    /// Compiles all modules and records the environment's new size. Ends early if the environment
    /// is removed.
    pub fn run(mut self) -> Result<(), Error> {
        let installer = Installer::of(&self.machine, self.path.clone());
        if let Some(installer) = &installer {
            // The id may have been used by a build whose agent was killed.
            installer.stop()?;
        }

        let compiled = self.compile_all(installer.as_ref());
        if self.is_removed() {
            return Ok(());
        }
        compiled.map_err(Error::io("compile the modules of", &self.path))?;

        let folder = muster_disk::descriptor_path(&self.folder);
        self.marker.needs_bytecode = false;
        self.marker.measure(&folder);
        self.marker.write(&folder)
    }

    fn compile_all(&self, installer: Option<&Installer>) -> io::Result<()> {
        let folder = muster_disk::descriptor_path(&self.folder);
        let mut compiler = self.start_compiler(installer)?;

        for source in sources(&folder)? {
            let answer = compiler.compile(&self.path.join(&source));
            if self.is_removed() {
                break;
            }
            match answer {
                Ok(bytecode) if bytecode.is_empty() => {}
                Ok(bytecode) => write(&folder, &source, &compiler.cache_tag, &bytecode)?,
                // One source that crashes Python must not keep the others from being compiled.
                Err(error) => {
                    tracing::debug!(%error, source = %source.display(), "it is not compiled");
                    compiler = self.start_compiler(installer)?;
                }
            }
        }
        Ok(())
    }

    fn start_compiler(&self, installer: Option<&Installer>) -> io::Result<Compiler> {
        let mut variables = self.machine.for_tools();
        if let Some(installer) = installer {
            variables = installer.variables(&variables);
        }

        // A package can replace the environment's Python, or add `.pth` files that it would run.
        let mut command = Command::new(&self.marker.interpreter.program);
        command
            .args(["-I", "-S", "-c", COMPILER_SCRIPT])
            .env_clear()
            .envs(variables)
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let process = match installer {
            Some(installer) => spawn_group(&mut command, Some(installer.confinement()))?,
            // The script starts a session, which the leader of a process group cannot do.
            None => command.spawn()?,
        };
        let mut compiler = Compiler { process, cache_tag: String::new() };
        compiler.cache_tag = String::from_utf8(compiler.receive()?).map_err(io::Error::other)?;
        Ok(compiler)
    }

    fn is_removed(&self) -> bool {
        match (self.folder.metadata(), fs::metadata(&self.path)) {
            (Ok(opened), Ok(current)) => opened.ino() != current.ino(),
            _ => true,
        }
    }
}

/// A process that runs [`COMPILER_SCRIPT`]. It exits when its input closes, so it does not outlive
/// a parent that is killed.
struct Compiler {
    process: Child,
    /// Such as `cpython-311`.
    cache_tag: String,
}

impl Compiler {
    /// Returns the content of a source's bytecode file. It is empty if there is nothing to write.
    fn compile(&mut self, source: &Path) -> io::Result<Vec<u8>> {
        let path = source.as_os_str().as_bytes();
        let length = u32::try_from(path.len()).map_err(io::Error::other)?;
        let input = self.process.stdin.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        input.write_all(&[&length.to_le_bytes(), path].concat())?;
        self.receive()
    }

    fn receive(&mut self) -> io::Result<Vec<u8>> {
        let output = self.process.stdout.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        let mut length = [0; 4];
        output.read_exact(&mut length)?;
        let mut message = vec![0; u32::from_le_bytes(length) as usize];
        output.read_exact(&mut message)?;
        Ok(message)
    }
}

impl Drop for Compiler {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.process.wait();
    }
}

/// Returns the Python sources of an environment, relative to it. Links are not followed.
fn sources(environment: &Path) -> io::Result<Vec<PathBuf>> {
    let is_library = |path: &Path| path.starts_with("lib") || path.starts_with("lib64");
    let mut sources = Vec::new();
    for entry in muster_disk::walk_inside(environment).enter_if(is_library) {
        let muster_disk::WalkEntry { relative: path, metadata, .. } = entry?;
        if is_library(&path) && metadata.is_file() && path.extension() == Some(OsStr::new("py")) {
            sources.push(path);
        }
    }
    Ok(sources)
}

/// Writes the bytecode of `source` where Python looks for it, readable for every account.
fn write(environment: &Path, source: &Path, cache_tag: &str, bytecode: &[u8]) -> io::Result<()> {
    let cache = environment.join(source).with_file_name("__pycache__");
    match fs::create_dir(&cache) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    if !fs::symlink_metadata(&cache)?.is_dir() {
        return Ok(());
    }
    fs::set_permissions(&cache, Permissions::from_mode(0o755))?;

    let temporary = environment.join(TEMPORARY_FILE);
    let _ = fs::remove_file(&temporary);
    let mut file = File::create_new(&temporary)?;
    file.write_all(bytecode)?;
    file.set_permissions(Permissions::from_mode(0o644))?;

    let name = source.with_extension(format!("{cache_tag}.pyc"));
    fs::rename(&temporary, cache.join(name.file_name().unwrap_or_default()))
}
