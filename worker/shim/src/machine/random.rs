//! Random bits.

use std::fs::File;
use std::io::{self, Read as _};

/// Returns 128 random bits as hexadecimal digits.
///
/// # Errors
/// Fails if `/dev/urandom` cannot be read.
pub fn hexadecimal() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(hex::encode(bytes))
}
