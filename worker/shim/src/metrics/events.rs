//! Scalars in the event files of TensorFlow, which torch's `SummaryWriter` writes, too.
//!
//! A file is a list of records: the length of the data (8 bytes, little-endian), its checksum (4),
//! the data, its checksum (4).

use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use muster_model::Timestamp;
use muster_model::curves::widen;
use muster_privileges::untrusted;
use prost::Message;

use super::text::seconds;

/// The size of a record's length and its checksum.
const HEADER_BYTES: u64 = 12;
const FOOTER_BYTES: u64 = 4;
/// A larger record holds an image or a graph, and is skipped unread.
const MAX_RECORD_BYTES: u64 = 4 << 20;
const SCALARS_PLUGIN: &str = "scalars";

/// The value of a tag.
#[derive(Debug, PartialEq)]
pub(crate) struct Scalar {
    pub(crate) tag: String,
    /// `None` if it is negative.
    pub(crate) step: Option<u64>,
    pub(crate) at: Timestamp,
    pub(crate) value: f64,
}

/// What is wrong with an event file, and the offset at which it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Damage {
    #[error("has a damaged record at byte {0}, which is skipped")]
    Record(u64),
    #[error("is damaged at byte {0}, and cannot be read beyond it")]
    Header(u64),
    #[error("ends in an incomplete record at byte {0}, which is skipped")]
    Incomplete(u64),
    #[error("cannot be read: {0}")]
    Unreadable(io::ErrorKind),
}

/// The read position in an event file.
#[derive(Debug, Default)]
pub(crate) struct EventFile {
    offset: u64,
    has_reported_damage: bool,
}

/// The fields of `tensorflow.Event` that are needed for scalars.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Event {
    #[prost(double, tag = "1")]
    pub(super) wall_time: f64,
    #[prost(int64, tag = "2")]
    pub(super) step: i64,
    #[prost(message, optional, tag = "5")]
    pub(super) summary: Option<Summary>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Summary {
    #[prost(message, repeated, tag = "1")]
    pub(super) value: Vec<Value>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Value {
    #[prost(string, tag = "1")]
    pub(super) tag: String,
    #[prost(float, optional, tag = "2")]
    pub(super) simple_value: Option<f32>,
    #[prost(message, optional, tag = "8")]
    pub(super) tensor: Option<Tensor>,
    #[prost(message, optional, tag = "9")]
    pub(super) metadata: Option<Metadata>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Metadata {
    #[prost(message, optional, tag = "1")]
    pub(super) plugin_data: Option<PluginData>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PluginData {
    #[prost(string, tag = "1")]
    pub(super) plugin_name: String,
}

/// A tensor of one element.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Tensor {
    #[prost(int32, tag = "1")]
    pub(super) dtype: i32,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) tensor_content: Vec<u8>,
    #[prost(float, repeated, tag = "5")]
    pub(super) float_val: Vec<f32>,
    #[prost(double, repeated, tag = "6")]
    pub(super) double_val: Vec<f64>,
}

const DT_FLOAT: i32 = 1;
const DT_DOUBLE: i32 = 2;

impl EventFile {
    /// Passes on the scalars of the complete records that were added since the last call, and
    /// returns the file's first damage once. `is_final` says that the file no longer grows.
    pub(crate) fn read(
        &mut self,
        path: &Path,
        is_final: bool,
        mut found: impl FnMut(Scalar),
    ) -> Option<Damage> {
        let damage = match self.read_records(path, is_final, &mut found) {
            Ok(damage) => damage?,
            Err(error) if is_final && error.kind() != io::ErrorKind::NotFound => {
                Damage::Unreadable(error.kind())
            }
            // The file is tried again at the next call.
            Err(_) => return None,
        };
        (!std::mem::replace(&mut self.has_reported_damage, true)).then_some(damage)
    }

    fn read_records(
        &mut self,
        path: &Path,
        is_final: bool,
        found: &mut impl FnMut(Scalar),
    ) -> io::Result<Option<Damage>> {
        let mut file = BufReader::new(untrusted::open(path)?);
        let size = file.get_ref().metadata()?.len();
        file.seek(SeekFrom::Start(self.offset))?;

        let mut damage = None;
        let mut data = Vec::new();
        while self.offset + HEADER_BYTES <= size {
            let length_bytes: [u8; 8] = read_array(&mut file)?;
            let length_checksum = u32::from_le_bytes(read_array(&mut file)?);
            // Programs that write the format themselves often leave both checksums at zero.
            let has_checksums = length_checksum != 0;
            if has_checksums && length_checksum != checksum(&length_bytes) {
                return Ok(Some(Damage::Header(self.offset)));
            }
            let length = u64::from_le_bytes(length_bytes);
            let end = (self.offset + HEADER_BYTES + FOOTER_BYTES).saturating_add(length);
            if end > size {
                break;
            }

            if length > MAX_RECORD_BYTES {
                file.seek(SeekFrom::Start(end))?;
            } else {
                data.resize(length as usize, 0);
                file.read_exact(&mut data)?;
                // A crash, or a network file system, shows zeros in place of missing data. No event
                // starts with a zero.
                if !has_checksums && data.first().is_none_or(|byte| *byte == 0) {
                    break;
                }
                let expected = if has_checksums { checksum(&data) } else { 0 };
                if u32::from_le_bytes(read_array(&mut file)?) == expected {
                    scalars(&data).for_each(&mut *found);
                } else {
                    damage = damage.or(Some(Damage::Record(self.offset)));
                }
            }
            self.offset = end;
        }

        let is_incomplete = is_final && self.offset < size;
        Ok(damage.or(is_incomplete.then_some(Damage::Incomplete(self.offset))))
    }
}

fn read_array<const LENGTH: usize>(file: &mut impl io::Read) -> io::Result<[u8; LENGTH]> {
    let mut bytes = [0; LENGTH];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// The CRC-32C remainder of each byte.
static CRC_TABLE: [u32; 256] = {
    const REVERSED_POLYNOMIAL: u32 = 0x82f6_3b78;

    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let mut remainder = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            remainder = (remainder >> 1) ^ (REVERSED_POLYNOMIAL * (remainder & 1));
            bit += 1;
        }
        table[byte] = remainder;
        byte += 1;
    }
    table
};

/// The masked CRC-32C of the record format.
pub(super) fn checksum(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for &byte in bytes {
        crc = CRC_TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8);
    }
    (!crc).rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Returns the scalars of a record; none if it holds something else.
fn scalars(data: &[u8]) -> impl Iterator<Item = Scalar> {
    let Event { wall_time, step, summary } = Event::decode(data).unwrap_or_default();
    summary.unwrap_or_default().value.into_iter().filter_map(move |value| {
        let plugin = value.metadata.and_then(|metadata| metadata.plugin_data);
        if plugin.is_some_and(|plugin| plugin.plugin_name != SCALARS_PLUGIN) {
            return None;
        }
        let number = value.simple_value.map(widen).or_else(|| value.tensor?.scalar())?;
        let step = u64::try_from(step).ok();
        Some(Scalar { tag: value.tag, step, at: seconds(wall_time), value: number })
    })
}

impl Tensor {
    fn scalar(&self) -> Option<f64> {
        let content = &self.tensor_content[..];
        match self.dtype {
            DT_FLOAT => match content.try_into() {
                Ok(bytes) => Some(widen(f32::from_le_bytes(bytes))),
                Err(_) => self.float_val.first().copied().map(widen),
            },
            DT_DOUBLE => match content.try_into() {
                Ok(bytes) => Some(f64::from_le_bytes(bytes)),
                Err(_) => self.double_val.first().copied(),
            },
            _ => None,
        }
    }
}

/// Returns the metric name for a tag in `folder`. `train/loss` matches a tag of that name, or the
/// tag `loss` in a folder `train`. As in Katib, the name only has to be a prefix of the tag.
pub(super) fn name_of(wanted: &[String], folder: &str, tag: &str) -> Option<String> {
    if let Some(name) = wanted.iter().find(|name| *name == tag) {
        return Some(name.clone());
    }
    let matches = |name: &&String| match name.rsplit_once('/') {
        Some((directory, name)) => {
            let parent = folder.strip_suffix(directory);
            tag.starts_with(name)
                && parent.is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
        }
        None => tag.starts_with(&***name),
    };
    wanted.iter().filter(matches).max_by_key(|name| name.len()).cloned()
}
