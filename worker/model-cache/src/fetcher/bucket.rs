//! Models in buckets of S3 and of Google Cloud Storage.

use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_buckets::Location;

use super::download::{Chunks, RemoteFile};
use super::{Error, MAX_FILES, google};
use crate::settings::GOOGLE_KEY;
use crate::task::Remote;

pub(super) async fn list(remote: &Remote) -> Result<(Location, Vec<RemoteFile>), Error> {
    let key = if remote.uri.starts_with("gs://") { remote.settings.get(GOOGLE_KEY) } else { None };
    let token = match key {
        Some(key) => Some(google::access_token(key).await?),
        None => None,
    };
    let location = Location::new(&remote.uri, |name| match name {
        "GOOGLE_OAUTH_ACCESS_TOKEN" => token.clone(),
        name => remote.settings.get(name).map(str::to_owned),
    })?;
    let objects = location.objects(MAX_FILES + 1).await?;
    if objects.len() > MAX_FILES {
        return Err(Error::TooManyFiles);
    }
    let files = objects.into_iter().map(|object| RemoteFile {
        name: object.name,
        address: object.key,
        size: Some(object.size),
        version: object.tag,
        digest: None,
    });
    Ok((location, files.collect()))
}

pub(super) async fn read(
    location: &Location,
    file: &RemoteFile,
    offset: u64,
) -> Result<Chunks, Error> {
    let chunks = location.read_from(&file.address, file.version.clone(), offset).await?;
    Ok(chunks.map_err(|error| Error::Connection(error.to_string())).boxed_local())
}
