//! Decompression of layers. The format is detected from the first bytes, because media types are
//! often wrong.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

pub(crate) const BUFFER_BYTES: usize = 1 << 17;

/// Returns whether these first bytes belong to a gzip or zstd stream.
pub(crate) fn is_compressed(start: [u8; 4]) -> bool {
    // The last two patterns are a zstd frame and a skippable zstd frame.
    matches!(start, [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18])
}

/// Decompresses a gzip or zstd stream. Any other stream is passed through.
pub(crate) fn decompress<'a>(stream: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    let mut start = Vec::new();
    stream.by_ref().take(4).read_to_end(&mut start)?;
    let first: [u8; 4] = start.as_slice().try_into().unwrap_or_default();
    let stream = Cursor::new(start).chain(stream);
    Ok(match first {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(stream)),
        _ if is_compressed(first) => {
            Box::new(Zstd { stream, frame: FrameDecoder::new(), in_frame: false })
        }
        _ => Box::new(stream),
    })
}

/// A decoder for a sequence of zstd frames.
struct Zstd<R> {
    stream: R,
    frame: FrameDecoder,
    in_frame: bool,
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.in_frame {
                while self.frame.can_collect() == 0 && !self.frame.is_finished() {
                    let strategy = BlockDecodingStrategy::UptoBytes(BUFFER_BYTES);
                    let decoded = self.frame.decode_blocks(&mut self.stream, strategy);
                    decoded.map_err(io::Error::other)?;
                }
                let length = self.frame.read(buffer)?;
                if length > 0 || buffer.is_empty() {
                    return Ok(length);
                }
                self.in_frame = false;
            }
            if self.stream.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.frame.init(&mut self.stream) {
                Ok(()) => self.in_frame = true,
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    io::copy(&mut self.stream.by_ref().take(length.into()), &mut io::sink())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}
