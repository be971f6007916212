//! Writes `proto/generated` from the `.proto` files, with a compiler that needs no protoc. With
//! `--check`, it only reports whether that folder is current.
//!
//! The code is committed so that building Muster does not have to build this compiler.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::path::Path;
use std::{env, fs, io};

const SOURCES: &[&str] = &[
    "muster/v1/api.proto",
    "muster/v1/exec.proto",
    "muster/v1/agent.proto",
    "muster/v1/peers.proto",
    "muster/v1/members.proto",
    "muster/v1/trust.proto",
    "muster/v1/people.proto",
    "muster/v1/sign_in.proto",
    "muster/v1/folder.proto",
    "muster/v1/outputs.proto",
    "muster/v1/blobs.proto",
    "muster/v1/models.proto",
    "muster/v1/gateway.proto",
    "muster/v1/tunnel.proto",
    "katib/v1beta1/api.proto",
    "torchft/lighthouse.proto",
];

/// The fields and packages whose bytes are shared instead of copied.
const SHARED_BYTES: &[&str] = &[
    ".muster.v1.LogLine.text",
    ".muster.v1.CallInput.data",
    ".muster.v1.CallOutput.data",
    ".muster.v1.ExecInput.stdin",
    ".muster.v1.ExecOutput.stdout",
    ".muster.v1.ExecOutput.stderr",
    ".muster.v1.FilesPiece.data",
    ".muster.v1.AddressPiece.data",
    ".muster.v1.BlobChunk.data",
    ".muster.v1.DataSetPiece.data",
    ".muster.v1.FolderPart.data",
    ".muster.v1.GatewayBytes.data",
    ".muster.v1.Object.json",
    ".muster.v1.PeerMessages.messages",
    ".muster.v1.ReplicaGroup.member",
    ".muster.v1.LighthouseRound.reply",
    ".torchft",
];

fn main() -> Result<(), Box<dyn Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let committed = proto.join("generated");
    let fresh = tempfile::tempdir()?;
    generate(&proto.join("proto"), fresh.path())?;

    let files = read_files(fresh.path())?;
    if files == read_files(&committed)? {
        return Ok(());
    }
    if env::args().any(|argument| argument == "--check") {
        return Err("proto/generated is out of date; run `cargo xtask proto`".into());
    }

    fs::remove_dir_all(&committed)?;
    fs::create_dir(&committed)?;
    for (name, content) in files {
        fs::write(committed.join(name), content)?;
    }
    Ok(())
}

fn generate(sources: &Path, output: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(SOURCES, [sources])?;
    // Clients are always given a channel, and a `connect` constructor would clash with a method of
    // that name.
    let mut builder = tonic_prost_build::configure().build_transport(false).out_dir(output);
    for path in SHARED_BYTES {
        builder = builder.bytes(*path);
    }
    Ok(builder.compile_fds(descriptors)?)
}

fn read_files(folder: &Path) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        files.insert(entry.file_name(), fs::read(entry.path())?);
    }
    Ok(files)
}
