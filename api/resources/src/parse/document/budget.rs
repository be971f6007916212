//! A limit on the memory taken by values that a text repeats without spelling them out.

use serde_json::Value;

use super::{Error, Location};

/// The most memory that the repeated values of one text may take, over all of its documents.
pub(super) const MAX_COPIED_BYTES: usize = 32 << 20;

/// What a map allocates in addition to its entries, even if it has only one.
const MAP_OVERHEAD_BYTES: usize = 256;

/// Counts the copies made for anchors, aliases and the items of typed lists.
#[derive(Default)]
pub(super) struct CopyBudget {
    used: usize,
}

impl CopyBudget {
    /// Copies a value, unless that would exceed the limit.
    pub(super) fn copy(&mut self, value: &Value, place: Location) -> Result<Value, Error> {
        self.used += memory_size(value);
        if self.used > MAX_COPIED_BYTES {
            return Err(Error::TooManyCopies { place });
        }
        Ok(value.clone())
    }
}

/// Approximately how many bytes a value takes in memory.
fn memory_size(value: &Value) -> usize {
    let entry_size = |(key, value): (&String, &Value)| {
        size_of::<(u64, String, usize)>() + key.len() + memory_size(value)
    };
    let heap = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(memory_size).sum(),
        Value::Object(entries) => {
            MAP_OVERHEAD_BYTES + entries.iter().map(entry_size).sum::<usize>()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    size_of::<Value>() + heap
}
