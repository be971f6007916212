use std::collections::BTreeMap;

use super::*;

const CLUSTER: ClusterId = ClusterId([5; 16]);
const REACH: LogRange = LogRange { snapshot: Index(10), last: Index(100) };

type Tables = BTreeMap<(TableId, Bytes), Bytes>;

fn applied(index: u64) -> Applied {
    Applied { index: Index(index), digest: Bytes::copy_from_slice(&(index * 3).to_be_bytes()) }
}

fn open(dir: &Path) -> Opened {
    RecordStore::open(dir, CLUSTER, REACH).expect("a folder that can be used")
}

fn rebuild_reason(dir: &Path) -> Rebuild {
    match open(dir) {
        Opened::Vacant(_, reason) => reason,
        Opened::Ready(_, applied) => panic!("usable up to {applied:?}"),
    }
}

fn ready(dir: &Path) -> (RecordStore, Applied) {
    match open(dir) {
        Opened::Ready(store, applied) => (store, applied),
        Opened::Vacant(_, reason) => panic!("vacant: {reason}"),
    }
}

fn rebuilt(dir: &Path, records: &[Record], at: &Applied) -> RecordStore {
    match open(dir) {
        Opened::Vacant(vacancy, _) => {
            vacancy.rebuild(records.to_vec(), at).expect("enough disk space")
        }
        Opened::Ready(store, _) => {
            store.discard().rebuild(records.to_vec(), at).expect("enough disk space")
        }
    }
}

fn records(count: u32) -> Vec<Record> {
    let bytes = |text: String| Bytes::from(text.into_bytes());
    (0..count)
        .map(|n| Record {
            table: (n % 3) as u8 * 120,
            key: bytes(format!("key {n:06}")),
            value: bytes(format!("value {n}")),
        })
        .collect()
}

fn tables(store: &RecordStore) -> Tables {
    let mut tables = Tables::new();
    store
        .load(|record| drop(tables.insert((record.table, record.key), record.value)))
        .expect("intact");
    tables
}

fn tables_of(records: &[Record]) -> Tables {
    let pair = |record: &Record| ((record.table, record.key.clone()), record.value.clone());
    records.iter().map(pair).collect()
}

fn scratch() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("records");
    (dir, path)
}

#[test]
fn what_is_missing_is_built_and_found_again() {
    let (_guard, dir) = scratch();
    assert_eq!(rebuild_reason(&dir), Rebuild::Missing);
    let expected_records = records(2500);
    drop(rebuilt(&dir, &expected_records, &applied(20)));
    let (store, at) = ready(&dir);
    assert_eq!(at, applied(20));
    assert_eq!(tables(&store), tables_of(&expected_records));
}

#[test]
fn writes_deletions_and_the_applied_index_go_together() {
    let (_guard, dir) = scratch();
    let store = rebuilt(&dir, &records(3), &applied(20));
    let write = |table, key: &'static str, value: Option<&'static str>| RecordWrite {
        table,
        key: Bytes::from_static(key.as_bytes()),
        value: value.map(|value| Bytes::from_static(value.as_bytes())),
    };
    let writes = [
        write(0, "key 000000", None),
        write(120, "key 000001", Some("changed")),
        write(7, "", Some("an empty key")),
    ];
    store.apply(&writes, &applied(21)).expect("enough disk space");
    drop(store);
    let (store, at) = ready(&dir);
    assert_eq!(at, applied(21));
    let mut expected = tables_of(&records(3));
    expected.remove(&(0, Bytes::from_static(b"key 000000")));
    expected.insert((120, Bytes::from_static(b"key 000001")), Bytes::from_static(b"changed"));
    expected.insert((7, Bytes::new()), Bytes::from_static(b"an empty key"));
    assert_eq!(tables(&store), expected);
}

#[test]
fn records_ahead_of_the_log_or_behind_the_snapshot_are_rebuilt() {
    let (_guard, dir) = scratch();
    drop(rebuilt(&dir, &[], &applied(101)));
    assert_eq!(rebuild_reason(&dir), Rebuild::Ahead { applied: Index(101), last: Index(100) });
    drop(rebuilt(&dir, &[], &applied(9)));
    assert_eq!(rebuild_reason(&dir), Rebuild::Behind { applied: Index(9), snapshot: Index(10) });
    for edge in [10, 100] {
        drop(rebuilt(&dir, &[], &applied(edge)));
        assert_eq!(ready(&dir).1, applied(edge));
    }
}

#[test]
fn another_format_another_cluster_and_half_a_rebuild_are_rebuilt() {
    let (_guard, dir) = scratch();
    let store = rebuilt(&dir, &records(3), &applied(20));
    let mut stamp = Stamp { version: 2, cluster: CLUSTER, applied: applied(20) };
    let put = |store: RecordStore, bytes: Vec<u8>| {
        store.db.insert(keys::STAMP_KEY, bytes).expect("enough disk space");
    };
    put(store, stamp.to_bytes());
    assert_eq!(rebuild_reason(&dir), Rebuild::Format { found: 2 });
    (stamp.version, stamp.cluster) = (1, ClusterId([6; 16]));
    put(rebuilt(&dir, &[], &applied(20)), stamp.to_bytes());
    assert_eq!(rebuild_reason(&dir), Rebuild::Cluster(ClusterId([6; 16])));
    put(rebuilt(&dir, &[], &applied(20)), vec![1, 2, 3]);
    assert!(matches!(rebuild_reason(&dir), Rebuild::Damaged(_)));
    let store = rebuilt(&dir, &records(3), &applied(20));
    store.db.remove(keys::STAMP_KEY).expect("enough disk space");
    drop(store);
    assert!(matches!(rebuild_reason(&dir), Rebuild::Damaged(_)));
}

#[test]
fn records_that_were_given_up_can_be_built_anew_in_place() {
    let (_guard, dir) = scratch();
    let store = rebuilt(&dir, &records(10), &applied(20));
    let store = store.discard().rebuild(records(5), &applied(30)).expect("enough disk space");
    assert_eq!(tables(&store), tables_of(&records(5)));
    drop(store);
    assert_eq!(ready(&dir).1, applied(30));
}

#[test]
fn a_folder_that_another_store_holds_is_an_error_and_is_left_alone() {
    let (_guard, dir) = scratch();
    let store = rebuilt(&dir, &records(10), &applied(20));
    let error = RecordStore::open(&dir, CLUSTER, REACH).expect_err("it is held");
    assert!(matches!(error, Error::Failed { action: "open", .. }), "{error}");
    assert_eq!(tables(&store), tables_of(&records(10)));
}

/// After any damage, the records either load correctly or can be rebuilt in place.
#[test]
fn no_damage_to_the_files_escapes_as_a_panic() {
    let (_guard, dir) = scratch();
    let expected_records = records(3000);
    let expected = tables_of(&expected_records);
    let mut detected = 0;
    for round in 0u64..40 {
        drop(rebuilt(&dir, &expected_records, &applied(20)));
        let path = dir.join("db");
        let mut content = fs::read(&path).expect("sled's file");
        let spot = (round.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) as usize % content.len();
        match round % 4 {
            0 => content.truncate(spot),
            1 => content[spot] ^= 1 << (round % 8),
            2 => content[spot..].fill(0),
            _ => {
                let end = content.len().min(spot + 4096);
                content[spot..end].fill(round as u8);
            }
        }

        fs::write(&path, content).expect("enough disk space");
        match open(&dir) {
            Opened::Vacant(..) => detected += 1,
            Opened::Ready(store, _) => {
                let mut loaded = Tables::new();
                let result = store
                    .load(|record| drop(loaded.insert((record.table, record.key), record.value)));
                // The digest is the caller's; here the records themselves are compared.
                if result.is_err() || loaded != expected {
                    detected += 1;
                }
            }
        }
    }

    assert!(detected > 0, "the damage never hit anything");
    let store = rebuilt(&dir, &expected_records, &applied(20));
    assert_eq!(tables(&store), expected);
}
