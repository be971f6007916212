//! Serves version 3 of SFTP, which `scp` and `sftp` use, with the rights of this process.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions, ReadDir};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use russh_sftp::protocol::{self, FileAttributes, Packet, SftpHandle, StatusCode};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

/// The limit of OpenSSH, which its clients keep to.
const MAX_PACKET_BYTES: u32 = 256 << 10;
/// Leaves room for the header of the reply.
const MAX_READ_BYTES: u32 = MAX_PACKET_BYTES - 1024;
const MAX_NAMES_PER_REPLY: usize = 100;
const PERMISSION_BITS: u32 = 0o7777;

/// Answers requests until the input ends.
pub(crate) fn serve(mut input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut server = Server::default();
    while let Some(mut bytes) = read_packet(&mut input)? {
        let request = Packet::try_from(&mut bytes).map_err(io::Error::other)?;
        let id = request.get_request_id();
        let reply = server.answer(request).unwrap_or_else(|error| failure(id, &error));
        output.write_all(&Bytes::try_from(reply).map_err(io::Error::other)?)?;
    }
    Ok(())
}

fn read_packet(input: &mut impl Read) -> io::Result<Option<Bytes>> {
    let mut length = [0; 4];
    match input.read_exact(&mut length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let length = u32::from_be_bytes(length);
    if length > MAX_PACKET_BYTES {
        return Err(io::Error::other(format!("a packet of {length} bytes is too large")));
    }

    let mut packet = vec![0; length as usize];
    input.read_exact(&mut packet)?;
    Ok(Some(packet.into()))
}

fn failure(id: u32, error: &io::Error) -> Packet {
    let code = match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => StatusCode::NoSuchFile,
        io::ErrorKind::PermissionDenied => StatusCode::PermissionDenied,
        io::ErrorKind::Unsupported => StatusCode::OpUnsupported,
        _ => StatusCode::Failure,
    };
    Packet::status(id, code, &error.to_string(), "en")
}

/// The open files and directories, by their handles.
#[derive(Default)]
struct Server {
    files: HashMap<SftpHandle, File>,
    directories: HashMap<SftpHandle, ReadDir>,
    handles_issued: u64,
}

impl Server {
    fn answer(&mut self, request: Packet) -> io::Result<Packet> {
        let id = request.get_request_id();
        let attributes =
            |metadata: Metadata| protocol::Attrs { id, attrs: attributes_of(&metadata) }.into();
        let name = |path: PathBuf| {
            protocol::Name { id, files: vec![protocol::File::dummy(path.to_string_lossy())] }.into()
        };

        match request {
            Packet::Init(_) => Ok(protocol::Version::new().into()),
            Packet::Open(open) => self.open(&open),
            Packet::OpenDir(open) => self.open_directory(&open),
            Packet::Read(read) => self.read(&read),
            Packet::ReadDir(read) => self.read_directory(&read),
            Packet::Stat(stat) => fs::metadata(path(&stat.path)?).map(attributes),
            Packet::Lstat(stat) => fs::symlink_metadata(path(&stat.path)?).map(attributes),
            Packet::Fstat(stat) => self.file(&stat.handle)?.metadata().map(attributes),
            Packet::RealPath(real) => real_path(path(&real.path)?).map(name),
            Packet::ReadLink(link) => fs::read_link(path(&link.path)?).map(name),
            change => self.change(change).map(|()| Packet::error(id, StatusCode::Ok)),
        }
    }

    /// Handles the requests whose reply is only a status.
    fn change(&mut self, request: Packet) -> io::Result<()> {
        match request {
            Packet::Write(write) => {
                self.file(&write.handle)?.write_all_at(&write.data, write.offset)
            }
            Packet::Close(close) => self.close(&close.handle),
            Packet::SetStat(set) => {
                let path = path(&set.path)?;
                if let Some(size) = set.attrs.size {
                    OpenOptions::new().write(true).open(path)?.set_len(size)?;
                }
                set_attributes(path, &set.attrs)
            }
            Packet::FSetStat(set) => {
                let file = self.file(&set.handle)?;
                if let Some(size) = set.attrs.size {
                    file.set_len(size)?;
                }
                let path = format!("/proc/self/fd/{}", file.as_raw_fd());
                set_attributes(Path::new(&path), &set.attrs)
            }
            Packet::Remove(remove) => fs::remove_file(path(&remove.filename)?),
            Packet::MkDir(make) => {
                let mode = make.attrs.permissions.unwrap_or(0o777);
                DirBuilder::new().mode(mode & PERMISSION_BITS).create(path(&make.path)?)
            }
            Packet::RmDir(remove) => fs::remove_dir(path(&remove.path)?),
            Packet::Rename(rename) => fs::rename(path(&rename.oldpath)?, path(&rename.newpath)?),
            // OpenSSH sends the two paths in the opposite order to that of the specification.
            Packet::Symlink(link) => {
                std::os::unix::fs::symlink(path(&link.linkpath)?, path(&link.targetpath)?)
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn new_handle(&mut self) -> SftpHandle {
        self.handles_issued += 1;
        self.handles_issued.to_string().into()
    }

    fn file(&self, handle: &SftpHandle) -> io::Result<&File> {
        self.files.get(handle).ok_or_else(unknown_handle)
    }

    fn open(&mut self, open: &protocol::Open) -> io::Result<Packet> {
        let mode = open.attrs.permissions.unwrap_or(0o666) & PERMISSION_BITS;
        let file = OpenOptions::from(open.pflags).mode(mode).open(path(&open.filename)?)?;
        let handle = self.new_handle();
        self.files.insert(handle.clone(), file);
        Ok(protocol::Handle { id: open.id, handle }.into())
    }

    fn open_directory(&mut self, open: &protocol::OpenDir) -> io::Result<Packet> {
        let entries = fs::read_dir(path(&open.path)?)?;
        let handle = self.new_handle();
        self.directories.insert(handle.clone(), entries);
        Ok(protocol::Handle { id: open.id, handle }.into())
    }

    fn close(&mut self, handle: &SftpHandle) -> io::Result<()> {
        match self.files.remove(handle) {
            // Network file systems report a failed write only now, and `drop` would ignore that.
            Some(file) => Ok(nix::unistd::close(file)?),
            None => self.directories.remove(handle).map(drop).ok_or_else(unknown_handle),
        }
    }

    fn read(&self, read: &protocol::Read) -> io::Result<Packet> {
        let mut data = vec![0; read.len.min(MAX_READ_BYTES) as usize];
        let length = self.file(&read.handle)?.read_at(&mut data, read.offset)?;
        if length == 0 {
            return Ok(Packet::error(read.id, StatusCode::Eof));
        }
        data.truncate(length);
        Ok(protocol::Data { id: read.id, data }.into())
    }

    fn read_directory(&mut self, read: &protocol::ReadDir) -> io::Result<Packet> {
        let entries = self.directories.get_mut(&read.handle).ok_or_else(unknown_handle)?;
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            let attributes = match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => attributes_of(&metadata?),
            };
            let mut file = protocol::File::new(entry.file_name().to_string_lossy(), attributes);
            if file.attrs.file_type().is_symlink() {
                file.longname.replace_range(..1, "l");
            }
            files.push(file);
            if files.len() == MAX_NAMES_PER_REPLY {
                break;
            }
        }

        if files.is_empty() {
            return Ok(Packet::error(read.id, StatusCode::Eof));
        }
        Ok(protocol::Name { id: read.id, files }.into())
    }
}

fn unknown_handle() -> io::Error {
    io::Error::other("the handle is not open")
}

/// Refuses a name whose bytes the decoder has replaced, because it would name another file.
fn path(text: &str) -> io::Result<&Path> {
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(io::Error::other("the name is not valid UTF-8; copy the file with rsync"));
    }
    Ok(Path::new(if text.is_empty() { "." } else { text }))
}

/// Resolves a path whose last part may not exist yet, as `scp -r` requires for its destination.
fn real_path(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path).or_else(|error| {
        let absolute = std::path::absolute(path)?;
        match (absolute.parent(), absolute.file_name()) {
            (Some(parent), Some(name)) => Ok(fs::canonicalize(parent)?.join(name)),
            _ => Err(error),
        }
    })
}

/// The library's own conversion marks links and devices as regular files.
fn attributes_of(metadata: &Metadata) -> FileAttributes {
    let seconds = |time: i64| u32::try_from(time.max(0)).unwrap_or(u32::MAX);
    FileAttributes {
        size: Some(metadata.len()),
        uid: Some(metadata.uid()),
        gid: Some(metadata.gid()),
        permissions: Some(metadata.mode()),
        atime: Some(seconds(metadata.atime())),
        mtime: Some(seconds(metadata.mtime())),
        ..FileAttributes::default()
    }
}

/// Sets everything but the size.
fn set_attributes(path: &Path, attributes: &FileAttributes) -> io::Result<()> {
    if attributes.uid.is_some() || attributes.gid.is_some() {
        std::os::unix::fs::chown(path, attributes.uid, attributes.gid)?;
    }
    if let Some(mode) = attributes.permissions {
        fs::set_permissions(path, Permissions::from_mode(mode & PERMISSION_BITS))?;
    }
    if let (Some(accessed), Some(modified)) = (attributes.atime, attributes.mtime) {
        let time = |seconds: u32| Timespec { tv_sec: seconds.into(), tv_nsec: 0 };
        let times = Timestamps { last_access: time(accessed), last_modification: time(modified) };
        utimensat(CWD, path, &times, AtFlags::empty())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_not_described_as_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("missing", &link).unwrap();
        assert!(attributes_of(&fs::symlink_metadata(link).unwrap()).file_type().is_symlink());
    }

    #[test]
    fn only_the_last_part_of_a_real_path_may_be_missing() {
        let folder = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(folder.path()).unwrap();
        assert_eq!(real_path(&root.join("./new")).unwrap(), root.join("new"));
        assert!(real_path(&root.join("new/deeper")).is_err());
    }

    #[test]
    fn a_name_that_is_not_utf8_creates_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = format!("{}/caf\u{fffd}", folder.path().display());
        let request = protocol::MkDir { id: 1, path, attrs: FileAttributes::default() };
        assert!(Server::default().answer(request.into()).is_err());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_broken_packet_ends_the_session() {
        for input in [&[0xff, 0, 0, 0][..], &[0, 0, 0, 9, 3], &[0, 0, 0, 1, 3]] {
            assert!(serve(input, io::sink()).is_err(), "{input:?}");
        }
    }
}
