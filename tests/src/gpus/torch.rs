//! Runs the CUDA build of torch on simulated GPUs. See `tests/scripts/gpus/README.md`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::CStr;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::Gpus;
use crate::binary::Outcome;
use crate::cache::install;
use crate::manifest::script_path;
use crate::port::free_port;

// The layout of `Account` in `simulator.h`, in bytes.
const CARD_SIZE: usize = 16;
const CARDS_SIZE: usize = 16 * CARD_SIZE;
const RANK_SIZE: usize = 32;
const COUNTER_NAME_SIZE: usize = 120;
const COUNTER_SIZE: usize = COUNTER_NAME_SIZE + 8;

/// Torch takes a UUID as a prefix, so it would find `GPU-1` ambiguous beside `GPU-10`.
const MAX_CARDS: u32 = 10;

/// A simulated node on whose GPUs one installation of torch can train.
#[derive(Debug)]
pub struct TorchOnGpus {
    gpus: Gpus,
    cards: u32,
    python: PathBuf,
    libraries: PathBuf,
}

/// What one process has asked of the simulated GPUs.
#[derive(Debug)]
pub struct GpuAccount {
    /// The value of `RANK` when it started CUDA, or an empty string.
    pub rank: String,
    /// The number of cards on which it has created a context.
    pub contexts: usize,
    counters: BTreeMap<String, i64>,
}

impl TorchOnGpus {
    /// Creates a node for the torch of an interpreter. Builds the libraries unless they are cached.
    ///
    /// # Panics
    /// Panics if there are more than ten cards, or if the libraries cannot be built.
    pub fn new(python: &Path, cards: u32) -> Self {
        assert!(cards <= MAX_CARDS, "a node for torch has at most {MAX_CARDS} cards");
        Self { gpus: Gpus::new(cards), cards, python: python.into(), libraries: build(python) }
    }

    /// Returns the node's GPUs, for an agent.
    pub fn gpus(&self) -> &Gpus {
        &self.gpus
    }

    /// Returns the interpreter.
    pub fn python(&self) -> &Path {
        &self.python
    }

    /// Returns the folder of the libraries that torch loads.
    pub fn libraries(&self) -> &Path {
        &self.libraries
    }

    /// Returns the variables that put a program on these GPUs. `run` names it for
    /// [`Self::accounts`].
    ///
    /// # Panics
    /// Panics if the node's directory is not writable.
    pub fn variables(&self, run: &str) -> Vec<(&'static str, String)> {
        let accounts = self.accounts_folder(run);
        fs::create_dir_all(&accounts).expect("the directory is writable");
        let libraries = self.libraries.display();
        vec![
            // Torch finds its own libcudart and libnccl through RPATH, which only this overrides.
            ("LD_PRELOAD", format!("{libraries}/libcuda.so.1")),
            ("LD_LIBRARY_PATH", format!("{libraries}:{}", self.gpus.libraries().display())),
            ("SIMGPU_CARDS", self.cards.to_string()),
            ("SIMGPU_ACCOUNTS", accounts.display().to_string()),
            ("OMP_NUM_THREADS", "1".into()),
        ]
    }

    /// Runs a script with two ranks under torchrun, without Muster.
    ///
    /// # Panics
    /// Panics if the interpreter cannot be started.
    pub fn torchrun(&self, run: &str, arguments: &[&str]) -> Outcome {
        let mut command = Command::new(&self.python);
        command.args(["-m", "torch.distributed.run", "--nproc-per-node=2"]);
        command.arg("--master-addr=127.0.0.1").arg(format!("--master-port={}", free_port()));
        command.args(arguments).envs(self.variables(run)).env_remove("CUDA_VISIBLE_DEVICES");
        Outcome::of(command.output().expect("the interpreter runs"))
    }

    /// Returns the accounts of all processes of a run that have created a context, ordered by rank.
    ///
    /// # Panics
    /// Panics if there has been no such run.
    pub fn accounts(&self, run: &str) -> Vec<GpuAccount> {
        let files = files_of(&self.accounts_folder(run));
        let read = |file| GpuAccount::decode(&fs::read(file).expect("the account is readable"));
        let mut accounts: Vec<_> = files.iter().map(read).collect();
        accounts.retain(|account| account.contexts > 0);
        accounts.sort_by(|one, other| one.rank.cmp(&other.rank));
        accounts
    }

    fn accounts_folder(&self, run: &str) -> PathBuf {
        self.gpus.path().join("accounts").join(run)
    }
}

impl GpuAccount {
    /// Returns the number of calls of a function, or a total such as `synchronizations`.
    pub fn count(&self, name: &str) -> i64 {
        self.counters.get(name).copied().unwrap_or(0)
    }

    fn decode(bytes: &[u8]) -> Self {
        let number = |field: &[u8]| i64::from_ne_bytes(*field.first_chunk().expect("a number"));
        let text = |field: &[u8]| {
            CStr::from_bytes_until_nul(field).expect("a string").to_string_lossy().into_owned()
        };
        let (cards, rest) = bytes.split_at(CARDS_SIZE);
        let (rank, counters) = rest.split_at(RANK_SIZE);
        let counters = counters.chunks(COUNTER_SIZE).filter(|counter| counter[0] != 0);
        Self {
            rank: text(rank),
            contexts: cards.chunks(CARD_SIZE).filter(|card| number(card) != 0).count(),
            counters: counters.map(|it| (text(it), number(&it[COUNTER_NAME_SIZE..]))).collect(),
        }
    }
}

/// Returns the folder of the libraries for an interpreter. They are rebuilt when their sources or
/// torch have changed.
fn build(python: &Path) -> PathBuf {
    let mut locate = Command::new(python);
    locate.args(["-c", "import importlib.util; print(importlib.util.find_spec('torch').origin)"]);
    let origin = Outcome::of(locate.output().expect("the interpreter runs")).ok().stdout;
    let torch = Path::new(origin.trim()).parent().expect("torch is a package");

    let sources = PathBuf::from(script_path("gpus/torch"));
    let mut inputs = DefaultHasher::new();
    for file in files_of(&sources).into_iter().chain([torch.join("version.py")]) {
        fs::read(file).expect("the file is readable").hash(&mut inputs);
    }
    let environment = python.ancestors().nth(2).and_then(Path::file_name).expect("an environment");
    let name = format!("gpus-for-{}", environment.display());
    let Ok(folder) = install(&name, &inputs.finish().to_string(), |folder| {
        let mut script = Command::new(sources.join("build.sh"));
        Outcome::of(script.arg(torch).arg(folder).output().expect("bash runs")).ok();
        Ok::<(), Infallible>(())
    });
    folder
}

fn files_of(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder exists");
    let mut files: Vec<_> = entries.map(|it| it.expect("the folder is readable").path()).collect();
    files.sort();
    files
}
