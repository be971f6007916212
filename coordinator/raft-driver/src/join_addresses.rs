//! The addresses that a member was given when it joined.
//!
//! A member answers the leader over a connection of its own, so it needs the leader's address
//! before it can receive the state that lists it.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use muster_disk::{Durability, write_atomic};

use crate::disk::DiskError;
use crate::handle::AddressBook;

/// Has a line `ID HOST:PORT` for each member.
const FILE: &str = "join-addresses";

/// Stores and returns the addresses of a member that has just joined. If `known` is empty, returns
/// the stored ones.
pub(crate) fn store_or_load(dir: &Path, known: &AddressBook) -> Result<AddressBook, DiskError> {
    let addresses = if known.is_empty() { load(dir) } else { store(dir, known) };
    let path = dir.join(FILE);
    addresses.map_err(|error| DiskError::Cluster { path, problem: error.to_string() })
}

fn store(dir: &Path, known: &AddressBook) -> io::Result<AddressBook> {
    let mut text = String::new();
    for (member, address) in known {
        let _ = writeln!(text, "{member} {address}");
    }

    fs::create_dir_all(dir)?;
    write_atomic(&dir.join(FILE), text.as_bytes(), Durability::Synced)?;
    Ok(known.clone())
}

fn load(dir: &Path) -> io::Result<AddressBook> {
    let text = match fs::read_to_string(dir.join(FILE)) {
        Ok(text) => text,
        // The member created its cluster, or has not recorded how it joined.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(AddressBook::new()),
        Err(error) => return Err(error),
    };

    let parse = |line: &str| {
        let (member, address) = line.split_once(' ')?;
        Some((member.parse().ok()?, address.to_owned()))
    };
    let addresses: Option<AddressBook> = text.lines().map(parse).collect();
    addresses.ok_or_else(|| io::Error::other("has a line that is not `ID HOST:PORT`; delete it"))
}
