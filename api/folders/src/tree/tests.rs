mod properties;

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use muster_blobs::{BlobChunk, Chunks};
use muster_disk::Durability;
use tokio_stream::StreamExt as _;

use super::chunks::CHUNK_BYTES;
use super::*;
use crate::outputs::{Workspace, answer, read_all};

fn stream_of(directory: &Path) -> Chunks {
    let directory = File::open(directory).unwrap();
    send(move |sender| sender.write(directory.as_fd()))
}

fn replay(data: &[u8], chunk_bytes: usize) -> Chunks {
    let chunk = |data: &[u8]| BlobChunk { data: data.to_vec().into(), ..BlobChunk::default() };
    Box::pin(tokio_stream::iter(Vec::from_iter(data.chunks(chunk_bytes).map(chunk))).map(Ok))
}

fn bytes_of(directory: &Path) -> Vec<u8> {
    let mut data = Vec::new();
    Writer::with(&mut data, |writer| writer.write(File::open(directory)?.as_fd())).unwrap();
    data
}

/// Encodes entries as they are. Each file consists of sevens.
fn encode(entries: &[Entry]) -> Vec<u8> {
    let mut data = Vec::new();
    let mut content = io::BufReader::new(io::repeat(7));
    Writer::with(&mut data, |it| entries.iter().try_for_each(|entry| it.add(entry, &mut content)))
        .unwrap();
    data
}

async fn copy(chunks: Chunks, target: &Path) -> Result<Summary, Error> {
    Staging::new(target, Overlap::Last)?.receive(chunks).await?.commit(Durability::Buffered)
}

/// Describes a tree with the system's own tools.
fn describe(directory: &Path) -> String {
    let script = r"export LC_ALL=C
        find . ! -type l -printf '%p %y %m %U %T@\n' -o -printf '%p -> %l\n' | sort
        find . -type f -exec cksum {} + | sort";
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success() && !output.stdout.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn a_copy_has_the_same_files_links_modes_and_times() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let from = from.path();
    fs::create_dir_all(from.join("empty/nested")).unwrap();
    fs::create_dir(from.join("read-only")).unwrap();
    fs::write(from.join("read-only/large"), "0123456".repeat(100_000)).unwrap();
    for index in 0..600 {
        fs::write(from.join(format!("{index} \u{e9}")), "x".repeat(index)).unwrap();
    }
    symlink("../read-only/large", from.join("empty/inside")).unwrap();
    symlink("/etc", from.join("outside")).unwrap();
    fs::set_permissions(from.join("read-only/large"), Permissions::from_mode(0o751)).unwrap();
    fs::set_permissions(from.join("read-only"), Permissions::from_mode(0o555)).unwrap();
    fs::set_permissions(from, Permissions::from_mode(0o550)).unwrap();

    let target = to.path().join("copy");
    let summary = copy(stream_of(from), &target).await.unwrap();

    assert_eq!(describe(&target), describe(from));
    let outward_link = Some(("outside".into(), "/etc".into()));
    assert_eq!(summary, Summary { files: 603, bytes: 700_000 + 599 * 300, outward_link });
    muster_disk::remove_tree(&target).unwrap();
    muster_disk::remove_tree(from).unwrap();
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_copy_has_holes_only_if_its_original_has() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::write(from.path().join("reserved"), vec![0; 2 << 20]).unwrap();
    File::create(from.path().join("sparse")).unwrap().set_len(2 << 20).unwrap();

    let target = to.path().join("copy");
    copy(stream_of(from.path()), &target).await.unwrap();

    assert_eq!(describe(&target), describe(from.path()));
    let has_holes = |path: PathBuf| fs::metadata(path).unwrap().blocks() * 512 < 1 << 20;
    assert!(has_holes(target.join("sparse")));
    assert_eq!(has_holes(target.join("reserved")), has_holes(from.path().join("reserved")));
}

#[tokio::test]
async fn a_broken_or_damaged_stream_leaves_nothing() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::write(from.path().join("model"), vec![7; 600_000]).unwrap();
    let mut data = bytes_of(from.path());
    let target = to.path().join("copy");

    for length in [0, 5, 20, 300_000, data.len() - 1] {
        let result = copy(replay(&data[..length], CHUNK_BYTES), &target).await;
        assert!(matches!(result, Err(Error::Incomplete)), "{length}: {result:?}");
    }
    data[300_000] = 8;
    assert!(matches!(copy(replay(&data, CHUNK_BYTES), &target).await, Err(Error::Damaged)));
    let archive = replay(&[0; 1024], CHUNK_BYTES);
    assert!(matches!(copy(archive, &target).await, Err(Error::OtherVersion)));
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

#[test]
fn the_next_copy_removes_what_a_killed_one_has_left_but_not_a_running_one() {
    let to = tempfile::tempdir().unwrap();
    let start = || Staging::for_download(to.path(), Arc::new(drop)).unwrap();
    let running = start();
    running
        .receiver()
        .add(&Entry::new("file".into(), Kind::File { size: 1 }, 0o644), &mut &b"x"[..])
        .unwrap();

    // A copy of the directory has everything but the lock, as after a kill.
    let killed = to.path().join(".muster-cp-killed");
    let hidden = running.top().with_file_name("");
    assert!(Command::new("cp").arg("-r").args([&hidden, &killed]).status().unwrap().success());

    drop(start());
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
    running.merge().unwrap();
    assert_eq!(fs::read(to.path().join("file")).unwrap(), b"x");
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn nothing_in_a_stream_is_written_outside_its_target() {
    let to = tempfile::tempdir().unwrap();
    let entry = |kind: Kind, path: &str| Entry::new(path.into(), kind, 0o777);
    let file = |path| entry(Kind::File { size: 1 }, path);
    let link = |path| entry(Kind::Link(to.path().into()), path);
    for entries in [
        vec![file("../../escaped")],
        vec![file(to.path().join("escaped").to_str().unwrap())],
        vec![link("up"), file("up/escaped")],
        vec![link("up"), entry(Kind::Directory, "up/"), file("up/escaped")],
        vec![link(""), file("escaped")],
    ] {
        assert!(copy(replay(&encode(&entries), 16), &to.path().join("copy")).await.is_err());
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
    }
}

/// Changes a file as soon as its first bytes are written.
struct Meddling<F> {
    change: Option<F>,
    bytes: Vec<u8>,
}

impl<F: FnOnce()> Write for Meddling<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() == CHUNK_BYTES
            && let Some(change) = self.change.take()
        {
            change();
        }
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn large_file(path: &Path) -> File {
    let mut file = File::create(path).unwrap();
    file.write_all(&vec![b'x'; 1_000_000]).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    file
}

/// Sends a chosen file twice, and returns the sizes that arrive.
fn received(change: impl FnOnce(&File)) -> [Result<u64, Missed>; 2] {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let file = large_file(&path);
    let mut output = Meddling { change: Some(|| change(&file)), bytes: Vec::new() };
    let files = (0..2).map(|_| File::open(&path));
    Writer::with(&mut output, |writer| writer.write_chosen(files)).unwrap();

    let mut sizes = Vec::new();
    let missed = read_chosen(&mut &output.bytes[..], &[PathBuf::new(), PathBuf::new()], |it, _| {
        sizes.push(it.size());
        Ok(())
    });
    let mut missed = missed.unwrap();
    [0, 1].map(|at| missed.remove(&at).map_or(Ok(sizes[at]), Err))
}

#[test]
fn a_chosen_file_that_changes_harms_no_other() {
    let grown = received(|file| file.set_len(1_500_000).unwrap());
    assert_eq!(grown, [Ok(1_000_000), Ok(1_500_000)]);

    let shrunk = received(|file| file.set_len(10).unwrap());
    assert_eq!(shrunk, [Err(Missed::Changed), Ok(10)]);

    let rewritten = received(|file| file.write_all_at(b"new", 0).unwrap());
    assert_eq!(rewritten, [Err(Missed::Changed), Ok(1_000_000)]);
}

#[test]
fn a_directory_is_not_sent_while_a_file_in_it_grows() {
    let directory = tempfile::tempdir().unwrap();
    let file = large_file(&directory.path().join("log"));
    let output = Meddling { change: Some(|| file.set_len(1_500_000).unwrap()), bytes: Vec::new() };
    let sent = Writer::with(output, |writer| writer.write(File::open(&directory)?.as_fd()));
    assert_eq!(sent.unwrap_err().to_string(), "log: it changed while it was copied");
}

/// Renames both files of a directory while `send` reads the first, and returns the error.
fn error_after_renaming(send: impl FnOnce(&Path, &mut dyn Write) -> io::Result<()>) -> String {
    let directory = tempfile::tempdir().unwrap();
    let paths = ["a.tmp", "b.tmp"].map(|name| directory.path().join(name));
    for path in &paths {
        large_file(path);
    }
    let rename = || {
        for path in &paths {
            fs::rename(path, path.with_extension("pt")).unwrap();
        }
    };
    let mut output = Meddling { change: Some(rename), bytes: Vec::new() };
    send(directory.path(), &mut output).unwrap_err().to_string()
}

#[test]
fn a_directory_is_not_sent_without_a_file_that_is_renamed_meanwhile() {
    let error = error_after_renaming(|directory, output| {
        Writer::with(output, |writer| writer.write(File::open(directory)?.as_fd()))
    });
    assert!(error.contains(".tmp: No such file"), "{error}");

    let error = error_after_renaming(|directory, mut output| {
        let workspace = Workspace { folder: directory.to_owned(), copy: None, tmp: None };
        answer(&workspace, read_all(Path::new(".")), &mut output)
    });
    assert!(error.ends_with("b.tmp: it was deleted before it was copied"), "{error}");
}

#[tokio::test]
async fn a_copy_whose_hidden_directory_is_being_deleted_is_not_moved_into_place() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::write(from.path().join("model"), "weights").unwrap();
    let target = to.path().join("copy");
    let staging = Staging::new(&target, Overlap::Last).unwrap();
    let staging = staging.receive(stream_of(from.path())).await.unwrap();

    let discarded = to.path().join("discarded");
    fs::rename(staging.top().parent().unwrap(), &discarded).unwrap();
    fs::remove_file(discarded.join("data/model")).unwrap();

    let error = staging.commit(Durability::Buffered).unwrap_err().to_string();
    assert!(error.contains("was deleted during the copy"), "{error}");
    assert!(!target.exists());
}

#[tokio::test]
async fn a_browser_gets_a_single_file_as_it_is_and_its_end_only_if_it_is_whole() {
    let data = encode(&[Entry::new(PathBuf::new(), Kind::File { size: 700 }, 0o644)]);
    let convert = |data: &[u8]| {
        let tree = tokio_stream::once(Ok(data.to_vec().into()));
        for_browser(Box::pin(tree), "model".into())
    };

    let (chunks, size) = convert(&data);
    assert_eq!(chunks.map(Result::unwrap).collect::<Vec<_>>().await.concat(), [7; 700]);
    assert_eq!(size.await, Ok(700));

    let (mut chunks, _) = convert(&data[..data.len() - 1]);
    assert!(chunks.next().await.unwrap().is_err());
}

#[tokio::test]
async fn two_streams_are_merged_and_the_first_has_precedence() {
    let [first, second, to] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for (directory, rank) in [(&first, "0"), (&second, "1")] {
        fs::create_dir(directory.path().join("model")).unwrap();
        fs::write(directory.path().join("model/index"), rank).unwrap();
        fs::write(directory.path().join("model").join(rank), rank).unwrap();
    }

    let target = to.path().join("copy");
    let staging = Staging::new(&target, Overlap::Last)
        .unwrap()
        .receive(stream_of(first.path()))
        .await
        .unwrap();
    staging.receive(stream_of(second.path())).await.unwrap().commit(Durability::Buffered).unwrap();

    let read = |name| fs::read_to_string(target.join("model").join(name)).unwrap();
    assert_eq!(["index", "0", "1"].map(read), ["0", "0", "1"]);
}
