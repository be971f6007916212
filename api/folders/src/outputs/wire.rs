//! The encoding of listings.

use std::ffi::OsString;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use muster_model::{Attempt, Fence, Generation};
use muster_outputs::versions::{Kind, Version, is_plain};
use muster_outputs::{Area, Held, Location};
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_entry::Kind as WireKind;
use muster_proto::v1::outputs_location::Area as WireArea;
use prost::Message;

use super::scan::Found;

/// The header of a job that has run on thousands of nodes fits.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

pub(super) fn write_message(output: &mut impl Write, message: &impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    output.write_all(&(bytes.len() as u32).to_le_bytes())?;
    output.write_all(&bytes)
}

pub(super) fn read_message<M: Message + Default>(input: &mut impl Read) -> io::Result<M> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(invalid());
    }

    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    M::decode(&bytes[..]).map_err(|_| invalid())
}

fn invalid() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "its listing is invalid")
}

pub(super) fn encode_path(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

pub(super) fn decode_path(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

pub(super) fn encode_location(location: &Location) -> wire::OutputsLocation {
    let area = match location.area {
        Area::Folder => WireArea::Folder,
        Area::Parent => WireArea::Parent,
        Area::Tmp => WireArea::Tmp,
    };
    wire::OutputsLocation { area: area.into(), path: encode_path(&location.path) }
}

/// Refuses a path that could lead out of its area.
pub(super) fn decode_location(location: wire::OutputsLocation) -> io::Result<Location> {
    let area = match WireArea::try_from(location.area).map_err(|_| invalid())? {
        WireArea::Folder => Area::Folder,
        WireArea::Parent => Area::Parent,
        WireArea::Tmp => Area::Tmp,
    };
    let path = decode_path(location.path);
    if is_plain(&path) { Ok(Location { area, path }) } else { Err(invalid()) }
}

pub(super) fn encode_fence(fence: Fence) -> wire::OutputsFence {
    wire::OutputsFence { attempt: fence.attempt.0, generation: fence.generation.0 }
}

pub(super) fn decode_fence(fence: wire::OutputsFence) -> Fence {
    Fence { attempt: Attempt(fence.attempt), generation: Generation(fence.generation) }
}

pub(super) fn encode_entry(location: &Location, found: Found) -> wire::OutputsEntry {
    let Version { kind, fence, writer, is_per_node, modified, absent_from, .. } = found.version;
    let kind = match kind {
        Kind::File { size } => Some(WireKind::FileSize(size)),
        Kind::Link(target) => Some(WireKind::Link(target.into_vec())),
        Kind::InnerLink(target) => {
            Some(WireKind::Link(encode_path(&relative_target(&found.path, Path::new(&target)))))
        }
        Kind::Directory => Some(WireKind::Directory(!found.is_closed)),
        Kind::Deleted => None,
    };
    wire::OutputsEntry {
        location: Some(encode_location(location)),
        kind,
        mode: found.mode,
        is_sent: found.is_sent,
        fence: fence.map(encode_fence),
        writer,
        is_per_node,
        modified: if found.is_from_job { modified } else { 0 },
        absent_from: absent_from.into_iter().collect(),
    }
}

pub(super) fn decode_entry(entry: wire::OutputsEntry) -> io::Result<Held> {
    let kind = match entry.kind {
        Some(WireKind::FileSize(size)) => Kind::File { size },
        Some(WireKind::Link(target)) => Kind::Link(OsString::from_vec(target)),
        Some(WireKind::Directory(_)) => Kind::Directory,
        None => Kind::Deleted,
    };
    let version = Version {
        kind,
        fence: entry.fence.map(decode_fence),
        writer: entry.writer,
        holder: String::new(),
        modified: entry.modified,
        is_per_node: entry.is_per_node,
        absent_from: entry.absent_from.into_iter().collect(),
    };
    let location = decode_location(entry.location.unwrap_or_default())?;
    Ok(Held { location, version, is_sent: entry.is_sent, mode: entry.mode & 0o777 })
}

/// Returns the way from a link to its target. Both paths start at the same directory. An absolute
/// target on a node would lead nowhere on the reader's machine.
fn relative_target(link: &Path, target: &Path) -> PathBuf {
    let directory = link.parent().unwrap_or(link);
    let shared = directory.iter().zip(target).take_while(|(left, right)| left == right).count();
    let up = directory.iter().skip(shared).map(|_| "..".as_ref());
    let way: PathBuf = up.chain(target.iter().skip(shared)).collect();
    if way.as_os_str().is_empty() { ".".into() } else { way }
}
