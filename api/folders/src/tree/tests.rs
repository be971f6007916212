mod properties;

use std::fs::{self, File, Permissions};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use muster_blobs::{BlobChunk, Chunks};
use muster_disk::Durability;
use tokio_stream::StreamExt as _;
use xxhash_rust::xxh3::xxh3_128;

use super::record::{Kind, Record};
use super::*;

fn stream_of(directory: &Path) -> Chunks {
    let directory = File::open(directory).unwrap();
    send(move |sender| sender.write(directory.as_fd()))
}

fn replay(chunks: Vec<BlobChunk>) -> Chunks {
    Box::pin(tokio_stream::iter(chunks).map(Ok))
}

async fn copy(chunks: Chunks, target: &Path) -> Result<Summary, Error> {
    Staging::new(target)?.receive(chunks).await?.commit(Durability::Buffered)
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

    let target = to.path().join("copy");
    let summary = copy(stream_of(from), &target).await.unwrap();

    assert_eq!(describe(&target), describe(from));
    let outward_link = Some(("outside".into(), "/etc".into()));
    assert_eq!(summary, Summary { files: 601, bytes: 700_000 + 599 * 300, outward_link });
    muster_disk::remove_tree(&target).unwrap();
    muster_disk::remove_tree(&from.join("read-only")).unwrap();
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_broken_or_damaged_stream_leaves_nothing() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::write(from.path().join("model"), vec![7; 600_000]).unwrap();
    let chunks: Vec<BlobChunk> = stream_of(from.path()).map(Result::unwrap).collect().await;
    let target = to.path().join("copy");
    fs::create_dir(to.path().join(".copy.partial-killed")).unwrap();

    for length in 0..chunks.len() {
        let result = copy(replay(chunks[..length].to_vec()), &target).await;
        assert!(matches!(result, Err(Error::Incomplete)), "{length}: {result:?}");
    }
    let mut damaged = chunks;
    damaged[1].data = vec![8; damaged[1].data.len()].into();
    assert!(matches!(copy(replay(damaged), &target).await, Err(Error::Damaged)));
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn nothing_in_a_stream_is_written_outside_its_target() {
    let to = tempfile::tempdir().unwrap();
    let record = |kind: Kind, name: &str| Record {
        kind: kind.into(),
        name: name.into(),
        target: "..".into(),
        ..Record::default()
    };
    for records in [
        vec![record(Kind::File, "../escaped")],
        vec![record(Kind::Directory, ".."), record(Kind::File, "escaped")],
        vec![
            record(Kind::Link, "up"),
            record(Kind::Directory, "up"),
            record(Kind::File, "escaped"),
        ],
    ] {
        let mut data = Vec::new();
        for record in records {
            record.append_to(&mut data);
        }
        let digest = xxh3_128(&data).to_be_bytes().to_vec();
        let chunks = vec![
            BlobChunk { data: data.into(), ..BlobChunk::default() },
            BlobChunk { digest, ..BlobChunk::default() },
        ];

        assert!(copy(replay(chunks), &to.path().join("copy")).await.is_err());
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
    }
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
    let staging = Staging::new(&target).unwrap().receive(stream_of(first.path())).await.unwrap();
    staging.receive(stream_of(second.path())).await.unwrap().commit(Durability::Buffered).unwrap();

    let read = |name| fs::read_to_string(target.join("model").join(name)).unwrap();
    assert_eq!(["index", "0", "1"].map(read), ["0", "0", "1"]);
}
