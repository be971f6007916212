//! Reads a bucket's prefix with the credentials of this shell, without using the disk.
//!
//! Every object is read once for the index, and again if the node lacks it.

use std::ops::Range;
use std::path::Path;
use std::pin::pin;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use muster_buckets::{Location, Object};
use muster_client::api;
use muster_folders::Digest;
use muster_folders::sets::{self, Index, IndexBuilder, MAX_ENTRIES, Parts, part_ranges};
use muster_folders::tree::chunks::Bytes;
use tokio::sync::mpsc;

use super::refused;
use super::upload::send_bytes;
use crate::commands::cp::Counter;
use crate::exit::Failure;

const CONCURRENT_REQUESTS: usize = 16;

pub(super) struct Bucket {
    location: Location,
    /// In the order of the index.
    objects: Vec<Object>,
}

impl Bucket {
    pub(super) async fn list(uri: &str) -> Result<Self, Failure> {
        muster_trust::install_crypto_provider();
        let location = Location::for_process(uri).map_err(refused)?;
        Ok(Self { objects: objects(&location).await?, location })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.objects.iter().map(|object| object.size).sum()
    }

    pub(super) async fn index(&self, counter: &Counter) -> Result<Index, Failure> {
        let mut digests = pin!(self.read(|_| true).map_ok(|bytes| {
            counter.add(bytes.len());
            Digest::of(&bytes)
        }));

        let mut index = IndexBuilder::default();
        for Object { name, size, .. } in &self.objects {
            let own = digests.as_mut().take(part_ranges(*size).count()).try_collect().await?;
            index.add_file(Path::new(name), *size, own)?;
        }
        Ok(index.finish())
    }

    pub(super) async fn send(
        &self,
        parts: &Parts,
        pieces: &mpsc::Sender<api::DataSetPiece>,
        counter: &Counter,
    ) -> Result<(), Failure> {
        let mut contents = pin!(self.read(|number| parts.contains(number)));
        while !pieces.is_closed()
            && let Some(bytes) = contents.try_next().await?
        {
            send_bytes(pieces, &bytes).await;
            counter.add(bytes.len());
        }
        Ok(())
    }

    /// Streams the parts whose numbers are wanted.
    fn read(
        &self,
        is_wanted: impl Fn(usize) -> bool,
    ) -> impl Stream<Item = Result<Bytes, Failure>> {
        let parts = self.objects.iter().flat_map(|it| part_ranges(it.size).map(move |at| (it, at)));
        let wanted = parts.enumerate().filter(move |(number, _)| is_wanted(*number));
        let requests = wanted.map(|(_, (object, range))| self.read_part(object, range));
        stream::iter(requests).buffered(CONCURRENT_REQUESTS)
    }

    async fn read_part(&self, object: &Object, range: Range<u64>) -> Result<Bytes, Failure> {
        let bytes = self.location.read_range(object, range).await;
        let bytes = bytes.map_err(|error| refused(format!("{}: {error}", object.key)))?;
        bytes.ok_or_else(|| changed(object))
    }

    pub(super) async fn check_unchanged(&self) -> Result<(), Failure> {
        let now = objects(&self.location).await?;
        let equal = self.objects.iter().zip(&now).take_while(|(old, new)| old == new).count();
        let different = self.objects.get(equal).into_iter().chain(now.get(equal));
        different.min_by_key(|it| Path::new(&it.name)).map_or(Ok(()), |it| Err(changed(it)))
    }
}

fn changed(object: &Object) -> Failure {
    refused(format!(
        "the bucket has changed at {} while it was read; wait until nothing writes there",
        object.key
    ))
}

async fn objects(location: &Location) -> Result<Vec<Object>, Failure> {
    let objects = location.all_objects(MAX_ENTRIES).await.map_err(|error| {
        refused(format!(
            "it cannot be listed: {error}; check the address, and AWS_ENDPOINT_URL, \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in this shell"
        ))
    })?;
    let mut objects = objects.ok_or(sets::Error::TooManyFiles)?;
    if let Some(key) = location.take_skipped_keys().pop() {
        return Err(sets::Error::InvalidPath(key.into()).into());
    }
    objects.sort_by(|left, right| Path::new(&left.name).cmp(Path::new(&right.name)));
    Ok(objects)
}
