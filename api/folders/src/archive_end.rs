//! Checks that a received tar archive was whole.

use std::io::{self, BufReader, Read};

const BLOCK_BYTES: usize = 512;

/// Reads what follows the last entry of a tar archive.
///
/// A tar reader stops without an error at the end of its input, and at the first block of zeros
/// where it expects a header. Neither means that it has seen every file.
///
/// # Errors
/// If the archive was cut off, or data follows its end.
pub fn check_archive_end(rest: impl Read) -> io::Result<()> {
    let mut zeros = 0;
    for byte in BufReader::new(rest).bytes() {
        if byte? != 0 {
            let message = "the transfer is damaged, probably because a file grew while it was \
                           read; try again when the job has stopped writing";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        zeros += 1;
    }

    // An archive ends with two blocks of zeros, of which the tar reader has consumed one.
    if zeros < BLOCK_BYTES {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the transfer ended early"));
    }
    Ok(())
}
