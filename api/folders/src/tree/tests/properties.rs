//! Random trees and random streams.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Debug, Clone)]
enum Node {
    File { data: Vec<u8>, mode: u32 },
    Link(&'static str),
    Directory(Vec<(Vec<u8>, Node)>),
}

fn trees() -> impl Strategy<Value = Node> {
    let file = (vec(any::<u8>(), 0..300), 0..0o1000_u32)
        .prop_map(|(data, mode)| Node::File { data, mode: mode | 0o400 });
    let link = select(&["..", "/", "missing", "a/../b"][..]).prop_map(Node::Link);
    let directory = |entry: BoxedStrategy<Node>| {
        let name = vec(1..=u8::MAX, 1..12).prop_filter("a file name", |name| {
            !name.contains(&b'/') && !matches!(&name[..], b"." | b"..")
        });
        btree_map(name, entry, 0..5)
            .prop_map(|entries| Node::Directory(entries.into_iter().collect()))
    };
    directory(prop_oneof![file, link].prop_recursive(3, 20, 4, directory).boxed())
}

fn create(path: &Path, entry: &Node) {
    match entry {
        Node::File { data, mode } => {
            fs::write(path, data).unwrap();
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
        Node::Link(target) => symlink(target, path).unwrap(),
        Node::Directory(entries) => {
            fs::create_dir(path).unwrap();
            for (name, entry) in entries {
                create(&path.join(OsStr::from_bytes(name)), entry);
            }
        }
    }
}

/// Entries that are mostly valid, and often reuse a path. A link leads to the folder `other`.
fn entries() -> impl Strategy<Value = Entry> {
    let paths = ["", "a", "a", "a/", "b", "b", "a/kept", "a/b/kept", "a/new", "..", "../a", "\0"];
    let link = select(&["../other", "../../other", "../../other/kept", "../../../other"][..]);
    let kind = prop_oneof![
        Just(Kind::Directory),
        (0..4_u64).prop_map(|size| Kind::File { size }),
        link.prop_map(|target| Kind::Link(target.into())),
    ];
    let nanoseconds = prop_oneof![20 => Just(0), 1 => any::<i64>()];
    let attributes = (any::<u32>(), select(&[0, 1234, u32::MAX][..]), any::<i64>(), nanoseconds);

    (select(paths.to_vec()), kind, attributes).prop_map(
        |(path, kind, (mode, id, tv_sec, tv_nsec))| {
            let modified = rustix::fs::Timespec { tv_sec, tv_nsec };
            Entry { path: path.into(), kind, mode, uid: id, gid: id, modified, is_sparse: false }
        },
    )
}

/// Receives a stream on this thread, because waking another for each tiny chunk is slow.
fn receive(data: &[u8], chunk_bytes: usize, target: &Path) -> Result<Summary, Error> {
    let staging = Staging::new(target, Overlap::Last)?;
    staging.receiver().read(&mut io::BufReader::with_capacity(chunk_bytes, data))?;
    staging.commit(Durability::Buffered)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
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
        let data = bytes_of(&source);

        let (index, bits) = damage;
        let mut damaged = data.clone();
        damaged[index.index(data.len())] ^= bits;
        for broken in [&damaged[..], &data[..index.index(data.len())]] {
            prop_assert!(receive(broken, chunk_bytes, &target).is_err());
            prop_assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
        }

        receive(&data, chunk_bytes, &target).unwrap();
        prop_assert_eq!(describe(&target), describe(&source));
    }

    #[test]
    fn any_stream_changes_only_its_target_and_can_be_deleted(
        streams in vec(vec(entries(), 0..8), 10),
        noise in vec(any::<u8>(), 0..100),
    ) {
        let to = tempfile::tempdir().unwrap();
        let other = to.path().join("other");
        let target = to.path().join("copy");
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), "kept").unwrap();
        let before = describe(&other);

        let noise = [&entry::MAGIC[..], &noise].concat();
        for data in streams.iter().map(|entries| encode(entries)).chain([noise]) {
            let result = receive(&data, 16, &target);
            prop_assert_eq!(target.exists(), result.is_ok(), "{:?}", result);

            muster_disk::remove_tree(&target).unwrap();
            prop_assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
        }
        prop_assert_eq!(describe(&other), before);
    }
}
