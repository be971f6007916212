//! A folder travels from one machine to another.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::Source;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::{
    Arrivals, Digest, Error, FetchError, FolderCache, Limits, List, Parts, Receiver, Scan, Store,
    fetch,
};

const LIMITS: Limits = Limits { bytes: 1 << 20, entries: 1000 };

struct Machines {
    place: TempDir,
    store: Store,
}

impl Machines {
    fn new() -> Self {
        let place = tempfile::tempdir().unwrap();
        fs::create_dir(place.path().join("project")).unwrap();
        let store = Store::open(&place.path().join("store")).unwrap();
        Self { place, store }
    }

    fn project(&self) -> PathBuf {
        self.place.path().join("project")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.project().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn scan(&self) -> Result<Scan, Error> {
        Scan::read(&self.project(), &self.place.path().join("notes"), LIMITS)
    }

    /// Sends what is missing. Answers how many parts that were.
    fn send(&self, scan: &Scan) -> Result<usize, Error> {
        let mut sent = 0;
        loop {
            let missing = self.store.missing(scan.digest)?;
            if missing.is_empty() {
                return Ok(sent);
            }
            let mut receiver = Receiver::new(&self.store)?;
            let (sender, mut messages) = mpsc::channel(100);
            scan.send(&missing, &sender, |_| {})?;
            drop(sender);
            while let Some(message) = messages.blocking_recv() {
                sent += usize::from(receiver.take(&message)?.is_some());
            }
            if let Some(cut) = receiver.current() {
                return Err(Error::Changed(cut));
            }
        }
    }

    fn shrink(&self, limit: u64, in_use: &[Digest]) {
        let cache =
            FolderCache { store: self.store.clone(), in_use: in_use.iter().copied().collect() };
        muster_disk::shrink(&cache, limit).unwrap();
    }

    fn unpack(&self, scan: &Scan, name: &str) -> PathBuf {
        let to = self.place.path().join(name);
        self.store.unpack(scan.digest, &to).unwrap();
        to
    }
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn a_folder_arrives_as_it_is_and_then_only_what_has_changed() {
    let machines = Machines::new();
    machines.write("train.py", "print(1)");
    machines.write("package/__init__.py", "");
    machines.write("package/model.py", "x = 1");
    machines.write("copy/model.py", "x = 1");
    machines.write("run.sh", "echo");
    let project = machines.project();
    fs::set_permissions(project.join("run.sh"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::create_dir(project.join("out")).unwrap();
    symlink("package/model.py", project.join("link")).unwrap();
    symlink("/somewhere/data", project.join("data")).unwrap();
    symlink(project.join("package/model.py"), project.join("package/absolute")).unwrap();
    symlink("nowhere", project.join("dangling")).unwrap();

    let first = machines.scan().unwrap();
    assert_eq!((first.files, first.bytes), (5, 22));
    assert_eq!(first.links_out, ["data"]);
    // The list, and the files, of which two are the same and one is empty.
    assert_eq!(machines.send(&first).unwrap(), 4);
    let there = machines.unpack(&first, "there");
    assert_eq!(text(&there.join("link")), "x = 1");
    assert_eq!(text(&there.join("package/__init__.py")), "");
    assert_eq!(text(&there.join("package/absolute")), "x = 1");
    assert!(there.join("out").is_dir());
    assert_eq!(fs::read_link(there.join("data")).unwrap(), Path::new("/somewhere/data"));
    assert_eq!(fs::metadata(there.join("run.sh")).unwrap().permissions().mode() & 0o777, 0o700);

    assert_eq!(machines.scan().unwrap().digest, first.digest);
    machines.write("train.py", "print(2)");
    let second = machines.scan().unwrap();
    assert_eq!(machines.send(&second).unwrap(), 2);
    // What a program writes into its copy is nobody else's.
    fs::write(there.join("train.py"), "spoilt").unwrap();
    assert_eq!(text(&machines.unpack(&first, "again").join("train.py")), "print(1)");
    assert_eq!(text(&machines.unpack(&second, "newer").join("train.py")), "print(2)");
}

#[test]
fn a_copy_follows_its_folder_and_keeps_what_was_written() {
    let machines = Machines::new();
    for path in ["same", "old/gone", "old/kept", "kind/file"] {
        machines.write(path, "1");
    }
    let first = machines.scan().unwrap();
    machines.send(&first).unwrap();
    let copy = machines.unpack(&first, "copy");
    fs::write(copy.join("same"), "the program's").unwrap();
    fs::write(copy.join("old/result"), "the program's").unwrap();
    fs::remove_file(machines.project().join("old/gone")).unwrap();
    fs::remove_dir_all(machines.project().join("kind")).unwrap();
    machines.write("kind", "2");
    machines.write("old/kept", "2");
    machines.write("new/file", "2");
    let second = machines.scan().unwrap();
    machines.send(&second).unwrap();
    for _ in 0..2 {
        machines.store.update(first.digest, second.digest, &copy).unwrap();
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
    let list = machines.store.list(second.digest).unwrap().unwrap();
    let has = |path: &str| list.has(Path::new(path), &copy.join(path));
    assert!(has("kind") && has("old/kept") && !has("same") && !has("old/result"));
}

#[test]
fn a_copy_that_was_made_ahead_is_the_folder_and_nothing_else() {
    let machines = Machines::new();
    machines.write("train.py", "1");
    machines.write("old/model.py", "1");
    let first = machines.scan().unwrap();
    machines.send(&first).unwrap();
    fs::remove_dir_all(machines.project().join("old")).unwrap();
    machines.write("new/model.py", "2");
    let second = machines.scan().unwrap();
    machines.send(&second).unwrap();
    let ready = || fs::read_dir(machines.place.path().join("store/ready")).unwrap().count();
    machines.store.prepare(first.digest, 10).unwrap();
    assert_eq!(ready(), 0, "there is no room");
    for (name, folder, other) in [("same", &first, "new"), ("below/changed", &second, "old")] {
        machines.store.prepare(first.digest, 1 << 20).unwrap();
        assert_eq!(ready(), 1);
        let copy = machines.unpack(folder, name);
        assert_eq!((text(&copy.join("train.py")).as_str(), ready()), ("1", 0));
        assert!(!copy.join(other).exists());
        let list = List::decode(&folder.list).unwrap();
        let is_there = |one: &crate::Entry| copy.join(&one.path).exists();
        assert!(list.entries().iter().all(is_there));
    }
}

#[test]
fn of_a_large_file_only_what_has_changed_travels() {
    let machines = Machines::new();
    let part = 4 << 20;
    let mut text = "0123456789abcde\n".repeat(part / 8);
    text.push_str("the end");
    let limits = Limits { bytes: 1 << 30, ..LIMITS };
    let scan = |text: &str| {
        machines.write("log", text);
        Scan::read(&machines.project(), &machines.place.path().join("notes"), limits).unwrap()
    };
    // Two parts that are the same, the end, and the list.
    let first = scan(&text);
    assert_eq!(machines.send(&first).unwrap(), 3);
    text.push_str(", and more");
    text.replace_range(part..=part, "X");
    let second = scan(&text);
    assert_eq!(machines.send(&second).unwrap(), 3);
    assert_eq!(fs::read_to_string(machines.unpack(&second, "there").join("log")).unwrap(), text);
    let list = List::decode(&second.list).unwrap();
    assert!(list.has(Path::new("log"), &machines.project().join("log")));
}

#[test]
fn what_is_ignored_or_useless_elsewhere_stays() {
    let machines = Machines::new();
    for path in
        [".git/HEAD", "env/pyvenv.cfg", "env/bin/python", "a/__pycache__/x.pyc", "data/1", "logs/1"]
    {
        machines.write(path, "x");
    }
    machines.write(".gitignore", "/data\n/logs\n*.tmp\n");
    machines.write(".musterignore", "!/data\n/notes\n");
    machines.write("notes", "mine");
    machines.write("a/local.yaml", "mine");
    machines.write("a/.gitignore", "local.yaml\n");
    machines.write("a/b.tmp", "x");
    machines.write(".hidden", "x");
    let scan = machines.scan().unwrap();
    assert_eq!(scan.left_out, ["env", "logs", "notes", "a/b.tmp", "a/local.yaml"]);
    let list = List::decode(&scan.list).unwrap();
    let paths: Vec<_> = list.entries().iter().map(|one| one.path.to_str().unwrap()).collect();
    assert_eq!(
        paths,
        [".gitignore", ".hidden", ".musterignore", "a", "a/.gitignore", "data", "data/1"]
    );
}

#[test]
fn a_folder_that_is_too_large_says_what_is() {
    let machines = Machines::new();
    machines.write("data/1", &"x".repeat(2 << 20));
    let error = machines.scan().unwrap_err().to_string();
    assert!(error.contains("has 2 MB") && error.contains("data (2 MB)"), "{error}");
}

#[test]
fn what_changes_on_its_way_is_noticed() {
    let machines = Machines::new();
    machines.write("log", "one");
    let scan = machines.scan().unwrap();
    for changed in ["two", "longer", "s", ""] {
        machines.write("log", changed);
        assert!(matches!(machines.send(&scan), Err(Error::Changed(_))), "{changed}");
    }
    // One that only grows is sent as it was read.
    machines.write("log", "one and more");
    machines.send(&scan).unwrap();
    assert_eq!(text(&machines.unpack(&scan, "there").join("log")), "one");
    assert!(fs::read_dir(machines.place.path().join("store/new")).unwrap().next().is_none());
}

#[test]
fn room_is_made_of_what_was_not_used_for_longest() {
    let machines = Machines::new();
    let mut all = Vec::new();
    for version in 0..4 {
        machines.write("train.py", &format!("{version}{}", "x".repeat(1000)));
        let scan = machines.scan().unwrap();
        machines.send(&scan).unwrap();
        all.push(scan.digest);
    }
    let here = |digest: &Digest| machines.store.list(*digest).unwrap().is_some();
    machines.shrink(1 << 20, &[]);
    assert!(all.iter().all(here));
    machines.shrink(2500, &all[..1]);
    assert_eq!(all.iter().map(here).collect::<Vec<_>>(), [true, false, false, true]);
    assert!(machines.store.missing(all[3]).unwrap().is_empty());
}

#[test]
fn a_full_store_keeps_a_folder_that_is_still_arriving() {
    let machines = Machines::new();
    machines.write("train.py", "print(1)");
    let scan = machines.scan().unwrap();
    let (sender, mut messages) = mpsc::channel(1);
    scan.send(&[scan.digest], &sender, |_| {}).unwrap();
    Receiver::new(&machines.store).unwrap().take(&messages.try_recv().unwrap()).unwrap();
    machines.shrink(0, &[scan.digest]);
    assert_eq!(machines.store.missing(scan.digest).unwrap(), [Digest::of(b"print(1)")]);
}

#[test]
fn a_folder_is_fetched_from_another_store() {
    let (origin, target) = (Machines::new(), Machines::new());
    origin.write("train.py", "print(1)");
    let scan = origin.scan().unwrap();
    origin.send(&scan).unwrap();
    let source: Arc<dyn Source> = Arc::new(Parts::new(origin.store.clone(), Arrivals::default()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let fetch_from = |sources: &[Arc<dyn Source>]| {
        runtime.block_on(fetch(&target.store, &Arrivals::default(), scan.digest, sources))
    };
    assert!(matches!(fetch_from(&[]), Err(FetchError::NoSource)));
    fetch_from(&[source]).unwrap();
    assert_eq!(text(&target.unpack(&scan, "copy").join("train.py")), "print(1)");
}
