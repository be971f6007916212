//! One line of a log file, in the format that Kubernetes' container runtimes write
//! (`kubernetes/design-proposals-archive`, `node/kubelet-cri-logging.md`):
//!
//! ```text
//! 2026-11-23T16:06:17.123456789Z stdout F a whole line
//! 2026-11-23T16:06:17.123456789Z stderr P the beginning of an unfinished line
//! 2026-11-23T16:06:17.223456789Z stdout F:c=sidecar:l=3 a line of a sidecar's third process
//! ```
//!
//! `P` means that no newline follows: the next text of the same source continues the line. The text
//! is raw bytes without a newline. The format allows for more tags after the first; those here are
//! Muster's.

use std::time::{SystemTime, UNIX_EPOCH};

/// When a line was read from its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp(
    /// Nanoseconds since the Unix epoch.
    pub u64,
);

/// The stream that a process wrote to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A parsed log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub stamp: Stamp,
    pub stream: Stream,
    /// Whether the line ends after the text.
    pub whole: bool,
    /// The container, if it is not the main one.
    pub container: Option<String>,
    /// The process's rank in the replica, if there are several.
    pub local_rank: Option<u32>,
    /// The text, without the newline.
    pub text: Vec<u8>,
}

impl Entry {
    /// Whether the line comes from `container`. An empty name matches the main container, and
    /// `None` matches any.
    pub fn is_of(&self, container: Option<&str>) -> bool {
        container.is_none_or(|name| self.container.as_deref().unwrap_or_default() == name)
    }
}

/// The tags of one source of output: `""`, `":c=NAME"`, `":l=3"`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Tags(String);

impl Tags {
    pub(crate) fn new(container: Option<&str>, local_rank: Option<u32>) -> Self {
        let mut text = String::new();
        if let Some(container) = container {
            let plain = container.replace([' ', ':', '\n'], "_");
            text.push_str(&format!(":c={plain}"));
        }
        if let Some(rank) = local_rank {
            text.push_str(&format!(":l={rank}"));
        }
        Self(text)
    }

    /// Whether the source is the main container.
    pub(crate) fn is_main(&self) -> bool {
        !self.0.starts_with(":c=")
    }
}

/// Appends a line to a buffer.
pub(crate) fn write(out: &mut Vec<u8>, head: &Head<'_>, whole: bool, text: &[u8]) {
    out.extend_from_slice(head.stamp.as_bytes());
    out.extend_from_slice(match head.stream {
        Stream::Stdout => b" stdout ",
        Stream::Stderr => b" stderr ",
    });
    out.push(if whole { b'F' } else { b'P' });
    out.extend_from_slice(head.tags.0.as_bytes());
    out.push(b' ');
    out.extend_from_slice(text);
    out.push(b'\n');
}

/// The fields before the text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head<'a> {
    /// The formatted time, which all lines of one read share.
    pub(crate) stamp: &'a str,
    pub(crate) stream: Stream,
    pub(crate) tags: &'a Tags,
}

/// Parses a line without its newline. `None` if it has another format, such as the torn end of a
/// file.
pub fn parse(line: &[u8]) -> Option<Entry> {
    let (head, text) = split_head(line)?;
    let mut words = head.split(' ');
    let stamp = Stamp::parse(words.next()?)?;
    let stream = match words.next()? {
        "stdout" => Stream::Stdout,
        "stderr" => Stream::Stderr,
        _ => return None,
    };
    let mut tags = words.next()?.split(':');
    let whole = match tags.next()? {
        "F" => true,
        "P" => false,
        _ => return None,
    };
    let mut container = None;
    let mut local_rank = None;
    for tag in tags {
        match tag.split_once('=') {
            Some(("c", name)) => container = Some(name.to_owned()),
            Some(("l", rank)) => local_rank = rank.parse().ok(),
            _ => {}
        }
    }
    Some(Entry { stamp, stream, whole, container, local_rank, text: text.to_vec() })
}

/// Splits the fields before the text from the text.
fn split_head(line: &[u8]) -> Option<(&str, &[u8])> {
    let spaces = line.iter().enumerate().filter(|(_, byte)| **byte == b' ');
    let (end, _) = spaces.take(3).nth(2)?;
    let head = std::str::from_utf8(&line[..end]).ok()?;
    Some((head, &line[end + 1..]))
}

/// Whether the line ends after the text, without parsing all of it.
pub fn is_whole(line: &[u8]) -> bool {
    let tags = line.splitn(4, |byte| *byte == b' ').nth(2);
    tags.is_some_and(|tags| tags.first() == Some(&b'F'))
}

impl Stamp {
    pub(crate) fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
    }

    /// RFC 3339 with nine decimals, in UTC.
    pub fn to_rfc3339(self) -> String {
        let time = jiff::Timestamp::from_nanosecond(self.0.into());
        format!("{:.9}", time.unwrap_or(jiff::Timestamp::MAX))
    }

    fn parse(text: &str) -> Option<Self> {
        let time: jiff::Timestamp = text.parse().ok()?;
        u64::try_from(time.as_nanosecond()).ok().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_and_read_back() {
        for (nanos, text) in [
            (0, "1970-01-01T00:00:00.000000000Z"),
            (951_782_400_000_000_001, "2000-02-29T00:00:00.000000001Z"),
            (1_763_913_977_123_456_789, "2025-11-23T16:06:17.123456789Z"),
            (4_107_542_399_999_999_999, "2100-02-28T23:59:59.999999999Z"),
            (4_107_542_400_000_000_000, "2100-03-01T00:00:00.000000000Z"),
        ] {
            assert_eq!(Stamp(nanos).to_rfc3339(), text);
            assert_eq!(Stamp::parse(text), Some(Stamp(nanos)));
        }
        for bad in [
            "",
            "2025-13-01T00:00:00.000000000Z",
            "2025-11-23T16:06:17",
            "1969-12-31T23:59:59.000000000Z",
        ] {
            assert_eq!(Stamp::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn lines_are_written_and_read_back() {
        let stamp = Stamp(1_763_913_977_123_456_789);
        let text = stamp.to_rfc3339();
        for (container, local_rank, whole, bytes) in [
            (None, None, true, &b"plain"[..]),
            (None, None, true, b""),
            (None, Some(3), false, b"  two  spaces \r\x1b[31m"),
            (Some("side"), None, true, b"\xff\xfe\0"),
            (Some("side"), Some(0), false, "grüße".as_bytes()),
        ] {
            let mut out = Vec::new();
            let tags = Tags::new(container, local_rank);
            let head = Head { stamp: &text, stream: Stream::Stderr, tags: &tags };
            write(&mut out, &head, whole, bytes);
            assert_eq!(out.pop(), Some(b'\n'));
            assert_eq!(is_whole(&out), whole);
            let entry = parse(&out).unwrap();
            assert_eq!(entry.container.as_deref(), container);
            assert_eq!((entry.local_rank, entry.whole), (local_rank, whole));
            assert_eq!((entry.stamp, entry.stream), (stamp, Stream::Stderr));
            assert_eq!(entry.text, bytes);
        }
    }

    #[test]
    fn other_formats_are_refused() {
        for bad in [
            &b""[..],
            b"x",
            b"2025-11-23T16:06:17.123456789Z stdout",
            b"2025-11-23T16:06:17.123456789Z stdwhat F x",
            b"2025-11-23T16:06:17.123456789Z stdout Q x",
        ] {
            assert_eq!(parse(bad), None);
        }
    }
}
