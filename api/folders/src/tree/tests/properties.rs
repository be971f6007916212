//! Random trees and random streams.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Debug, Clone)]
enum Entry {
    File { data: Vec<u8>, mode: u32 },
    Link(&'static str),
    Directory(Vec<(Vec<u8>, Entry)>),
}

fn trees() -> impl Strategy<Value = Entry> {
    let file = (vec(any::<u8>(), 0..300), 0..0o1000_u32)
        .prop_map(|(data, mode)| Entry::File { data, mode: mode | 0o400 });
    let link = select(&["..", "/", "missing", "a/../b"][..]).prop_map(Entry::Link);
    let directory = |entry: BoxedStrategy<Entry>| {
        let name = vec(1..=u8::MAX, 1..12).prop_filter("a file name", |name| {
            !name.contains(&b'/') && !matches!(&name[..], b"." | b"..")
        });
        btree_map(name, entry, 0..5)
            .prop_map(|entries| Entry::Directory(entries.into_iter().collect()))
    };
    directory(prop_oneof![file, link].prop_recursive(3, 20, 4, directory).boxed())
}

fn create(path: &Path, entry: &Entry) {
    match entry {
        Entry::File { data, mode } => {
            fs::write(path, data).unwrap();
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
        Entry::Link(target) => symlink(target, path).unwrap(),
        Entry::Directory(entries) => {
            fs::create_dir(path).unwrap();
            for (name, entry) in entries {
                create(&path.join(OsStr::from_bytes(name)), entry);
            }
        }
    }
}

/// Records that are mostly valid, and often reuse a name. A link leads to the folder `other`.
fn records() -> impl Strategy<Value = Record> {
    let names = ["a", "a", "a", "a", "b", "b", "b", "kept", "kept", "..", "../a", "a/a", "", "\0"];
    let targets = ["../other", "../other/kept", "../../other", "../other/new"];
    let kinds = [0, 0, 0, 1, 1, 1, 2, 2, 2, 3, 3, 3, 4];
    let size = prop_oneof![20 => 0..4_u64, 1 => any::<u64>()];
    let nanoseconds = prop_oneof![20 => Just(0), 1 => any::<i64>()];
    let entry = (select(kinds.to_vec()), select(names.to_vec()), select(targets.to_vec()), size);
    let attributes = (any::<u32>(), select(&[0, 1234, u32::MAX][..]), any::<i64>(), nanoseconds);

    (entry, attributes).prop_map(
        |((kind, name, target, size), (mode, id, seconds, nanoseconds))| Record {
            kind,
            name: name.into(),
            mode,
            uid: id,
            gid: id,
            modified_seconds: seconds,
            modified_nanoseconds: nanoseconds,
            size,
            target: target.into(),
        },
    )
}

/// Encodes records with the bytes of their files, and ends the directories that are still open.
fn encode(records: &[Record]) -> Vec<u8> {
    let mut data = Vec::new();
    let mut depth = 1;
    for record in records {
        record.append_to(&mut data);
        match Kind::try_from(record.kind) {
            Ok(Kind::File) => data.extend(vec![7; record.size.min(4) as usize]),
            Ok(Kind::Directory) => depth += 1,
            Ok(Kind::End) if depth == 1 => return data,
            Ok(Kind::End) => depth -= 1,
            Ok(_) | Err(_) => {}
        }
    }
    for _ in 0..depth {
        Record::default().append_to(&mut data);
    }
    data
}

/// Returns the stream of `data`, with the digest of `original`.
fn stream(data: &[u8], chunk_bytes: usize, original: &[u8]) -> Chunks {
    let chunk = |data: &[u8]| BlobChunk { data: data.to_vec().into(), ..BlobChunk::default() };
    let mut chunks: Vec<BlobChunk> = data.chunks(chunk_bytes).map(chunk).collect();
    let digest = xxh3_128(original).to_be_bytes().to_vec();
    chunks.push(BlobChunk { digest, ..BlobChunk::default() });
    replay(chunks)
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_tree_arrives_unchanged_in_chunks_of_any_size_or_not_at_all(
        tree in trees(),
        chunk_bytes in 1..200_usize,
        damage in (any::<Index>(), 1..=u8::MAX),
    ) {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let source = from.path().join("tree");
        let target = to.path().join("copy");
        create(&source, &tree);
        let chunks: Vec<_> = block_on(async { stream_of(&source).collect().await });
        let data: Vec<u8> = chunks.into_iter().flat_map(|chunk| chunk.unwrap().data).collect();

        let (index, bits) = damage;
        let mut damaged = data.clone();
        damaged[index.index(data.len())] ^= bits;
        for broken in [&damaged[..], &data[..index.index(data.len())]] {
            prop_assert!(block_on(copy(stream(broken, chunk_bytes, &data), &target)).is_err());
            prop_assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
        }

        block_on(copy(stream(&data, chunk_bytes, &data), &target)).unwrap();
        prop_assert_eq!(describe(&target), describe(&source));
    }

    #[test]
    fn any_stream_changes_only_its_target_and_can_be_deleted(
        streams in vec(vec(records(), 0..8), 10),
        noise in vec(any::<u8>(), 0..100),
    ) {
        let to = tempfile::tempdir().unwrap();
        let other = to.path().join("other");
        let target = to.path().join("copy");
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), "kept").unwrap();
        let before = describe(&other);

        for data in streams.iter().map(|records| encode(records)).chain([noise]) {
            let result = block_on(copy(stream(&data, 16, &data), &target));
            prop_assert_eq!(target.exists(), result.is_ok(), "{:?}", result);

            muster_disk::remove_tree(&target).unwrap();
            prop_assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
        }
        prop_assert_eq!(describe(&other), before);
    }
}
