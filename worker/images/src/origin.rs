//! Where an image comes from: its manifest, its configuration, its layers.

use muster_blobs::Digest;
use tokio::sync::{mpsc, watch};

use crate::archive::{Archive, Beginning};
use crate::arriving::Arriving;
use crate::error::Error;
use crate::layer::Place;
use crate::manifest::{self, Content, Descriptor, Manifest};
use crate::remote::Remote;
use crate::source::Source;
use crate::store::{Progress, block};

/// Chunks of a download that wait to be unpacked.
const WAITING: usize = 64;

pub(crate) enum Origin {
    Remote(Remote),
    Archive(Archive),
}

impl Origin {
    /// Finds out what the image is made of.
    pub(crate) async fn resolve(&self, source: &Source) -> Result<Content, Error> {
        let (mut digest, mut bytes) = match self {
            Self::Archive(archive) => match archive.begin(source)? {
                Beginning::Docker(content) => return Ok(content),
                Beginning::Oci(digest) => (digest, self.small("manifests", &digest).await?),
            },
            Self::Remote(remote) => match &remote.image.digest {
                Some(digest) => (*digest, self.small("manifests", digest).await?),
                None => {
                    let bytes =
                        remote.small(&format!("manifests/{}", remote.image.version())).await?;
                    (Digest::of(&bytes), bytes)
                }
            },
        };
        // An index may name further ones.
        for _ in 0..4 {
            let read = Manifest::read(&bytes, source)?;
            if let Some(index) = read.manifests {
                digest = manifest::choose(index, source)?.digest;
                bytes = self.small("manifests", &digest).await?;
            } else if let Some(configuration) = read.config {
                let file = self.small("blobs", &configuration.digest).await?;
                let configuration = manifest::configuration(&file, source)?;
                return Ok(Content { digest, configuration, layers: read.layers });
            }
        }
        let problem = "its index only leads to further ones".to_owned();
        Err(Error::Invalid { image: source.to_string(), problem })
    }

    /// A manifest or a configuration by digest.
    async fn small(&self, kind: &str, digest: &Digest) -> Result<Vec<u8>, Error> {
        for _ in 0..2 {
            let bytes = match self {
                Self::Remote(remote) => remote.small(&format!("{kind}/{digest}")).await?,
                Self::Archive(archive) => archive.small(digest)?,
            };
            let mut hasher = digest.hasher();
            hasher.update(&bytes);
            if hasher.finish() == *digest {
                return Ok(bytes);
            }
            self.distrust();
        }
        Err(Error::Damaged { origin: self.name(), digest: *digest })
    }

    /// What was damaged may come from another machine.
    fn distrust(&self) {
        if let Self::Remote(Remote { shared: Some(shared), .. }) = self {
            shared.distrust();
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Remote(remote) => remote.image.registry.clone(),
            Self::Archive(archive) => archive.path().display().to_string(),
        }
    }

    /// How many bytes have to be written for each byte of a layer: a download lies beside what is unpacked of it.
    pub(crate) fn share(&self) -> u64 {
        if matches!(self, Self::Remote(_)) { 2 } else { 1 }
    }

    /// Fetches and unpacks a layer.
    pub(crate) async fn layer(
        &self,
        layer: &Descriptor,
        mut place: Place,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        if let Self::Remote(Remote { shared: Some(shared), .. }) = self {
            place.recent = Some(shared.place(&layer.digest));
        }
        for _ in 0..2 {
            let whole;
            (whole, place) = self.attempt(layer, place, progress).await?;
            if whole {
                return Ok(());
            }
            self.distrust();
            // Nothing good could follow what has come.
            let _ = std::fs::remove_file(&place.part);
        }
        Err(Error::Damaged { origin: self.name(), digest: layer.digest })
    }

    /// The place goes to the thread that writes, which holds it until it is done, also when the caller gives up.
    async fn attempt(
        &self,
        layer: &Descriptor,
        place: Place,
        progress: &watch::Sender<Progress>,
    ) -> Result<(bool, Place), Error> {
        let (descriptor, progress) = (layer.clone(), progress.clone());
        let remote = match self {
            Self::Remote(remote) => remote,
            Self::Archive(archive) => {
                let stream = archive.blob(layer)?;
                return block(move || place.fill(stream, &descriptor, &progress)).await;
            }
        };
        let (sender, receiver) = mpsc::channel(WAITING);
        let arriving = Arriving::new(&place.part, receiver);
        let (arriving, kept) = arriving.map_err(Error::io("open", &place.part))?;
        let unpack = block(move || place.fill(arriving, &descriptor, &progress));
        let fetch = async move {
            let take = async |chunk| sender.send(chunk).await.is_ok();
            remote.blob(&format!("blobs/{}", layer.digest), kept, layer.size, take).await
        };
        // When the download fails the thread ends early and does not know why.
        let (fetched, unpacked) = tokio::join!(fetch, unpack);
        fetched.and(unpacked)
    }
}
