//! Checks a download against the checksum in a hub's listing.

use std::io::{self, Write};

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};

/// The checksum of a file, in hexadecimal.
#[derive(Debug)]
pub(super) enum Checksum {
    /// That of a file in Git LFS.
    Sha256(String),
    /// Git's id of a file in the repository itself.
    GitBlob(String),
}

/// Hashes a file as it arrives. It accepts any content if the file has no checksum.
pub(super) struct Verifier<'a>(Option<(Context, &'a str)>);

impl<'a> Verifier<'a> {
    pub(super) fn new(checksum: Option<&'a Checksum>, size: u64) -> Self {
        Self(checksum.map(|checksum| match checksum {
            Checksum::Sha256(digits) => (Context::new(&SHA256), digits.as_str()),
            Checksum::GitBlob(digits) => {
                let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
                context.update(format!("blob {size}\0").as_bytes());
                (context, digits.as_str())
            }
        }))
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        if let Some((context, _)) = &mut self.0 {
            context.update(bytes);
        }
    }

    pub(super) fn matches(self) -> bool {
        let Some((context, expected)) = self.0 else { return true };
        hex::encode(context.finish()) == expected
    }
}

impl Write for Verifier<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
