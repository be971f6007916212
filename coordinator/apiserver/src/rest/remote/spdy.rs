//! The subset of SPDY/3.1 that port forwarding clients use inside a WebSocket: client-initiated
//! streams, data in both directions, and pings. Like `moby/spdystream`, it has no flow control.

use std::collections::BTreeMap;
use std::io;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

/// The compression dictionary for header blocks (SPDY/3 specification, section 2.6.10.1).
const DICTIONARY: &[u8] = include_bytes!("dictionary.bin");
/// Maximum frame size. Clients send frames of up to 32 KiB.
const MAX_FRAME_BYTES: usize = 1 << 20;
/// Maximum size of a decompressed header block.
const MAX_HEADER_BLOCK_BYTES: usize = 64 << 10;

const CONTROL_PREFIX: u16 = 0x8003;
const SYN_STREAM_FRAME: u16 = 1;
const SYN_REPLY_FRAME: u16 = 2;
const RST_STREAM_FRAME: u16 = 3;
const PING_FRAME: u16 = 6;
const FLAG_FIN: u8 = 1;

/// A frame received from the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// Opens a stream.
    Open { stream: u32, headers: BTreeMap<String, String> },
    /// Data on a stream. `last` is set on its final frame.
    Data { stream: u32, bytes: Vec<u8>, last: bool },
    /// Aborts a stream.
    Reset { stream: u32 },
    /// A ping whose payload must be echoed.
    Ping(Vec<u8>),
}

/// The server side of a SPDY connection.
pub(super) struct Spdy {
    received: Vec<u8>,
    inflate: Decompress,
    deflate: Compress,
}

fn invalid_data(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

impl Spdy {
    pub(super) fn new() -> Self {
        let mut deflate = Compress::new(Compression::fast(), true);
        // This can fail only after data has been compressed.
        let _ = deflate.set_dictionary(DICTIONARY);
        Self { received: Vec::new(), inflate: Decompress::new(true), deflate }
    }

    /// Appends received bytes to the buffer.
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, skipping unsupported control frames.
    ///
    /// # Errors
    /// When the input is not valid SPDY.
    pub(super) fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            let Some((&[a, b, c, d, flags, e, f, g], rest)) =
                self.received.split_first_chunk::<8>()
            else {
                return Ok(None);
            };

            let length = u32::from_be_bytes([0, e, f, g]) as usize;
            if length > MAX_FRAME_BYTES {
                return Err(invalid_data("a frame is too long"));
            }

            let Some(payload) = rest.get(..length) else { return Ok(None) };
            let payload = payload.to_vec();
            self.received.drain(..length + 8);
            if a & 0x80 == 0 {
                let stream = u32::from_be_bytes([a, b, c, d]);
                return Ok(Some(Frame::Data {
                    stream,
                    bytes: payload,
                    last: flags & FLAG_FIN != 0,
                }));
            }

            let stream = payload.first_chunk::<4>().map(|id| u32::from_be_bytes(*id));
            match (u16::from_be_bytes([c, d]), stream) {
                (SYN_STREAM_FRAME, Some(stream)) => {
                    let block =
                        payload.get(10..).ok_or_else(|| invalid_data("a stream has no headers"))?;
                    let headers = self.headers(block)?;
                    return Ok(Some(Frame::Open { stream, headers }));
                }
                (RST_STREAM_FRAME, Some(stream)) => return Ok(Some(Frame::Reset { stream })),
                (PING_FRAME, _) => return Ok(Some(Frame::Ping(payload))),
                // Ignore SETTINGS, WINDOW_UPDATE and GOAWAY.
                _ => {}
            }
        }
    }

    fn headers(&mut self, block: &[u8]) -> io::Result<BTreeMap<String, String>> {
        let mut text = Vec::with_capacity(MAX_HEADER_BLOCK_BYTES);
        let mut rest = block;
        loop {
            let before = self.inflate.total_in();
            let result = self.inflate.decompress_vec(rest, &mut text, FlushDecompress::Sync);
            let consumed = usize::try_from(self.inflate.total_in() - before).unwrap_or(usize::MAX);
            rest = rest.get(consumed..).unwrap_or_default();
            match result {
                Err(error) if error.needs_dictionary().is_some() => {
                    self.inflate
                        .set_dictionary(DICTIONARY)
                        .map_err(|_| invalid_data("another dictionary"))?;
                }
                Ok(Status::Ok | Status::BufError) if rest.is_empty() => break,
                Ok(Status::Ok) if consumed > 0 && text.len() < MAX_HEADER_BLOCK_BYTES => {}
                _ => return Err(invalid_data("headers cannot be unpacked")),
            }
        }
        parse_headers(&text).ok_or_else(|| invalid_data("headers cannot be read"))
    }

    /// Encodes the reply that accepts a stream.
    pub(super) fn accept(&mut self, stream: u32) -> Vec<u8> {
        let mut block = Vec::with_capacity(256);
        // An empty header block, compressed in the connection's context. It always fits.
        let _ = self.deflate.compress_vec(&[0; 4], &mut block, FlushCompress::Sync);
        control_frame(SYN_REPLY_FRAME, &[&stream.to_be_bytes()[..], &block].concat())
    }
}

/// Parses length-prefixed name and value pairs.
fn parse_headers(text: &[u8]) -> Option<BTreeMap<String, String>> {
    let mut rest = text;
    let number = |rest: &mut &[u8]| {
        let (head, tail) = rest.split_first_chunk::<4>()?;
        *rest = tail;
        usize::try_from(u32::from_be_bytes(*head)).ok()
    };
    let count = number(&mut rest)?;
    let mut string = || {
        let length = number(&mut rest)?;
        let (string, tail) = rest.split_at_checked(length)?;
        rest = tail;
        String::from_utf8(string.to_vec()).ok()
    };
    (0..count).map(|_| Some((string()?, string()?))).collect()
}

fn control_frame(kind: u16, payload: &[u8]) -> Vec<u8> {
    let head = [CONTROL_PREFIX.to_be_bytes(), kind.to_be_bytes()].concat();
    encode_frame(&head, 0, payload)
}

fn encode_frame(head: &[u8], flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    [head, &[flags], &length[1..], payload].concat()
}

/// Encodes a data frame.
pub(super) fn data(stream: u32, bytes: &[u8], last: bool) -> Vec<u8> {
    encode_frame(&stream.to_be_bytes(), if last { FLAG_FIN } else { 0 }, bytes)
}

/// Encodes the reply to a ping.
pub(super) fn pong(payload: &[u8]) -> Vec<u8> {
    control_frame(PING_FRAME, payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a client sends to open a stream.
    fn open(deflate: &mut Compress, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
        let number = |n: usize| u32::try_from(n).unwrap().to_be_bytes().to_vec();
        let mut text = number(headers.len());
        for word in headers.iter().flat_map(|(name, value)| [name, value]) {
            text.extend(number(word.len()));
            text.extend(word.as_bytes());
        }
        let mut block = Vec::with_capacity(1024);
        deflate.compress_vec(&text, &mut block, FlushCompress::Sync).unwrap();
        control_frame(SYN_STREAM_FRAME, &[&stream.to_be_bytes()[..], &[0; 6], &block].concat())
    }

    #[test]
    fn streams_data_and_pings_are_read_however_the_bytes_come() {
        let mut deflate = Compress::new(Compression::fast(), true);
        deflate.set_dictionary(DICTIONARY).unwrap();
        let error = [("streamtype", "error"), ("port", "8080"), ("requestid", "0")];
        let bytes = [
            open(&mut deflate, 1, &error),
            open(&mut deflate, 3, &[("streamtype", "data"), ("port", "8080"), ("requestid", "0")]),
            data(3, b"GET /", false),
            control_frame(9, &[0; 8]),
            control_frame(PING_FRAME, &[0, 0, 0, 1]),
            data(3, b"", true),
        ]
        .concat();

        let mut spdy = Spdy::new();
        let mut found = Vec::new();
        for byte in bytes {
            spdy.extend(&[byte]);
            found.extend(spdy.next().unwrap());
        }

        assert_eq!(found.len(), 5, "{found:?}");
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let headers = error.iter().map(owned).collect();
        assert_eq!(found[0], Frame::Open { stream: 1, headers });
        assert!(
            matches!(&found[1], Frame::Open { stream: 3, headers } if headers["streamtype"] == "data")
        );
        assert_eq!(found[2], Frame::Data { stream: 3, bytes: b"GET /".to_vec(), last: false });
        assert_eq!(found[3], Frame::Ping(vec![0, 0, 0, 1]));
        assert_eq!(found[4], Frame::Data { stream: 3, bytes: vec![], last: true });
    }

    #[test]
    fn what_is_no_spdy_is_refused() {
        let mut spdy = Spdy::new();
        spdy.extend(&control_frame(SYN_STREAM_FRAME, &[1; 40]));
        assert!(spdy.next().is_err());
        let mut spdy = Spdy::new();
        spdy.extend(&[0, 0, 0, 1, 0, 0xff, 0xff, 0xff]);
        assert!(spdy.next().is_err());
    }
}
