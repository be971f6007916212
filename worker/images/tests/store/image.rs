//! Builders for test images.

use std::collections::BTreeMap;
use std::io::Write as _;

use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

/// The compression of a layer.
#[derive(Clone, Copy)]
pub(crate) enum Packed {
    Plain,
    Gzip,
    Zstd,
}

/// The archive of a layer.
pub(crate) struct Layer(Builder<Vec<u8>>);

impl Layer {
    pub(crate) fn new() -> Self {
        Self(Builder::new(Vec::new()))
    }

    /// Adds an arbitrary entry. Unsafe names and link targets are allowed.
    pub(crate) fn entry(
        mut self,
        kind: EntryType,
        name: &str,
        mode: u32,
        owner: u64,
        link: &str,
        content: &[u8],
    ) -> Self {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len() as u64);
        if matches!(kind, EntryType::Block | EntryType::Char) {
            header.set_device_major(7).and_then(|()| header.set_device_minor(7)).expect("numbers");
        }
        let old = header.as_old_mut();
        old.name[..name.len()].copy_from_slice(name.as_bytes());
        old.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        self.0.append(&header, content).expect("memory");
        self
    }

    pub(crate) fn file(self, name: &str, content: &str) -> Self {
        self.entry(EntryType::Regular, name, 0o644, 0, "", content.as_bytes())
    }

    pub(crate) fn directory(self, name: &str, mode: u32) -> Self {
        self.entry(EntryType::Directory, name, mode, 0, "", b"")
    }

    pub(crate) fn link(self, kind: EntryType, name: &str, target: &str) -> Self {
        self.entry(kind, name, 0o777, 0, target, b"")
    }

    /// Extended attributes of the next entry.
    pub(crate) fn attributes(mut self, attributes: &[(&str, &str)]) -> Self {
        let names = attributes.iter().map(|(name, _)| format!("SCHILY.xattr.{name}"));
        let names: Vec<String> = names.collect();
        let values = attributes.iter().map(|(_, value)| value.as_bytes());
        self.0.append_pax_extensions(names.iter().map(|name| &**name).zip(values)).expect("memory");
        self
    }

    pub(crate) fn pack(self, packed: Packed) -> Vec<u8> {
        let archive = self.0.into_inner().expect("memory");
        match packed {
            Packed::Plain => archive,
            Packed::Gzip => {
                let mut gzip =
                    flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
                gzip.write_all(&archive).expect("memory");
                gzip.finish().expect("memory")
            }
            Packed::Zstd => {
                let level = ruzstd::encoding::CompressionLevel::Fastest;
                // Write two frames with a skippable frame between them.
                let (first_half, second_half) = archive.split_at(archive.len() / 2);
                let mut frames = ruzstd::encoding::compress_to_vec(first_half, level);
                frames.extend([0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3]);
                frames.extend(ruzstd::encoding::compress_to_vec(second_half, level));
                frames
            }
        }
    }
}

/// An image's manifest and its blobs by digest.
#[derive(Clone, Default)]
pub(crate) struct TestImage {
    pub(crate) blobs: BTreeMap<String, Vec<u8>>,
    pub(crate) manifest: Vec<u8>,
    pub(crate) layers: Vec<String>,
    pub(crate) configuration: Vec<u8>,
}

/// An image for this machine.
pub(crate) fn image(layers: Vec<Vec<u8>>, config: Value) -> TestImage {
    image_for(architecture(), layers, config)
}

pub(crate) fn image_for(architecture: &str, layers: Vec<Vec<u8>>, config: Value) -> TestImage {
    let mut test_image = TestImage::default();
    // These ids are correct only for uncompressed layers.
    let ids: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
    let configuration = json!({
        "architecture": architecture, "os": "linux", "config": config,
        "rootfs": {"type": "layers", "diff_ids": ids},
    });
    test_image.configuration = configuration.to_string().into_bytes();
    let mut add = |media: &str, blob: Vec<u8>| {
        let digest = digest(&blob);
        let media = format!("application/vnd.oci.image.{media}");
        let descriptor = json!({"mediaType": media, "digest": digest, "size": blob.len()});
        test_image.blobs.insert(digest.clone(), blob);
        (digest, descriptor)
    };
    let (_, config) = add("config.v1+json", test_image.configuration.clone());
    let layers = layers.into_iter().map(|layer| add("layer.v1.tar", layer));
    let (digests, layers): (Vec<_>, Vec<_>) = layers.unzip();
    test_image.layers = digests;
    test_image.manifest = json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config, "layers": layers,
    })
    .to_string()
    .into_bytes();
    test_image
}

/// An index of images for several machines.
pub(crate) fn index(images: &[(&str, &TestImage)]) -> Vec<u8> {
    let manifests = images.iter().map(|(architecture, test_image)| {
        json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": digest(&test_image.manifest), "size": test_image.manifest.len(),
            "platform": {"os": "linux", "architecture": architecture},
        })
    });
    let manifests: Vec<Value> = manifests.collect();
    let media = "application/vnd.oci.image.index.v1+json";
    json!({"schemaVersion": 2, "mediaType": media, "manifests": manifests}).to_string().into_bytes()
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, bytes);
    let hash: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hash}")
}

/// Returns this machine's architecture under its Go name.
pub(crate) fn architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}
