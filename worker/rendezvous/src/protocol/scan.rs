//! Finds the end of a request without reading any part of it twice.
//!
//! torch sends a request in pieces of 1,440 bytes, so most long requests arrive incomplete. A
//! [`Scan`] keeps its position and resumes when more bytes arrive. Lengths are checked as soon as
//! they are read, so a client that announces too much is rejected before it sends the data.

use super::{Field, Limit, MAX_KEY_BYTES, MAX_KEYS, MAX_VALUE_BYTES, Numbering, Opcode, Violation};

/// The progress of scanning one request, which starts at the opcode.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    numbering: Numbering,
    opcode: Option<Opcode>,
    /// The index of the current field.
    field: usize,
    /// The number of strings that remain in the current list, or `None` before its count is read.
    remaining: Option<u64>,
    /// The offset of the first unread byte.
    at: usize,
}

/// What [`Scan::advance`] found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scanned {
    /// The request is complete and `len` bytes long.
    Complete { opcode: Opcode, len: usize },
    /// More bytes are needed.
    Partial {
        /// A lower bound on the request's length.
        at_least: usize,
        /// Whether that bound is the exact length.
        exact: bool,
    },
}

/// A field whose bytes have not all arrived.
struct Missing {
    until: usize,
    exact: bool,
}

const WORD_BYTES: usize = 8;

impl Scan {
    pub(crate) fn new(numbering: Numbering) -> Self {
        Self { numbering, ..Self::default() }
    }

    /// Continues scanning `bytes`, which begin with the request and may extend beyond it.
    pub(crate) fn advance(&mut self, bytes: &[u8]) -> Result<Scanned, Violation> {
        let Some(opcode) = self.opcode(bytes)? else {
            return Ok(Scanned::Partial { at_least: 1, exact: false });
        };
        let fields = opcode.fields();
        while let Some(field) = fields.get(self.field) {
            if let Err(Missing { until, exact }) = self.skip(*field, bytes)? {
                let exact = exact && self.field + 1 == fields.len();
                return Ok(Scanned::Partial { at_least: until, exact });
            }
            self.field += 1;
            self.remaining = None;
        }
        Ok(Scanned::Complete { opcode, len: self.at })
    }

    fn opcode(&mut self, bytes: &[u8]) -> Result<Option<Opcode>, Violation> {
        if let (None, Some(&byte)) = (self.opcode, bytes.first()) {
            let number = match self.numbering {
                Numbering::Current => byte,
                Numbering::Legacy => byte.saturating_add(1),
            };
            let opcode = Opcode::from_byte(number).ok_or(match number {
                0 => Violation::SecondValidate,
                _ => Violation::UnknownOpcode(byte),
            })?;
            self.opcode = Some(opcode);
            self.at = 1;
        }
        Ok(self.opcode)
    }

    fn skip(&mut self, field: Field, bytes: &[u8]) -> Result<Result<(), Missing>, Violation> {
        match field {
            Field::Key => self.string(bytes, Limit::Key),
            Field::Value => self.string(bytes, Limit::Value),
            Field::Word => Ok(self.fixed(bytes, 8)),
            Field::Nonce => Ok(self.fixed(bytes, 4)),
            Field::Keys => self.list(bytes, false),
            Field::Pairs => self.list(bytes, true),
        }
    }

    fn fixed(&mut self, bytes: &[u8], len: usize) -> Result<(), Missing> {
        let until = self.at + len;
        if bytes.len() < until {
            return Err(Missing { until, exact: true });
        }
        self.at = until;
        Ok(())
    }

    fn string(&mut self, bytes: &[u8], limit: Limit) -> Result<Result<(), Missing>, Violation> {
        let Some(len) = word_at(bytes, self.at) else {
            return Ok(Err(Missing { until: self.at + WORD_BYTES, exact: false }));
        };
        let max_len = if limit == Limit::Key { MAX_KEY_BYTES } else { MAX_VALUE_BYTES };
        if len > max_len {
            return Err(Violation::OverLimit { limit, size: len });
        }
        let until = self.at + WORD_BYTES + len as usize;
        if bytes.len() < until {
            return Ok(Err(Missing { until, exact: true }));
        }
        self.at = until;
        Ok(Ok(()))
    }

    /// Skips a list of keys, or of alternating keys and values.
    fn list(&mut self, bytes: &[u8], pairs: bool) -> Result<Result<(), Missing>, Violation> {
        let mut remaining = match self.remaining {
            Some(remaining) => remaining,
            None => {
                let Some(count) = word_at(bytes, self.at) else {
                    return Ok(Err(Missing { until: self.at + WORD_BYTES, exact: false }));
                };
                if count > MAX_KEYS {
                    return Err(Violation::OverLimit { limit: Limit::Keys, size: count });
                }
                self.at += WORD_BYTES;
                if pairs { count * 2 } else { count }
            }
        };
        while remaining > 0 {
            let value = pairs && remaining % 2 == 1;
            let limit = if value { Limit::Value } else { Limit::Key };
            if let Err(missing) = self.string(bytes, limit)? {
                self.remaining = Some(remaining);
                let until = missing.until + (remaining as usize - 1) * WORD_BYTES;
                return Ok(Err(Missing { until, exact: missing.exact && remaining == 1 }));
            }
            remaining -= 1;
        }
        self.remaining = Some(0);
        Ok(Ok(()))
    }
}

/// The little-endian word at an offset.
fn word_at(bytes: &[u8], at: usize) -> Option<u64> {
    let word = bytes.get(at..)?.first_chunk::<WORD_BYTES>()?;
    Some(u64::from_le_bytes(*word))
}

#[cfg(test)]
#[path = "scan/tests.rs"]
mod tests;
