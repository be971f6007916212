//! Tests of transferring a folder from one machine to another.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::Source;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::{
    Arrivals, Digest, Error, FetchError, FolderCache, FolderSource, FolderWriter, Limits, List,
    PartReceiver, Scan, Store, WhenBusy, fetch,
};

const LIMITS: Limits = Limits { bytes: 1 << 20, entries: 1000 };

struct Fixture {
    dir: TempDir,
    store: Store,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("project")).unwrap();
        let store = Store::open(&dir.path().join("store")).unwrap();
        Self { dir, store }
    }

    fn project(&self) -> PathBuf {
        self.dir.path().join("project")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.project().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn scan(&self) -> Result<Scan, Error> {
        Scan::read(&self.project(), &self.dir.path().join("notes"), LIMITS)
    }

    /// Sends the missing parts, and returns their number.
    fn send(&self, scan: &Scan) -> Result<usize, Error> {
        let mut sent = 0;
        loop {
            let missing = self.store.missing(scan.digest)?;
            if missing.is_empty() {
                return Ok(sent);
            }
            let mut receiver = PartReceiver::new(&self.store)?;
            let (sender, mut messages) = mpsc::channel(100);
            scan.send(&missing, &sender, |_| {})?;
            drop(sender);
            while let Some(message) = messages.blocking_recv() {
                sent += usize::from(receiver.take(&message)?.is_some());
            }
            if let Some(incomplete) = receiver.current() {
                return Err(Error::Changed(incomplete));
            }
        }
    }

    fn shrink(&self, limit: u64, in_use: &[Digest]) {
        let cache = FolderCache {
            store: self.store.clone(),
            in_use: in_use.iter().copied().collect(),
            when_busy: WhenBusy::Skip,
        };
        muster_disk::shrink(&cache, limit).unwrap();
    }

    fn unpack(&self, scan: &Scan, name: &str) -> PathBuf {
        let to = self.dir.path().join(name);
        self.store.unpack(scan.digest, &to).unwrap();
        to
    }
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn a_folder_arrives_as_it_is_and_then_only_what_has_changed() {
    let fixture = Fixture::new();
    fixture.write("train.py", "print(1)");
    fixture.write("package/__init__.py", "");
    fixture.write("package/model.py", "x = 1");
    fixture.write("copy/model.py", "x = 1");
    fixture.write("run.sh", "echo");
    let project = fixture.project();
    fs::set_permissions(project.join("run.sh"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::create_dir(project.join("out")).unwrap();
    symlink("package/model.py", project.join("link")).unwrap();
    symlink("/somewhere/data", project.join("data")).unwrap();
    symlink(project.join("package/model.py"), project.join("package/absolute")).unwrap();
    symlink("nowhere", project.join("dangling")).unwrap();

    let first = fixture.scan().unwrap();
    assert_eq!((first.files, first.bytes), (5, 22));
    assert_eq!(first.links_out, ["data"]);
    // The list and three parts: two files are identical, and one is empty.
    assert_eq!(fixture.send(&first).unwrap(), 4);
    let unpacked = fixture.unpack(&first, "there");
    assert_eq!(text(&unpacked.join("link")), "x = 1");
    assert_eq!(text(&unpacked.join("package/__init__.py")), "");
    assert_eq!(text(&unpacked.join("package/absolute")), "x = 1");
    assert!(unpacked.join("out").is_dir());
    assert_eq!(fs::read_link(unpacked.join("data")).unwrap(), Path::new("/somewhere/data"));
    assert_eq!(fs::metadata(unpacked.join("run.sh")).unwrap().permissions().mode() & 0o777, 0o700);

    assert_eq!(fixture.scan().unwrap().digest, first.digest);
    fixture.write("train.py", "print(2)");
    let second = fixture.scan().unwrap();
    assert_eq!(fixture.send(&second).unwrap(), 2);
    // A program's writes to its copy do not affect other copies.
    fs::write(unpacked.join("train.py"), "spoilt").unwrap();
    assert_eq!(text(&fixture.unpack(&first, "again").join("train.py")), "print(1)");
    assert_eq!(text(&fixture.unpack(&second, "newer").join("train.py")), "print(2)");
}

#[test]
fn a_copy_follows_its_folder_and_keeps_what_was_written() {
    let fixture = Fixture::new();
    for path in ["same", "old/gone", "old/kept", "kind/file"] {
        fixture.write(path, "1");
    }

    let first = fixture.scan().unwrap();
    fixture.send(&first).unwrap();
    let copy = fixture.unpack(&first, "copy");
    fs::write(copy.join("same"), "the program's").unwrap();
    fs::write(copy.join("old/result"), "the program's").unwrap();
    fs::remove_file(fixture.project().join("old/gone")).unwrap();
    fs::remove_dir_all(fixture.project().join("kind")).unwrap();
    fixture.write("kind", "2");
    fixture.write("old/kept", "2");
    fixture.write("new/file", "2");

    let second = fixture.scan().unwrap();
    fixture.send(&second).unwrap();
    for _ in 0..2 {
        fixture.store.update(first.digest, second.digest, &copy).unwrap();
        for (path, expected) in [
            ("same", "the program's"),
            ("old/result", "the program's"),
            ("old/kept", "2"),
            ("kind", "2"),
            ("new/file", "2"),
        ] {
            assert_eq!(text(&copy.join(path)), expected, "{path}");
        }
        assert!(!copy.join("old/gone").exists());
    }

    let list = fixture.store.list(second.digest).unwrap().unwrap();
    let has = |path: &str| list.has(Path::new(path), &copy.join(path));
    assert!(has("kind") && has("old/kept") && !has("same") && !has("old/result"));
}

#[test]
fn rewriting_a_copy_repairs_its_files_and_keeps_those_of_the_program() {
    let fixture = Fixture::new();
    fixture.write("train.py", "1");
    let scan = fixture.scan().unwrap();
    fixture.send(&scan).unwrap();
    let copy = fixture.unpack(&scan, "copy");
    fs::write(copy.join("train.py"), "").unwrap();
    fs::write(copy.join("result"), "2").unwrap();

    fixture.store.rewrite(scan.digest, &copy).unwrap();
    assert_eq!([text(&copy.join("train.py")), text(&copy.join("result"))], ["1", "2"]);
}

#[test]
fn a_file_of_a_copy_counts_as_written_only_if_its_content_differs() {
    let fixture = Fixture::new();
    for path in ["untouched", "rewritten", "same", "swapped"] {
        fixture.write(path, "1");
    }
    fixture.write("other", "2");
    let scan = fixture.scan().unwrap();
    fixture.send(&scan).unwrap();
    let copy = fixture.unpack(&scan, "copy");
    fs::write(copy.join("rewritten"), "2").unwrap();
    fs::write(copy.join("same"), "1").unwrap();
    // A renamed file keeps its size and its modification time.
    fs::rename(copy.join("other"), copy.join("swapped")).unwrap();

    let list = fixture.store.list(scan.digest).unwrap().unwrap();
    let has = |path: &str| list.has(Path::new(path), &copy.join(path));
    assert_eq!(["untouched", "same", "rewritten", "swapped"].map(has), [true, true, false, false]);
}

#[test]
fn a_copy_that_was_made_ahead_is_the_folder_and_nothing_else() {
    let fixture = Fixture::new();
    fixture.write("train.py", "1");
    fixture.write("old/model.py", "1");
    let first = fixture.scan().unwrap();
    fixture.send(&first).unwrap();
    fs::remove_dir_all(fixture.project().join("old")).unwrap();
    fixture.write("new/model.py", "2");
    let second = fixture.scan().unwrap();
    fixture.send(&second).unwrap();
    let ready = || fs::read_dir(fixture.dir.path().join("store/ready")).unwrap().count();
    fixture.store.prepare(first.digest, 10).unwrap();
    assert_eq!(ready(), 0, "there is no room");
    for (name, folder, other) in [("same", &first, "new"), ("below/changed", &second, "old")] {
        fixture.store.prepare(first.digest, 1 << 20).unwrap();
        assert_eq!(ready(), 1);
        let copy = fixture.unpack(folder, name);
        assert_eq!((text(&copy.join("train.py")).as_str(), ready()), ("1", 0));
        assert!(!copy.join(other).exists());
        let list = List::decode(&folder.list).unwrap();
        let exists = |entry: &crate::Entry| copy.join(&entry.path).exists();
        assert!(list.entries().iter().all(exists));
    }
}

#[test]
fn of_a_large_file_only_what_has_changed_travels() {
    let fixture = Fixture::new();
    let part = 4 << 20;
    let mut text = "0123456789abcde\n".repeat(part / 8);
    text.push_str("the end");
    let limits = Limits { bytes: 1 << 30, ..LIMITS };
    let scan = |text: &str| {
        fixture.write("log", text);
        Scan::read(&fixture.project(), &fixture.dir.path().join("notes"), limits).unwrap()
    };
    // Two identical parts count once; the others are the last part and the list.
    let first = scan(&text);
    assert_eq!(fixture.send(&first).unwrap(), 3);
    text.push_str(", and more");
    text.replace_range(part..=part, "X");
    let second = scan(&text);
    assert_eq!(fixture.send(&second).unwrap(), 3);
    assert_eq!(fs::read_to_string(fixture.unpack(&second, "there").join("log")).unwrap(), text);
    let list = List::decode(&second.list).unwrap();
    assert!(list.has(Path::new("log"), &fixture.project().join("log")));
}

#[test]
fn what_is_ignored_or_useless_elsewhere_stays() {
    let fixture = Fixture::new();
    for path in
        [".git/HEAD", "env/pyvenv.cfg", "env/bin/python", "a/__pycache__/x.pyc", "data/1", "logs/1"]
    {
        fixture.write(path, "x");
    }
    fixture.write(".gitignore", "/data\n/logs\n*.tmp\n");
    fixture.write(".musterignore", "!/data\n/notes\n");
    fixture.write("notes", "mine");
    fixture.write("a/local.yaml", "mine");
    fixture.write("a/.gitignore", "local.yaml\n");
    fixture.write("a/b.tmp", "x");
    fixture.write(".hidden", "x");
    let scan = fixture.scan().unwrap();
    assert_eq!(scan.left_out, ["env", "logs", "notes", "a/b.tmp", "a/local.yaml"]);
    let list = List::decode(&scan.list).unwrap();
    let paths: Vec<_> = list.entries().iter().map(|entry| entry.path.to_str().unwrap()).collect();
    assert_eq!(
        paths,
        [".gitignore", ".hidden", ".musterignore", "a", "a/.gitignore", "data", "data/1"]
    );
}

#[test]
fn of_a_data_directory_only_the_files_of_the_user_are_sent() {
    let signs: [&[&str]; 3] = [
        &[".muster-data"],
        &["coordinator/log/1", "coordinator/records/db"],
        &["agent/identity.json", "agent/lock"],
    ];
    for signs in signs {
        for directory in ["", "state/"] {
            let fixture = Fixture::new();
            for path in signs.iter().chain(&["token", "trust/ca.key", "keys/1", "images/cat.png"]) {
                fixture.write(&format!("{directory}{path}"), "x");
            }
            fixture.write("src/trust/token", "x");
            assert_eq!(fixture.scan().unwrap().files, 2, "{directory} {signs:?}");
        }
    }
}

#[test]
fn the_files_of_a_data_directory_are_no_sources() {
    let fixture = Fixture::new();
    for path in ["train.py", "state/.muster-data", "state/agent/replicas/a/launch.json"] {
        fixture.write(path, "{}");
    }
    let cache = tempfile::tempdir().unwrap();
    let scan = Scan::read_sources(&fixture.project(), &cache.path().join("cache")).unwrap();
    assert_eq!(scan.files, 1);
    assert_eq!(scan.left_out, ["state"]);
}

#[test]
fn a_directory_and_the_ignored_files_in_it_each_need_an_exception() {
    for (ignored, exceptions, left_out) in [
        ("*.bin\n", "!/data\n", &["data/set/train.bin"][..]),
        ("*.bin\n", "!/data/set/train.bin\n", &[]),
        ("*.bin\n", "!/data/**\n", &[]),
        ("/data\n*.bin\n", "!/data/**\n", &["data"]),
        ("/data\n*.bin\n", "!/data\n!/data/**\n", &[]),
    ] {
        let fixture = Fixture::new();
        fixture.write("data/set/train.bin", "x");
        fixture.write(".gitignore", ignored);
        fixture.write(".musterignore", exceptions);
        assert_eq!(fixture.scan().unwrap().left_out, left_out, "{ignored:?} {exceptions:?}");
    }
}

#[test]
fn a_folder_that_is_too_large_says_what_is() {
    let fixture = Fixture::new();
    fixture.write("data/1", &"x".repeat(2 << 20));
    let error = fixture.scan().unwrap_err().to_string();
    assert!(error.contains("has 2 MB") && error.contains("data (2 MB)"), "{error}");
}

#[test]
fn what_changes_on_its_way_is_noticed() {
    let fixture = Fixture::new();
    fixture.write("log", "one");
    let scan = fixture.scan().unwrap();
    for changed in ["two", "longer", "s", ""] {
        fixture.write("log", changed);
        assert!(matches!(fixture.send(&scan), Err(Error::Changed(_))), "{changed}");
    }
    // A file that has only grown is sent as it was at the scan.
    fixture.write("log", "one and more");
    fixture.send(&scan).unwrap();
    assert_eq!(text(&fixture.unpack(&scan, "there").join("log")), "one");
    assert!(fs::read_dir(fixture.dir.path().join("store/new")).unwrap().next().is_none());
}

#[test]
fn room_is_made_of_what_was_not_used_for_longest() {
    let fixture = Fixture::new();
    let mut digests = Vec::new();
    for version in 0..4 {
        fixture.write("train.py", &format!("{version}{}", "x".repeat(1000)));
        let scan = fixture.scan().unwrap();
        fixture.send(&scan).unwrap();
        digests.push(scan.digest);
    }
    let is_stored = |digest: &Digest| fixture.store.list(*digest).unwrap().is_some();
    fixture.shrink(1 << 20, &[]);
    assert!(digests.iter().all(is_stored));
    fixture.shrink(2500, &digests[..1]);
    assert_eq!(digests.iter().map(is_stored).collect::<Vec<_>>(), [true, false, false, true]);
    assert!(fixture.store.missing(digests[3]).unwrap().is_empty());
}

#[test]
fn only_folders_that_are_old_and_not_in_use_expire() {
    let fixture = Fixture::new();
    fixture.write("shared.py", "print(1)");
    let folders = ["unused", "held", "used again"].map(|text| {
        fixture.write("train.py", text);
        let scan = fixture.scan().unwrap();
        fixture.send(&scan).unwrap();
        let marker = fs::File::open(fixture.store.marker_path(scan.digest)).unwrap();
        marker.set_modified(std::time::UNIX_EPOCH).unwrap();
        scan.digest
    });
    let store = fixture.store.clone();
    store.mark_used(&[folders[2], Digest::of(b"absent")].into()).unwrap();

    let cache = FolderCache { store, in_use: [folders[1]].into(), when_busy: WhenBusy::Skip };
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1);
    muster_disk::Cache::evict_unused_since(&cache, time).unwrap();

    let is_complete = |folder| fixture.store.missing(folder).unwrap().is_empty();
    assert_eq!(folders.map(is_complete), [false, true, true]);
    assert!(!fixture.store.part_path(Digest::of(b"unused")).exists());
}

#[test]
fn a_full_store_keeps_a_folder_that_is_still_arriving() {
    let fixture = Fixture::new();
    fixture.write("train.py", "print(1)");
    let scan = fixture.scan().unwrap();
    let (sender, mut messages) = mpsc::channel(1);
    scan.send(&[scan.digest], &sender, |_| {}).unwrap();
    PartReceiver::new(&fixture.store).unwrap().take(&messages.try_recv().unwrap()).unwrap();
    fixture.shrink(0, &[scan.digest]);
    assert_eq!(fixture.store.missing(scan.digest).unwrap(), [Digest::of(b"print(1)")]);
}

#[test]
fn a_folder_is_fetched_from_another_store() {
    let origin = Fixture::new();
    let target = Fixture::new();
    origin.write("train.py", "print(1)");
    let scan = origin.scan().unwrap();
    origin.send(&scan).unwrap();
    let source: Arc<dyn Source> = Arc::new(FolderSource::new(origin.store, Arrivals::default()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let fetch_from = |sources: &[Arc<dyn Source>]| {
        runtime.block_on(fetch(&target.store, &Arrivals::default(), scan.digest, sources))
    };
    assert!(matches!(fetch_from(&[]), Err(FetchError::NoSource)));
    fetch_from(&[source]).unwrap();
    assert_eq!(text(&target.unpack(&scan, "copy").join("train.py")), "print(1)");
}

#[test]
fn a_part_or_a_spare_copy_that_a_power_cut_has_torn_is_replaced() {
    let fixture = Fixture::new();
    fixture.write("train.py", "print(1)");
    fixture.write("intact.py", "print(2)");
    let scan = fixture.scan().unwrap();
    fixture.send(&scan).unwrap();
    fixture.store.prepare(scan.digest, u64::MAX).unwrap();

    // The files have their sizes, and the times of another boot.
    let part = |text: &str| fixture.store.part_path(Digest::of(text.as_bytes()));
    let spare = fixture.store.root().join("ready").join(scan.digest.digits());
    fs::write(part("print(1)"), [0; 8]).unwrap();
    fs::write(spare.join("train.py"), [0; 8]).unwrap();
    for path in [part("print(1)"), part("print(2)"), spare] {
        fs::File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }

    assert_eq!(fixture.send(&scan).unwrap(), 1);
    let copy = fixture.unpack(&scan, "copy");
    assert_eq!(fs::read_to_string(copy.join("train.py")).unwrap(), "print(1)");
}

#[test]
fn nothing_is_evicted_while_the_kept_folders_or_their_lists_are_unreadable() {
    let fixture = Fixture::new();
    fixture.write("model", "weights");
    let scan = fixture.scan().unwrap();
    fixture.send(&scan).unwrap();
    let store = &fixture.store;
    store.keep(&[scan.digest].into()).unwrap();
    let cache = FolderCache { store: store.clone(), in_use: [].into(), when_busy: WhenBusy::Skip };
    let aside = fixture.dir.path().join("aside");

    for path in [store.root().join("kept"), store.part_path(scan.digest)] {
        // Even root cannot read a link to itself.
        fs::rename(&path, &aside).unwrap();
        symlink(&path, &path).unwrap();
        let error = muster_disk::shrink(&cache, 0).unwrap_err().to_string();
        assert!(error.contains(path.to_str().unwrap()), "{error}");

        fs::remove_file(&path).unwrap();
        fs::rename(&aside, &path).unwrap();
        assert!(store.missing(scan.digest).unwrap().is_empty());
    }
}

/// Stores a folder with one file, and marks it as used.
fn write_folder(writer: &mut FolderWriter, text: &str) -> Digest {
    let (content, _) = writer.store(Path::new("file"), text.as_bytes()).unwrap();
    writer.insert("file".into(), content, 0o644);
    writer.finish().unwrap()
}

#[test]
fn an_eviction_that_waits_for_a_busy_store_keeps_the_folder_that_arrives_meanwhile() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let mut writer = FolderWriter::new(&store).unwrap();
    let old = write_folder(&mut writer, "old");
    let shrink = |when_busy| {
        let cache = FolderCache { store: store.clone(), in_use: [].into(), when_busy };
        muster_disk::shrink(&cache, 0).unwrap();
    };

    shrink(WhenBusy::Skip);
    assert!(store.part_path(old).exists());

    let (done, is_done) = std::sync::mpsc::channel();
    let new = std::thread::scope(|scope| {
        scope.spawn(|| {
            shrink(WhenBusy::Wait);
            done.send(()).unwrap();
        });
        assert!(is_done.recv_timeout(std::time::Duration::from_millis(100)).is_err());
        let new = write_folder(&mut writer, "new");
        drop(writer);
        new
    });
    assert_eq!(store.missing(old).unwrap(), [old]);
    assert_eq!(store.missing(new).unwrap(), []);
}

#[test]
fn a_lease_ends_although_its_file_is_still_open_elsewhere() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let lease = store.lease().unwrap();
    // A child process has such a copy between its fork and its exec.
    let _inherited = lease.try_clone().unwrap();

    drop(lease);
    store.lock().unwrap().try_lock().unwrap();
}
