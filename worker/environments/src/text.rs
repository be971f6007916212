//! Decodes text files saved by editors and shells. For example, PowerShell's `pip freeze >
//! requirements.txt` writes UTF-16.

use std::io;

/// Decodes UTF-8, or UTF-16 with a byte order mark. Removes the mark and converts all line endings
/// to `\n`.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => String::from_utf16le(&bytes).ok(),
        [0xfe, 0xff, ..] => String::from_utf16be(&bytes).ok(),
        _ => String::from_utf8(bytes).ok(),
    };
    let text =
        text.ok_or_else(|| io::Error::other("its encoding is not known; save it as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_windows_read_like_others() {
        let text = "\u{feff}ä\r\nb\rc\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode_text(bytes).expect("text"), "ä\nb\nc\n");
        }
        assert!(decode_text(vec![0xe4]).is_err() && decode_text(vec![0xff, 0xfe, 0]).is_err());
    }
}
