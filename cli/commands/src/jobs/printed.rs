//! Remembers which lines of each log were printed, so that they are not printed twice after
//! reconnecting.

use std::collections::BTreeMap;

use muster_client::api;
use muster_proto::LogCursor;

/// How far each log was printed, by replica and generation.
#[derive(Debug, Default)]
pub(super) struct PrintedLines(BTreeMap<(String, u32), LogCursor>);

impl PrintedLines {
    /// Call this before reading all logs from their beginning again.
    pub(super) fn rewind(&mut self) {
        self.0.values_mut().for_each(LogCursor::rewind);
    }

    /// Removes lines that were already printed from a chunk, and marks the others as printed.
    pub(super) fn skip_printed(&mut self, chunk: &mut api::LogChunk) {
        let cursor = self.0.entry((chunk.replica.clone(), chunk.generation)).or_default();
        cursor.advance(&mut chunk.lines);
    }
}
