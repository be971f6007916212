//! The first bytes of a connection.
//!
//! torch 2.2 and newer begin with `VALIDATE`: the byte 0 and a magic number. Older versions begin
//! directly with an operation, and their opcodes are lower by one because `VALIDATE` was later
//! inserted at the start of the table. (torch 1.13 had `WATCH_KEY` in place of `DELETE_KEY`;
//! process groups do not use it.)

/// What upstream calls `validationMagicNumber`.
const VALIDATE_MAGIC: u32 = 0x3C85_F7CE;

/// The length of a `VALIDATE` request.
const VALIDATE_BYTES: usize = 5;

/// The highest opcode that torch before 2.2 sends.
const MAX_LEGACY_OPCODE: u8 = 10;

/// How torch numbers its operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Numbering {
    #[default]
    Current,
    /// The numbering of torch before 2.2.
    Legacy,
}

/// The result of parsing the first bytes of a connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Handshake {
    Client {
        numbering: Numbering,
        /// The number of bytes that the handshake consumed.
        handshake_len: usize,
    },
    /// Not enough bytes yet.
    Incomplete,
    /// The client is not torch.
    Refused,
}

/// Parses the first bytes of a connection.
pub(crate) fn parse_handshake(bytes: &[u8]) -> Handshake {
    match bytes {
        [] => Handshake::Incomplete,
        [0, rest @ ..] if rest.len() < VALIDATE_BYTES - 1 => Handshake::Incomplete,
        [0, a, b, c, d, ..] if u32::from_le_bytes([*a, *b, *c, *d]) == VALIDATE_MAGIC => {
            Handshake::Client { numbering: Numbering::Current, handshake_len: VALIDATE_BYTES }
        }
        [operation, rest @ ..] if *operation <= MAX_LEGACY_OPCODE && plausible_length(rest) => {
            // The first field is a key's length or a key count.
            match rest.len() {
                0..8 => Handshake::Incomplete,
                _ => Handshake::Client { numbering: Numbering::Legacy, handshake_len: 0 },
            }
        }
        _ => Handshake::Refused,
    }
}

/// Returns whether `bytes` could be the start of a key's length or of a key count.
fn plausible_length(bytes: &[u8]) -> bool {
    let mut word = [0; 8];
    let known = bytes.len().min(word.len());
    word[..known].copy_from_slice(&bytes[..known]);
    u64::from_le_bytes(word) <= super::MAX_KEYS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_opening_is_waited_for_in_pieces() {
        let validate = [0, 0xCE, 0xF7, 0x85, 0x3C];
        for len in 0..validate.len() {
            assert_eq!(parse_handshake(&validate[..len]), Handshake::Incomplete, "{len} bytes");
        }
        let client = Handshake::Client { numbering: Numbering::Current, handshake_len: 5 };
        assert_eq!(parse_handshake(&validate), client);
        assert_eq!(parse_handshake(&[0, 0xCE, 0xF7, 0x85, 0x3C, 13, 1]), client);
    }

    #[test]
    fn the_first_bytes_of_older_torch_are_known() {
        // ADD init/ 1, as torch 1.13 and 2.1 send it.
        let old = Handshake::Client { numbering: Numbering::Legacy, handshake_len: 0 };
        assert_eq!(parse_handshake(b"\x03\x05\0\0\0\0\0\0\0init/"), old);
        // SET with a key of 4 bytes.
        assert_eq!(parse_handshake(b"\x00\x04\0\0\0\0\0\0\0/key"), old);
        assert_eq!(parse_handshake(b"\x03"), Handshake::Incomplete);
    }

    #[test]
    fn other_protocols_are_not_taken_for_torch() {
        for bytes in
            [&b"GET / HTTP/1.1\r\n"[..], b"\x16\x03\x01", b"\0wxyz", b"\x0d", b"\x03abcdefgh"]
        {
            assert_eq!(parse_handshake(bytes), Handshake::Refused, "{bytes:?}");
        }
    }
}
