//! Fetches manifests, configurations and layers from either a registry or an archive.

use muster_blobs::Digest;
use tokio::sync::{mpsc, watch};

use crate::archive::{Archive, ArchiveRoot};
use crate::download::ResumableDownload;
use crate::error::Error;
use crate::layer::LayerSlot;
use crate::manifest::{self, Descriptor, Manifest, ResolvedImage};
use crate::remote::Remote;
use crate::source::Source;
use crate::store::{Progress, run_blocking};

/// The number of downloaded chunks that may wait to be unpacked.
const CHUNK_CHANNEL_CAPACITY: usize = 64;

#[allow(clippy::large_enum_variant, reason = "there is one value for each pull")]
pub(crate) enum Origin {
    Remote(Remote),
    Archive(Archive),
}

impl Origin {
    /// Resolves the source to its configuration and list of layers.
    pub(crate) async fn resolve(&self, source: &Source) -> Result<ResolvedImage, Error> {
        let (mut digest, mut bytes) = match self {
            Self::Archive(archive) => match archive.find_root(source)? {
                ArchiveRoot::Docker(content) => return Ok(content),
                ArchiveRoot::Oci(digest) => {
                    (digest, self.fetch_verified("manifests", &digest).await?)
                }
            },
            Self::Remote(remote) => match &remote.image.digest {
                Some(digest) => (*digest, self.fetch_verified("manifests", digest).await?),
                None => {
                    let bytes = remote
                        .fetch_metadata(&format!("manifests/{}", remote.image.version()))
                        .await?;
                    (Digest::of(&bytes), bytes)
                }
            },
        };

        // Indexes can be nested.
        for _ in 0..4 {
            let read = Manifest::read(&bytes, source)?;
            if let Some(index) = read.manifests {
                digest = manifest::choose(index, source)?.digest;
                bytes = self.fetch_verified("manifests", &digest).await?;
            } else if let Some(configuration) = read.config {
                let file = self.fetch_verified("blobs", &configuration.digest).await?;
                let configuration = manifest::configuration(&file, source)?;
                return Ok(ResolvedImage { digest, configuration, layers: read.layers });
            }
        }

        let problem = "its indexes are nested too deeply".to_owned();
        Err(Error::Invalid { image: source.to_string(), problem })
    }

    /// Fetches a manifest or configuration by digest and verifies it, with one retry.
    async fn fetch_verified(&self, kind: &str, digest: &Digest) -> Result<Vec<u8>, Error> {
        for _ in 0..2 {
            let bytes = match self {
                Self::Remote(remote) => remote.fetch_metadata(&format!("{kind}/{digest}")).await?,
                Self::Archive(archive) => archive.read_blob(digest)?,
            };
            let mut hasher = digest.hasher();
            hasher.update(&bytes);
            if hasher.finish() == *digest {
                return Ok(bytes);
            }
            self.distrust_neighbour();
        }
        Err(Error::Damaged { origin: self.name(), digest: *digest })
    }

    /// Stops using the neighbouring machine, which may have sent the damaged data.
    fn distrust_neighbour(&self) {
        if let Self::Remote(Remote { shared: Some(shared), .. }) = self {
            shared.distrust_neighbour();
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Remote(remote) => remote.image.registry.clone(),
            Self::Archive(archive) => archive.path().display().to_string(),
        }
    }

    /// Returns the bytes of disk needed per byte of a layer. A download is stored next to its
    /// unpacked files.
    pub(crate) fn disk_usage_factor(&self) -> u64 {
        if matches!(self, Self::Remote(_)) { 2 } else { 1 }
    }

    /// Fetches and unpacks a layer.
    pub(crate) async fn fetch_layer(
        &self,
        layer: &Descriptor,
        mut slot: LayerSlot,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        if let Self::Remote(Remote { shared: Some(shared), .. }) = self {
            slot.recent = Some(shared.blob_path(&layer.digest));
        }
        for _ in 0..2 {
            let is_valid;
            (is_valid, slot) = self.try_fetch_layer(layer, slot, progress).await?;
            if is_valid {
                return Ok(());
            }
            self.distrust_neighbour();
            // The partial download is damaged, so it cannot be resumed.
            let _ = std::fs::remove_file(&slot.part);
        }
        Err(Error::Damaged { origin: self.name(), digest: layer.digest })
    }

    /// Makes one attempt to fetch a layer. The slot moves to the writing thread, so its lock stays
    /// held until that thread ends, even if the caller cancels.
    async fn try_fetch_layer(
        &self,
        layer: &Descriptor,
        slot: LayerSlot,
        progress: &watch::Sender<Progress>,
    ) -> Result<(bool, LayerSlot), Error> {
        let descriptor = layer.clone();
        let progress = progress.clone();
        let remote = match self {
            Self::Remote(remote) => remote,
            Self::Archive(archive) => {
                let stream = archive.blob(layer)?;
                return run_blocking(move || slot.fill(stream, &descriptor, &progress)).await;
            }
        };
        let (sender, receiver) = mpsc::channel(CHUNK_CHANNEL_CAPACITY);
        let download = ResumableDownload::new(&slot.part, receiver);
        let (download, saved_bytes) = download.map_err(Error::io("open", &slot.part))?;
        let unpack = run_blocking(move || slot.fill(download, &descriptor, &progress));
        let fetch = async move {
            let on_chunk = async |chunk| sender.send(chunk).await.is_ok();
            remote
                .stream_blob(&format!("blobs/{}", layer.digest), saved_bytes, layer.size, on_chunk)
                .await
        };
        // A failed download only looks truncated to the unpacking thread, so its error comes first.
        let (fetched, unpacked) = tokio::join!(fetch, unpack);
        fetched.and(unpacked)
    }
}
