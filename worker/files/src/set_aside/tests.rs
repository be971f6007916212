use std::fs::{self, File, Permissions};
use std::os::unix::fs::{
    MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown, symlink,
};

use muster_outputs::RESTART_COPIES;
use muster_tests::{skip, until};
use rustix::fs::OFlags;
use rustix::process::{Uid, geteuid};
use rustix::thread::set_thread_res_uid;
use tempfile::TempDir;

use super::snapshots::{KEPT_DAYS, LOCK_FILE, MIN_DEFERRED_BYTES};
use super::written::{DATA_SET_ENTRIES, WrittenFile};
use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const OTHER_ID: u32 = 54_321;

/// The folder of a job that first started an hour ago.
struct Folder {
    directory: TempDir,
    since: SystemTime,
}

impl Folder {
    fn new() -> Self {
        Self { directory: TempDir::new().unwrap(), since: SystemTime::now() - HOUR }
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Overwrites a file in place, as `torch.save` does.
    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn set_modified(&self, name: impl AsRef<Path>, time: SystemTime) {
        File::open(self.path(name)).unwrap().set_modified(time).unwrap();
    }

    fn task(&self, job: &str, generation: u32) -> Task {
        Task {
            folder: self.directory.path().to_owned(),
            job: job.to_owned(),
            replica: "worker-0".to_owned(),
            generation: Generation(generation),
            since: self.since,
            sent: None,
            agent_data: self.path("agent"),
            is_only_writer: true,
        }
    }

    fn restart(&self, job: &str, generation: u32) -> Result<Outcome, Error> {
        let task = self.task(job, generation);
        let (outcome, unfinished) = task.begin()?;
        unfinished.map_or(Ok(()), Unfinished::finish)?;
        Ok(outcome)
    }

    /// Restarts the job `train`, and returns its snapshot.
    fn snapshot(&self, generation: u32) -> PathBuf {
        self.path(self.restart("train", generation).unwrap().snapshot.unwrap())
    }
}

#[test]
fn a_copy_survives_an_overwrite_in_place_and_the_original_stays() {
    let folder = Folder::new();
    folder.write("out/ckpt.pt", "250");
    fs::set_permissions(folder.path("out"), Permissions::from_mode(0o700)).unwrap();

    let snapshot = folder.snapshot(2);
    assert_eq!(fs::read_to_string(folder.path("out/ckpt.pt")).unwrap(), "250");
    folder.write("out/ckpt.pt", "50");

    assert_eq!(fs::read_to_string(snapshot.join("out/ckpt.pt")).unwrap(), "250");
    assert_eq!(fs::metadata(snapshot.join("out")).unwrap().mode() & 0o777, 0o700);
}

#[test]
fn a_large_file_cannot_be_overwritten_until_its_deferred_copy_is_finished() {
    let folder = Folder::new();
    let weights = "w".repeat(MIN_DEFERRED_BYTES as usize);
    folder.write("overwritten.pt", &weights);
    folder.write("deleted.pt", &weights);
    let task = folder.task("train", 2);
    // A process that another test is spawning may briefly keep a file open for writing.
    let (outcome, unfinished) = until("the file is leased", || {
        let _ = fs::remove_dir_all(folder.path(RESTART_COPIES));
        let (outcome, unfinished) = task.begin().unwrap();
        let mut options = File::options();
        options.write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
        let error = options.open(folder.path("overwritten.pt")).err()?;
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        Some((outcome, unfinished?))
    });

    fs::remove_file(folder.path("deleted.pt")).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| folder.write("overwritten.pt", "50"));
        unfinished.finish().unwrap();
    });

    let snapshot = folder.path(outcome.snapshot.unwrap());
    for name in ["overwritten.pt", "deleted.pt"] {
        assert!(fs::read_to_string(snapshot.join(name)).unwrap() == weights, "{name}");
    }
    assert_eq!(fs::read_to_string(folder.path("overwritten.pt")).unwrap(), "50");
}

#[test]
fn a_folder_without_written_files_is_not_changed() {
    let folder = Folder::new();
    let before_start = folder.since - HOUR;
    folder.write("train.py", "");
    folder.set_modified("train.py", before_start);
    for name in [".git/index", "__pycache__/a.pyc", "venv/pyvenv.cfg", "venv/a.py", "agent/log"] {
        folder.write(name, "");
    }
    for number in 0..=DATA_SET_ENTRIES {
        folder.write(&format!("images/{number}"), "");
    }
    folder.set_modified("images", before_start);
    symlink(folder.path(".git"), folder.path("link")).unwrap();

    assert_eq!(folder.restart("train", 2).unwrap().snapshot, None);
    assert!(!folder.path(RESTART_COPIES).exists());
}

#[test]
fn unchanged_files_are_copied_once() {
    let folder = Folder::new();
    folder.write("best.pt", "250");
    let first = folder.snapshot(2);
    assert_eq!(folder.snapshot(3), first);

    folder.write("last.pt", "50");
    let second = folder.snapshot(4);

    let inode = |snapshot: &Path| fs::metadata(snapshot.join("best.pt")).unwrap().ino();
    assert_ne!(second, first);
    assert_eq!(inode(&second), inode(&first));
}

#[test]
fn the_limit_keeps_the_latest_snapshot_and_that_of_the_longest_run() {
    let folder = Folder::new();
    let mut snapshots = Vec::new();
    for generation in 2..9 {
        folder.write("ckpt.pt", &"x".repeat(generation as usize));
        snapshots.push(folder.snapshot(generation));
    }

    let kept: Vec<bool> = snapshots.iter().map(|snapshot| snapshot.exists()).collect();
    assert_eq!(kept.iter().filter(|is_kept| **is_kept).count(), 3);
    assert!(kept[0] && kept[6], "{kept:?}");
}

#[test]
fn the_snapshots_of_other_jobs_are_deleted_only_when_they_are_old() {
    let folder = Folder::new();
    folder.write("ckpt.pt", "250");
    for job in ["old", "recent"] {
        folder.restart(job, 2).unwrap();
    }
    let long_ago = SystemTime::now() - HOUR * 24 * (KEPT_DAYS as u32 + 1);
    folder.set_modified(Path::new(RESTART_COPIES).join("old").join(LOCK_FILE), long_ago);

    folder.snapshot(2);

    assert!(!folder.path(RESTART_COPIES).join("old").exists());
    assert!(folder.path(RESTART_COPIES).join("recent/before-2/ckpt.pt").exists());
}

#[test]
fn files_that_would_fill_the_disk_are_not_copied() {
    let folder = Folder::new();
    let disk = rustix::fs::statvfs(folder.directory.path()).unwrap();
    let sparse = File::create(folder.path("ckpt.pt")).unwrap();
    sparse.set_len(disk.f_blocks * disk.f_frsize).unwrap();

    assert!(matches!(folder.restart("train", 2), Err(Error::TooLarge { .. })));
}

#[test]
fn a_failed_deferred_copy_does_not_cost_the_other_copies() {
    let folder = Folder::new();
    folder.write("small.pt", "250");
    folder.write("large.pt", &"w".repeat(MIN_DEFERRED_BYTES as usize));
    let task = folder.task("train", 2);
    let (outcome, unfinished) = until("the file is leased", || {
        let _ = fs::remove_dir_all(folder.path(RESTART_COPIES));
        let (outcome, unfinished) = task.begin().unwrap();
        Some((outcome, unfinished?))
    });

    folder.write("small.pt", "50");
    // A copy fails if its target exists.
    folder.write(
        &format!("{RESTART_COPIES}/train/incomplete-{}-worker-0/large.pt", task.generation),
        "a part",
    );
    assert!(matches!(unfinished.finish(), Err(Error::Io { .. })));

    let snapshot = folder.path(outcome.snapshot.unwrap());
    assert_eq!(fs::read_to_string(snapshot.join("small.pt")).unwrap(), "250");
    assert!(!snapshot.join("large.pt").exists());
}

#[test]
fn the_first_snapshot_stays_if_a_lock_holds_only_within_a_node() {
    let folder = Folder::new();
    folder.write("ckpt.pt", "250");
    let directory = folder.path(RESTART_COPIES).join("train");
    let slower = Snapshots::lock(folder.directory.path(), "train").unwrap();
    fs::remove_file(directory.join(LOCK_FILE)).unwrap();
    folder.write(&format!("{RESTART_COPIES}/train/incomplete-2-worker-2/ckpt.pt"), "25");

    let snapshot = folder.snapshot(2);
    folder.write("ckpt.pt", "0");
    let task = Task { replica: "worker-1".to_owned(), ..folder.task("train", 2) };
    let file = WrittenFile { path: "ckpt.pt".into(), size: 1, modified: SystemTime::now() };
    let (path, _) = slower.take(&task, &[file]).unwrap();

    assert_eq!(folder.path(path), snapshot);
    assert_eq!(fs::read_to_string(snapshot.join("ckpt.pt")).unwrap(), "250");
    assert!(!directory.join("incomplete-2-worker-1").exists());
    assert!(directory.join("incomplete-2-worker-2").exists());
    folder.snapshot(3);
    assert!(!directory.join("incomplete-2-worker-2").exists());
}

#[test]
fn nothing_is_written_or_deleted_through_a_link() {
    let job = Path::new(RESTART_COPIES).join("train");
    for (link, target) in
        [(RESTART_COPIES.into(), ""), (job.clone(), ""), (job.join(LOCK_FILE), "new")]
    {
        let elsewhere = Folder::new();
        elsewhere.write("database/lock", "");
        elsewhere.set_modified("database/lock", UNIX_EPOCH);
        let folder = Folder::new();
        folder.write("ckpt.pt", "250");
        let link = folder.path(link);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(elsewhere.directory.path().join(target), &link).unwrap();

        assert!(matches!(folder.restart("train", 2), Err(Error::Io { .. })), "{link:?}");
        assert!(elsewhere.path("database/lock").exists(), "{link:?}");
        assert_eq!(fs::read_dir(elsewhere.directory.path()).unwrap().count(), 1, "{link:?}");
    }
}

#[test]
fn the_files_of_the_kernel_are_not_searched() {
    let root = Path::new("/");
    let search =
        Search { folder: root, since: UNIX_EPOCH, sent: None, excluded: root, max_entries: 1 };
    let is_skipped = |name: &str| {
        let mut entries = fs::read_dir(root).unwrap().map(Result::unwrap);
        search.is_skipped(&entries.find(|entry| entry.file_name() == name).unwrap())
    };

    assert!(is_skipped("proc"));
    assert!(!is_skipped("etc"));
}

#[test]
#[ignore = "verify: needs root"]
fn files_that_the_job_cannot_have_written_do_not_prevent_its_restart() {
    if !geteuid().is_root() {
        return skip!(Machine, "needs root");
    }
    let folder = Folder::new();
    folder.write("edited.py", "");
    fs::set_permissions(folder.path("edited.py"), Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(folder.path("."), Permissions::from_mode(0o755)).unwrap();
    let restart_as_other_user = || {
        let restart = || {
            set_thread_res_uid(None::<Uid>, Uid::from_raw(OTHER_ID), None::<Uid>).unwrap();
            folder.restart("train", 2).unwrap()
        };
        std::thread::scope(|scope| scope.spawn(restart).join().unwrap())
    };
    assert_eq!(restart_as_other_user().snapshot, None);

    chown(folder.path("."), Some(OTHER_ID), None).unwrap();
    folder.write("shared.pt", "250");
    fs::set_permissions(folder.path("shared.pt"), Permissions::from_mode(0o666)).unwrap();
    assert_eq!(restart_as_other_user().files, [Path::new("shared.pt")]);
}

#[test]
#[ignore = "verify: needs root"]
fn a_copy_is_readable_only_by_the_group_of_its_original() {
    if !geteuid().is_root() {
        return skip!(Machine, "needs root");
    }
    let folder = Folder::new();
    folder.write("out/ckpt.pt", "250");
    let modes = [("out", 0o750), ("out/ckpt.pt", 0o640)];
    for (name, mode) in modes {
        chown(folder.path(name), None, Some(OTHER_ID)).unwrap();
        fs::set_permissions(folder.path(name), Permissions::from_mode(mode)).unwrap();
    }

    let snapshot = folder.snapshot(2);

    for (name, mode) in modes {
        let copy = fs::metadata(snapshot.join(name)).unwrap();
        assert_eq!((copy.gid(), copy.mode() & 0o777), (OTHER_ID, mode), "{name}");
    }
}
