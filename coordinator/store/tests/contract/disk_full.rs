//! Behaviour on a full disk, using a small tmpfs that the test mounts in its own namespace.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_store::{Batch, Entry, Error, Index, LogStore, Options};
use muster_tests::skip;

use crate::scratch::{
    Scratch, append, at, bootstrap, entries, entry, meta, options, snapshot, state, vote,
};

/// The test that runs as the child process, and the variable that marks it as the child.
const CHILD_TEST: &str = "disk_full::a_full_disk_is_a_retryable_error_and_votes_are_still_written";
const DISK_ENV: &str = "MUSTER_STORE_FULL_DISK";

const SEGMENT_BYTES: u64 = 64 << 10;

fn open(dir: &Path) -> (LogStore, Option<muster_store::Recovered>) {
    let options = Options { segment_bytes: SEGMENT_BYTES, ..options() };
    LogStore::open(dir, &options).expect("a sound directory")
}

/// Appends until there is no room. Returns what was appended.
fn fill(store: &mut LogStore) -> Vec<Entry> {
    let mut written = Vec::new();
    loop {
        let next = store.last().index.next().0;
        let new = entries(next..next + 20, 1);
        match store.append(&Batch { entries: &new, sync: true, ..Batch::default() }) {
            Ok(()) => written.extend(new),
            Err(error) => {
                let Error::DiskFull { dir, needed, free } = &error else { panic!("{error}") };
                assert!(
                    dir.ends_with("wal") && *needed == SEGMENT_BYTES && free < needed,
                    "{error}"
                );
                assert!(error.to_string().contains("free some space there"), "{error}");
                assert_eq!(store.last().index.next().0, next, "the log is as before");
                return written;
            }
        }
    }
}

fn on_a_full_disk(disk: &Path) {
    let dir = disk.join("member");
    let (mut store, _) = open(&dir);
    bootstrap(&mut store);
    let mut written = entries(2..400, 1);
    // Use two batches, so that the first segment holds only entries that are compacted later.
    append(&mut store, &written[..248]);
    append(&mut store, &written[248..]);
    snapshot(&store, at(300, 1));
    let ballast = disk.join("ballast");
    fs::write(&ballast, vec![7; 1 << 20]).expect("room for the ballast");
    written.extend(fill(&mut store));
    assert!(fill(&mut store).is_empty() && written.len() > 500);
    // Terms and votes can still be written, even beyond the current segment.
    for term in 2..900 {
        vote(&mut store, state(term, term % 3, 1));
    }
    // They now use the reserved segment, which entries cannot use.
    assert!(fill(&mut store).is_empty());
    drop(store);

    let (mut store, recovered) = open(&dir);
    let recovered = recovered.expect("a log");
    assert_eq!((recovered.entries.len(), recovered.cut), (written.len(), None));
    assert!(recovered.entries == written);
    assert_eq!(recovered.hard_state, state(899, 899 % 3, 1));
    assert!(fill(&mut store).is_empty());
    vote(&mut store, state(900, 1, 1));

    // A snapshot finds no room either, and leaves nothing behind.
    let mut writer = store.snapshots().begin(&meta(at(350, 1))).expect("room for a head");
    let full = (0..).find_map(|_| writer.add(&[7; 64 << 10]).err()).expect("there is an end");
    assert!(matches!(full, Error::DiskFull { .. }), "{full}");
    drop(writer);
    let snapshots: Vec<_> = fs::read_dir(dir.join("snapshots")).expect("a directory").collect();
    assert_eq!(snapshots.len(), 2, "{snapshots:?}");

    // Compaction frees space and needs none itself.
    store.compact(Index(300)).expect("a mark is small");
    let more = fill(&mut store);
    assert!(!more.is_empty());
    written.extend(more);

    // Once space is freed elsewhere, the call that failed succeeds.
    fs::remove_file(&ballast).expect("the ballast");
    let next = store.last().index.next().0;
    append(&mut store, &[entry(next, 1)]);
    written.push(entry(next, 1));
    drop(store);
    let recovered = open(&dir).1.expect("a log");
    assert_eq!((recovered.base, recovered.hard_state), (at(300, 1), state(900, 1, 1)));
    assert!(recovered.entries == written[299..]);
}

/// In the child process, runs the scenario. In the parent, mounts the disk and starts the child.
#[test]
#[ignore = "verify: needs a mount namespace"]
fn a_full_disk_is_a_retryable_error_and_votes_are_still_written() {
    if let Some(disk) = std::env::var_os(DISK_ENV) {
        return on_a_full_disk(Path::new(&disk));
    }

    let unshare = |args: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount"]).args(args);
        command
    };

    let scratch = Scratch::new();
    let disk = scratch.dir.parent().expect("a scratch directory has a parent");
    let mount = "mount -t tmpfs -o size=2m tmpfs \"$0\"";
    let disk_text = disk.to_str().expect("a plain path");
    match unshare(&["sh", "-c", mount, disk_text]).output() {
        Ok(tried) if tried.status.success() => {}
        tried => {
            skip!(
                Machine,
                "a full disk needs a mount namespace, which this user cannot have: {tried:?}"
            );
            return;
        }
    }

    let exe = std::env::current_exe().expect("this test");
    let run = format!("{mount} && exec \"$1\" \"$2\" --exact --ignored --nocapture");
    let output =
        unshare(&["sh", "-c", &run, disk_text, exe.to_str().expect("a plain path"), CHILD_TEST])
            .env(DISK_ENV, disk)
            .output()
            .expect("it ran a moment ago");

    let text = String::from_utf8_lossy(&output.stdout);
    let printed = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && text.contains("1 passed"), "{printed}");
}
