//! Decodes a tree. Everything here blocks.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};

use prost::Message as _;
use xxhash_rust::xxh3::Xxh3;

use super::entry::{Entry, Item, Kind, MAGIC, Missed, Record};
use super::write::for_each_piece;
use super::{Error, damaged, incomplete};
use crate::outputs::with_path;

/// A path and the target of a link fit with room to spare.
const MAX_RECORD_BYTES: u32 = 16 << 10;

/// Passes each entry of a stream to `take`, which need not read its content. What it has taken
/// counts only if the result is `Ok`.
///
/// # Errors
/// The first error of `take`. The stream's own errors have the kind `UnexpectedEof` if it ends
/// early, and `InvalidData` if it is damaged or from another version.
pub fn read<E: From<io::Error>>(
    input: &mut dyn BufRead,
    mut take: impl FnMut(&Entry, &mut dyn BufRead) -> Result<(), E>,
) -> Result<(), E> {
    let mut reader = Reader::new(input)?;
    loop {
        match reader.next_item()? {
            Item::Entry(entry) => take(&entry, &mut reader)?,
            Item::Missed(path, why) => return Err(with_path(&path)(io::Error::other(why)).into()),
            Item::End => return Ok(()),
        }
    }
}

/// Like [`read`], for the files that a reader has chosen. Each gets the path at its position in
/// `places`. Returns the positions of those that have not arrived, although `take` may have got
/// some bytes of them.
pub(crate) fn read_chosen(
    input: &mut dyn BufRead,
    places: &[PathBuf],
    mut take: impl FnMut(&Entry, &mut dyn BufRead) -> io::Result<()>,
) -> io::Result<BTreeMap<usize, Missed>> {
    let position_of = |name: &Path| {
        let position = name.to_str().and_then(|name| name.parse::<usize>().ok());
        position.filter(|position| *position < places.len()).ok_or_else(damaged)
    };

    let mut missed: BTreeMap<_, _> = (0..places.len()).map(|at| (at, Missed::Deleted)).collect();
    let mut reader = Reader::new(input)?;
    loop {
        match reader.next_item()? {
            Item::Entry(entry @ Entry { kind: Kind::File { .. }, .. }) => {
                let position = position_of(&entry.path)?;
                take(&Entry { path: places[position].clone(), ..entry }, &mut reader)?;
                missed.remove(&position);
            }
            Item::Entry(_) => return Err(damaged()),
            Item::Missed(name, reason) => drop(missed.insert(position_of(&name)?, reason)),
            Item::End => return Ok(missed),
        }
    }
}

/// Hashes a stream. As a reader, it yields the rest of the current part, such as a file's content.
struct Reader<'i> {
    input: &'i mut dyn BufRead,
    hasher: Xxh3,
    remaining: u64,
}

impl<'i> Reader<'i> {
    fn new(input: &'i mut dyn BufRead) -> io::Result<Self> {
        let mut reader = Self { input, hasher: Xxh3::new(), remaining: 0 };
        if reader.read_array()? != MAGIC {
            return Err(io::Error::new(io::ErrorKind::InvalidData, Error::OtherVersion));
        }
        Ok(reader)
    }

    fn next_item(&mut self) -> io::Result<Item> {
        let unread = self.remaining;
        for_each_piece(self, unread, |_| Ok(()))?;

        let length = u32::from_le_bytes(self.read_array()?);
        if length > MAX_RECORD_BYTES {
            return Err(damaged());
        }
        let mut bytes = vec![0; length as usize];
        self.read_part(&mut bytes)?;
        let item = Record::decode(&bytes[..]).map_err(|_| damaged())?.into_item()?;

        if let Item::Entry(entry) = &item {
            self.remaining = entry.size();
        } else if matches!(item, Item::End) {
            let digest = self.hasher.digest128().to_be_bytes();
            if self.read_array()? != digest || !self.input.fill_buf()?.is_empty() {
                return Err(damaged());
            }
        }
        Ok(item)
    }

    fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_part(&mut bytes).map(|()| bytes)
    }

    fn read_part(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.remaining = bytes.len() as u64;
        self.read_exact(bytes)
    }
}

impl BufRead for Reader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.remaining == 0 {
            return Ok(&[]);
        }
        match self.input.fill_buf()? {
            [] => Err(incomplete()),
            available => Ok(&available[..self.remaining.min(available.len() as u64) as usize]),
        }
    }

    fn consume(&mut self, amount: usize) {
        // These bytes are in the input's buffer, so this neither waits nor fails.
        if amount > 0
            && let Ok(available) = self.input.fill_buf()
        {
            self.hasher.update(&available[..amount]);
        }
        self.input.consume(amount);
        self.remaining -= amount as u64;
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
