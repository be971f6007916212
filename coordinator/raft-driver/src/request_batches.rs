//! Stores request outcomes in the record store, many per record.
//!
//! Every client change has one outcome. Outcomes are written once and expire in roughly the same
//! order. Separate records would be too expensive: sled spends more on a record than consensus
//! does. A batch is a record that lists the outcomes written and removed together, and a later
//! batch overrides an earlier one. Batches are deleted once they hold no live outcome, strictly
//! oldest first, so that a removed outcome cannot reappear.

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use muster_state::REQUESTS_TABLE;
use muster_store::{Record, RecordWrite, TableId};

/// The table that holds the batches. It is not a table of the state.
pub(crate) const BATCH_TABLE: TableId = 255;
/// Approximate size of a batch. It is small because sled copies neighbouring records on insert.
const BATCH_BYTES: usize = 8 << 10;
/// The length value that marks a removed outcome.
const REMOVED_MARKER: u32 = u32::MAX;

/// A request's id.
type Key = [u8; 16];

/// An index of the stored batches.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestBatches {
    /// The number of the batch that holds each live outcome.
    batch_by_id: HashMap<Key, u64>,
    /// The number of live outcomes in each batch, oldest first.
    counts: VecDeque<usize>,
    /// The number of the oldest batch.
    oldest: u64,
}

/// Whether a write belongs into a batch.
pub(crate) fn is_batched(table: TableId, key: &[u8]) -> bool {
    table == REQUESTS_TABLE && key.len() == size_of::<Key>()
}

impl RequestBatches {
    /// Packs writes that satisfy [`is_batched`] into batches, in order. Returns the writes to
    /// perform instead.
    pub(crate) fn batch(&mut self, writes: Vec<(Bytes, Option<Bytes>)>) -> Vec<RecordWrite> {
        let mut records = Vec::new();
        let mut batch = BytesMut::new();
        for (key, value) in writes {
            let Ok(id) = Key::try_from(&key[..]) else { continue };
            if batch.is_empty() {
                self.counts.push_back(0);
            }
            let is_known = self.track(id, value.is_some());
            if !is_known && value.is_none() {
                // The outcome has its own record, because the records were rebuilt.
                records.push(RecordWrite { table: REQUESTS_TABLE, key, value: None });
            }
            put(&mut batch, id, value.as_deref());
            if batch.len() >= BATCH_BYTES {
                records.push(self.finish_batch(&mut batch));
            }
        }

        if !batch.is_empty() {
            records.push(self.finish_batch(&mut batch));
        }
        while self.counts.front() == Some(&0) {
            self.counts.pop_front();
            records.push(RecordWrite {
                table: BATCH_TABLE,
                key: batch_key(self.oldest),
                value: None,
            });
            self.oldest += 1;
        }

        records
    }

    /// Records that the newest batch writes or removes `id`. Returns whether a batch held
    /// it before.
    fn track(&mut self, id: Key, is_live: bool) -> bool {
        let newest = self.oldest + self.counts.len() as u64 - 1;
        let before = if is_live {
            self.batch_by_id.insert(id, newest)
        } else {
            self.batch_by_id.remove(&id)
        };
        if is_live {
            self.adjust_count(newest, |count| count + 1);
        }
        if let Some(before) = before {
            self.adjust_count(before, |count| count - 1);
        }
        before.is_some()
    }

    fn adjust_count(&mut self, batch: u64, change: impl FnOnce(usize) -> usize) {
        let place = usize::try_from(batch - self.oldest).unwrap_or(usize::MAX);
        if let Some(count) = self.counts.get_mut(place) {
            *count = change(*count);
        }
    }

    fn finish_batch(&self, batch: &mut BytesMut) -> RecordWrite {
        let newest = self.oldest + self.counts.len() as u64 - 1;
        RecordWrite {
            table: BATCH_TABLE,
            key: batch_key(newest),
            value: Some(batch.split().freeze()),
        }
    }
}

fn batch_key(batch: u64) -> Bytes {
    Bytes::copy_from_slice(&batch.to_be_bytes())
}

fn put(batch: &mut BytesMut, id: Key, value: Option<&[u8]>) {
    batch.put_slice(&id);
    match value {
        Some(value) => {
            batch.put_u32(u32::try_from(value.len()).expect("a record is smaller than an entry"));
            batch.put_slice(value);
        }
        None => batch.put_u32(REMOVED_MARKER),
    }
}

/// Reads stored batches, oldest first.
#[derive(Debug, Default)]
pub(crate) struct BatchReader {
    batches: RequestBatches,
    found: BTreeMap<Key, Bytes>,
}

impl BatchReader {
    /// Reads the next batch. Returns false if it is malformed or out of sequence.
    pub(crate) fn read(&mut self, batch: &Record) -> bool {
        let Ok(number) = <[u8; 8]>::try_from(&batch.key[..]).map(u64::from_be_bytes) else {
            return false;
        };
        if self.batches.counts.is_empty() {
            self.batches.oldest = number;
        }
        if number != self.batches.oldest + self.batches.counts.len() as u64 {
            return false;
        }

        self.batches.counts.push_back(0);
        let mut rest = batch.value.clone();
        while !rest.is_empty() {
            if rest.len() < size_of::<Key>() + 4 {
                return false;
            }

            let mut id = Key::default();
            rest.copy_to_slice(&mut id);
            let length = rest.get_u32();
            self.batches.track(id, length != REMOVED_MARKER);
            if length == REMOVED_MARKER {
                self.found.remove(&id);
                continue;
            }

            let length = usize::try_from(length).unwrap_or(usize::MAX);
            if length > rest.len() {
                return false;
            }

            self.found.insert(id, rest.split_to(length));
        }

        true
    }

    /// Returns the live outcomes as separate records, and the index for later writes.
    pub(crate) fn finish(self) -> (Vec<Record>, RequestBatches) {
        let found = self.found.into_iter().map(|(id, value)| Record {
            table: REQUESTS_TABLE,
            key: Bytes::copy_from_slice(&id),
            value,
        });
        (found.collect(), self.batches)
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{RequestId, Timestamp};
    use muster_state::{Change, Changes};

    use super::*;

    type Rows = BTreeMap<(TableId, Bytes), Bytes>;

    fn write(rows: &mut Rows, writes: Vec<RecordWrite>) {
        for RecordWrite { table, key, value } in writes {
            match value {
                Some(value) => rows.insert((table, key), value),
                None => rows.remove(&(table, key)),
            };
        }
    }

    /// Reads all outcomes as recovery does.
    fn read(rows: &Rows) -> (BTreeMap<Bytes, Bytes>, RequestBatches) {
        let mut found = BTreeMap::new();
        let mut reader = BatchReader::default();
        for ((table, key), value) in rows {
            let record = Record { table: *table, key: key.clone(), value: value.clone() };
            match *table {
                BATCH_TABLE => assert!(reader.read(&record)),
                _ => drop(found.insert(key.clone(), value.clone())),
            }
        }
        let (records, batches) = reader.finish();
        found.extend(records.into_iter().map(|record| (record.key, record.value)));
        (found, batches)
    }

    #[test]
    fn what_is_batched_is_found_again_and_packs_go_when_they_are_of_no_use() {
        // Knuth's linear congruential generator (MMIX).
        let mut seed = 7_u64;
        let mut roll = |below: usize| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(seed >> 33).expect("31 bits") % below
        };

        let key = |number: u64| Bytes::copy_from_slice(&u128::from(number).to_be_bytes());
        // Some outcomes have their own records.
        let mut expected: BTreeMap<Bytes, Bytes> =
            (0..50).map(|number| (key(number), Bytes::from_static(b"own"))).collect();
        let mut rows: Rows = expected
            .iter()
            .map(|(key, value)| ((REQUESTS_TABLE, key.clone()), value.clone()))
            .collect();
        let mut batches = RequestBatches::default();
        let mut next = 50;

        let mut max_rows = 0;
        for round in 0..400 {
            let mut writes = Vec::new();
            for _ in 0..1 + roll(59) {
                let value = Bytes::from(vec![b'x'; roll(300)]);
                expected.insert(key(next), value.clone());
                writes.push((key(next), Some(value)));
                next += 1;
            }

            // Outcomes expire roughly, but not exactly, oldest first.
            while expected.len() > 500 {
                let place = roll(20);
                let gone = expected.keys().nth(place).expect("there are many").clone();
                expected.remove(&gone);
                writes.push((gone, None));
            }

            write(&mut rows, batches.batch(writes));
            max_rows = max_rows.max(rows.len());
            if round % 7 == 0 {
                let (found, recovered) = read(&rows);
                assert_eq!(found, expected, "after {round} rounds");
                assert_eq!(recovered, batches, "after {round} rounds");
                batches = recovered;
            }
        }

        assert!(max_rows < 150, "{max_rows} records for 500 outcomes");
        let removals = expected.into_keys().map(|key| (key, None)).collect();
        write(&mut rows, batches.batch(removals));
        assert_eq!(rows, Rows::new());
    }

    #[test]
    fn packs_that_are_cut_or_missing_are_noticed() {
        let mut batches = RequestBatches::default();
        let value = Some(Bytes::from(vec![b'x'; BATCH_BYTES]));
        let writes =
            (0..3u128).map(|id| (Bytes::copy_from_slice(&id.to_be_bytes()), value.clone()));
        let batched = batches.batch(writes.collect());
        let record = |write: &RecordWrite| Record {
            table: BATCH_TABLE,
            key: write.key.clone(),
            value: write.value.clone().expect("it is written"),
        };
        assert_eq!(batched.len(), 3);
        let mut reader = BatchReader::default();
        assert!(reader.read(&record(&batched[0])));
        assert!(!reader.read(&record(&batched[2])), "one is missing");
        let mut cut = record(&batched[0]);
        cut.value.truncate(100);
        assert!(!BatchReader::default().read(&cut));
    }

    #[test]
    fn outcomes_of_requests_are_what_is_batched() {
        let record = muster_state::RequestRecord { at: Timestamp(1), jobs: vec![], member: None };
        let change = Change::Request(RequestId(7, 7), Some(record.into()));
        let changes = Changes::new(vec![change]);
        assert!(changes.writes().all(|write| is_batched(write.table, &write.key)));
    }
}
