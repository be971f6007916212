//! Scalars in the event files of TensorFlow, which torch's `SummaryWriter` writes, too.
//!
//! A file is a list of records: the length of the data (8 bytes, little-endian), its checksum (4),
//! the data, its checksum (4).

use muster_model::Timestamp;
use prost::Message;

use super::text::seconds;

/// The size of a record's length and its checksum.
const HEADER_BYTES: usize = 12;
const FOOTER_BYTES: usize = 4;

/// The value of a tag.
pub(super) struct Scalar {
    pub(super) tag: String,
    pub(super) at: Timestamp,
    pub(super) value: f64,
}

/// The fields of `tensorflow.Event` that are needed for scalars.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Event {
    #[prost(double, tag = "1")]
    pub(super) wall_time: f64,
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

/// Returns the scalars of all complete records and the number of bytes consumed. Undecodable
/// records are skipped.
pub(super) fn read(bytes: &[u8]) -> (Vec<Scalar>, usize) {
    let mut scalars = Vec::new();
    let mut at = 0;
    while let Some(head) = bytes.get(at..at + HEADER_BYTES) {
        let length = u64::from_le_bytes(head[..8].try_into().expect("eight bytes"));
        let begin = at + HEADER_BYTES;
        let end = usize::try_from(length).ok().and_then(|length| begin.checked_add(length));
        let Some((data, end)) = end.and_then(|end| Some((bytes.get(begin..end)?, end))) else {
            break;
        };
        if bytes.len() < end + FOOTER_BYTES {
            break;
        }
        at = end + FOOTER_BYTES;
        if let Ok(Event { wall_time, summary: Some(summary) }) = Event::decode(data) {
            let values = summary.value.into_iter();
            scalars.extend(values.filter_map(|value| {
                let number = value.simple_value.map(widen).or_else(|| value.tensor?.scalar())?;
                Some(Scalar { tag: value.tag, at: seconds(wall_time), value: number })
            }));
        }
    }
    (scalars, at)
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

/// Converts to `f64` by decimal representation, so that 0.1 stays 0.1.
fn widen(number: f32) -> f64 {
    number.to_string().parse().unwrap_or_else(|_| f64::from(number))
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
