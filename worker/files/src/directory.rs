//! The layout of the data directory.
//!
//! ```text
//! lock                            held by the agent that uses the directory
//! replicas/<job uid>-<rank>-a<attempt>g<generation>/
//!                                 one replica in one generation
//! claims/<namespace>/<claim>/     PersistentVolumeClaims (default location)
//! logs/<job uid>/<role>-<index>.g<generation>.log
//!                                 a replica's output; stays when the replica is removed
//! logs/<job uid>/outputs.json     what a run in place has written in the user's folder
//! logs/<job uid>/kept/            copies of those files
//! logs/<job uid>/.muster-saved/   their versions from before restarts
//! in-place/                       by folder: the digests of its sources, and who has written what
//! folders/<job uid>/copy/<name>/  the folder that was sent for a job; stays as long as its logs
//! folders/<job uid>/*.json        the job's starts on this node, and the files of its last merge
//! folders/<job uid>/trial/        the checkpoints of a trial; stay as long as its logs
//! folders/<job uid>/tmp/<role>-<index>/
//!                                 what a replica left in its `/tmp`; stays as long as its logs
//! outgoing/<job uid>/             a job's entry of `folders`, while another takes its place
//! gathered-claims/<namespace>/<claim> the files that the claim's own node has gathered from here
//! claim-merges/<job uid>/<claim>/ when the job has used a claim, and the files of its last merge
//! bases/<digest>-<uid>-<suffix>/  an unpacked folder that the copies of several jobs share
//! base-users/<job uid>/           which base a job's copy uses, and how
//! mount-points.json               where jobs have found other file systems
//! parts/                          cached parts of sent folders
//! kernels/<digest>/               what `torch.compile` and Triton have compiled
//! models/                         the cache of models
//! modules/<random name>/          a copy of the Python module, to which replicas have links
//! warm/                           the program and the sockets of fork servers
//! accounts/<job uid>              the account that a job runs as; stays as long as its logs
//! homes/<uid>/                    the home of an account that has no other
//! orphaned/<name>.<time>/         files that no job accounts for
//! ```

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use muster_model::{Generation, LaunchSpec, NAMESPACE_IDS, Uid};
use muster_shim::machine::socket;
use muster_shim::record::{CONTROL_SOCKET, EXEC_SOCKET};
use rustix::fs::{CWD, FlockOperation, Mode, OFlags, flock, openat};

/// The default directory for claims.
pub const CLAIMS: &str = "claims";
/// Exists only if an agent has isolated users with this data directory.
pub const ACCOUNTS_DIR: &str = "accounts";
/// Has a list for each claim, in a directory for each namespace.
pub const GATHERED_CLAIMS_DIR: &str = "gathered-claims";
const HOMES_DIR: &str = "homes";
const OUTGOING_DIR: &str = "outgoing";

/// Returns the highest id of a namespace's account that has a home in a data directory.
pub fn highest_account(data: &Path) -> io::Result<Option<u32>> {
    let homes = muster_disk::entries(&data.join(HOMES_DIR))?.into_iter();
    let ids = homes.filter_map(|home| home.file_name().to_str()?.parse().ok());
    Ok(ids.filter(|id| NAMESPACE_IDS.contains(id)).max())
}

/// An agent's data directory.
#[derive(Debug, Clone)]
pub struct DataDirectory(PathBuf);

impl DataDirectory {
    /// Opens the directory, and creates it if it is missing.
    pub fn open(path: &Path) -> io::Result<Self> {
        for subdirectory in ["replicas", "logs", CLAIMS] {
            muster_disk::create_private_dir(&path.join(subdirectory))?;
        }
        fs::canonicalize(path).map(Self)
    }

    /// Refers to a directory that is open already.
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Locks the directory until the result is dropped. Returns `None` if another process holds the
    /// lock.
    pub fn lock(&self) -> io::Result<Option<OwnedFd>> {
        let flags = OFlags::CREATE | OFlags::RDWR | OFlags::CLOEXEC;
        let path = self.0.join("lock");
        let file = openat(CWD, path, flags, Mode::RUSR | Mode::WUSR)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub fn replicas(&self) -> PathBuf {
        self.0.join("replicas")
    }

    pub fn replica(&self, name: &str) -> PathBuf {
        self.replicas().join(name)
    }

    pub fn logs(&self) -> PathBuf {
        self.0.join("logs")
    }

    pub fn logs_of(&self, job: &Uid) -> PathBuf {
        self.logs().join(&job.0)
    }

    pub fn folder_of(&self, job: &Uid) -> PathBuf {
        self.0.join("folders").join(&job.0)
    }

    /// Swaps a job's folder with another directory on the same file system.
    pub fn exchange_folder(&self, job: &Uid, other: &Path) -> io::Result<()> {
        if muster_disk::try_exchange(other, &self.folder_of(job))? {
            return Ok(());
        }
        self.exchange_folder_in_steps(job, other)
    }

    fn exchange_folder_in_steps(&self, job: &Uid, other: &Path) -> io::Result<()> {
        let folder = self.folder_of(job);
        let outgoing = self.0.join(OUTGOING_DIR).join(&job.0);
        muster_disk::create_private_dir(&self.0.join(OUTGOING_DIR))?;
        fs::rename(&folder, &outgoing)?;
        if let Err(error) = fs::rename(other, &folder) {
            return fs::rename(&outgoing, &folder).and(Err(error));
        }
        fs::rename(&outgoing, other)
    }

    /// Leaves each job whose exchange was interrupted with one whole folder.
    pub fn recover_exchanges(&self) -> io::Result<()> {
        for outgoing in muster_disk::entries(&self.0.join(OUTGOING_DIR))? {
            let job = Uid(outgoing.file_name().to_string_lossy().into_owned());
            match muster_disk::rename_new(&outgoing.path(), &self.folder_of(&job)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    // The job has the new folder, and the next start tries again.
                    let _ = muster_disk::remove_tree(&outgoing.path());
                }
                restored => restored?,
            }
        }
        Ok(())
    }

    /// The directory with a job's copy of its folder, and with what the job writes next to it.
    pub fn copies_of(&self, job: &Uid) -> PathBuf {
        self.folder_of(job).join("copy")
    }

    /// The lists of the files that the nodes of claims have gathered from this one.
    pub(crate) fn gathered_claims(&self) -> PathBuf {
        self.0.join(GATHERED_CLAIMS_DIR)
    }

    pub fn claim_merges(&self) -> PathBuf {
        self.0.join("claim-merges")
    }

    pub fn claim_merges_of(&self, job: &Uid) -> PathBuf {
        self.claim_merges().join(&job.0)
    }

    pub fn in_place(&self) -> PathBuf {
        self.0.join("in-place")
    }

    pub fn bases(&self) -> PathBuf {
        self.0.join("bases")
    }

    pub fn base_users(&self) -> PathBuf {
        self.0.join("base-users")
    }

    pub fn trial_folder_of(&self, job: &Uid) -> PathBuf {
        self.folder_of(job).join("trial")
    }

    pub fn kept_tmp_of(&self, job: &Uid) -> PathBuf {
        self.folder_of(job).join("tmp")
    }

    pub fn modules(&self) -> PathBuf {
        self.0.join("modules")
    }

    pub fn accounts(&self) -> PathBuf {
        self.0.join(ACCOUNTS_DIR)
    }

    pub fn account_of(&self, job: &Uid) -> PathBuf {
        self.accounts().join(&job.0)
    }

    pub fn home_of(&self, uid: u32) -> PathBuf {
        self.0.join(HOMES_DIR).join(uid.to_string())
    }

    pub fn log(&self, job: &Uid, short_name: &str, generation: Generation) -> PathBuf {
        self.logs_of(job).join(format!("{short_name}.g{generation}.log"))
    }
}

/// The name of a replica's directory.
pub fn name(spec: &LaunchSpec) -> String {
    format!("{}-{}-{}", spec.job_uid, spec.id.rank, spec.fence)
}

/// Whether `text` is safe to use as a path component.
pub fn is_safe_component(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    !text.is_empty() && text.len() <= 200 && !text.starts_with('.') && text.chars().all(is_allowed)
}

/// Creates a replica's socket.
pub fn listen(directory: &Path) -> io::Result<UnixListener> {
    socket::listen(directory, CONTROL_SOCKET)
}

/// Connects to a replica's shim.
pub fn connect(directory: &Path) -> io::Result<UnixStream> {
    socket::connect(directory, CONTROL_SOCKET)
}

/// Connects to the exec socket of a replica's shim.
pub fn connect_exec(directory: &Path) -> io::Result<UnixStream> {
    socket::connect(directory, EXEC_SOCKET)
}

#[cfg(test)]
mod tests {
    use muster_tests::until;

    use super::*;

    #[test]
    fn a_socket_may_lie_deep() {
        let folder = tempfile::tempdir().unwrap();
        let deep = folder.path().join("x".repeat(100)).join("y".repeat(100));
        muster_disk::create_private_dir(&deep).unwrap();
        let listener = listen(&deep).unwrap();
        assert!(connect(&deep).is_ok());
        drop(listener);
        let refused = || connect(&deep).err().map(|error| error.kind());
        // A process that another test is spawning may briefly hold a copy of the socket.
        until("nobody listens", || {
            refused().filter(|kind| *kind == io::ErrorKind::ConnectionRefused)
        });
    }

    #[test]
    fn only_one_may_hold_a_data_directory() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDirectory::open(folder.path()).unwrap();
        let held = data.lock().unwrap();
        assert!(held.is_some());
        assert!(data.lock().unwrap().is_none());
        drop(held);
        until("it is free", || data.lock().unwrap());
    }

    #[test]
    fn a_job_has_one_whole_folder_wherever_an_exchange_in_steps_ends() {
        let root = tempfile::tempdir().unwrap();
        let data = DataDirectory::open(root.path()).unwrap();
        let job = Uid("job".into());
        let folder = data.folder_of(&job);
        let arrived = root.path().join("arrived");
        let outgoing = root.path().join("outgoing/job");
        fs::create_dir_all(folder.join("own")).unwrap();
        fs::create_dir_all(arrived.join("union")).unwrap();

        assert!(data.exchange_folder_in_steps(&job, &root.path().join("missing")).is_err());
        assert!(folder.join("own").exists());

        fs::rename(&folder, &outgoing).unwrap();
        data.recover_exchanges().unwrap();
        assert!(folder.join("own").exists());

        data.exchange_folder_in_steps(&job, &arrived).unwrap();
        assert!(folder.join("union").exists() && arrived.join("own").exists());

        fs::rename(&arrived, &outgoing).unwrap();
        data.recover_exchanges().unwrap();
        assert!(folder.join("union").exists() && !outgoing.exists());
    }

    #[test]
    fn parts_of_paths_are_plain() {
        assert!(is_safe_component("0b7e6f3a-1234"));
        for bad in ["", "..", ".hidden", "a/b", "a b", &"x".repeat(201)] {
            assert!(!is_safe_component(bad), "{bad}");
        }
    }
}
