//! The names of files in lists and in messages.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use muster_model::LaunchSpec;

const MAX_NAMES_SHOWN: usize = 3;
/// No path contains this character.
const ESCAPE: char = '\0';

/// Returns a path as text. A byte that is not UTF-8 becomes [`ESCAPE`] and two hexadecimal digits.
pub(crate) fn encode(path: &Path) -> String {
    let mut text = String::new();
    for chunk in path.as_os_str().as_bytes().utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            let _ = write!(text, "{ESCAPE}{byte:02x}");
        }
    }
    text
}

/// Reverses [`encode`]. A job can edit its list, so an escape never gives `/` or `.`.
pub(crate) fn decode(text: &str) -> PathBuf {
    let mut parts = text.split(ESCAPE);
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or(("", part));
        bytes.push(u8::from_str_radix(digits, 16).unwrap_or_default() | 0x80);
        bytes.extend(rest.as_bytes());
    }
    OsString::from_vec(bytes).into()
}

/// Returns an encoded path as people read it.
pub(crate) fn shown(text: &str) -> String {
    decode(text).display().to_string()
}

/// Lists the first few paths for a message.
pub(crate) fn some_names(paths: &[PathBuf]) -> String {
    let shown = paths.iter().take(MAX_NAMES_SHOWN);
    let mut names: Vec<String> = shown.map(|path| path.display().to_string()).collect();
    if paths.len() > names.len() {
        names.push("...".to_owned());
    }
    names.join(", ")
}

/// Returns the option that a command about a job needs, with a space after it.
pub(crate) fn namespace_option(spec: &LaunchSpec) -> String {
    match spec.job.namespace.as_str() {
        "default" => String::new(),
        namespace => format!("-n {namespace} "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_decoded_as_it_was_and_no_escape_leads_upwards() {
        for first in 1..=u8::MAX {
            for second in [b'a', b'/', 0x80, 0xa9, 0xc3, 0xff] {
                let path = PathBuf::from(OsString::from_vec(vec![first, second, b'0', first]));
                assert_eq!(decode(&encode(&path)).as_os_str(), path.as_os_str());
            }
        }
        assert_eq!(encode("out/é.pt".as_ref()), "out/é.pt");
        assert_eq!(decode("\x002e\x002e\x002f\0").iter().count(), 1);
    }
}
