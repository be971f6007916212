//! Reads and writes the objects that `muster team` and `muster account` manage.

use std::path::PathBuf;

use muster_client::{Client, api};
use muster_model::{ErrorCode, MetaField, ObjectMeta};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::submit::{ApplyOptions, refused, show_warnings, submit};
use crate::args::Format;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::json::decode;
use crate::output::{line, print_one};
use crate::target::get_request;

/// How many times to try a change that fails with a conflict.
const MAX_ATTEMPTS: usize = 5;

/// Names a cluster-scoped object.
pub(crate) fn request(kind: &str, name: &str) -> api::GetRequest {
    get_request(kind, "", name)
}

pub(crate) fn parse(object: &api::Object) -> Result<Value, Failure> {
    decode(&object.json)
}

pub(crate) fn parse_all(objects: &[api::Object]) -> Result<Vec<Value>, Failure> {
    objects.iter().map(parse).collect()
}

/// Returns a cluster-scoped object, if it exists.
pub(crate) async fn find(
    client: &Client,
    kind: &str,
    name: &str,
) -> Result<Option<Value>, Failure> {
    find_in(client, kind, "", name).await
}

/// Returns a parsed object, if it exists.
pub(crate) async fn find_in<T: DeserializeOwned>(
    client: &Client,
    kind: &str,
    namespace: &str,
    name: &str,
) -> Result<Option<T>, Failure> {
    let found = optional(client.get(get_request(kind, namespace, name)).await)?;
    found.map(|object| decode(&object.json)).transpose()
}

/// Converts the result of a call, so that `None` means that its object does not exist.
pub(crate) fn optional<T>(result: Result<T, muster_client::Error>) -> Result<Option<T>, Failure> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Lists the objects of a kind in a namespace, or everywhere if `namespace` is empty.
pub(crate) async fn list(
    client: &Client,
    kind: &str,
    namespace: &str,
) -> Result<Vec<api::Object>, Failure> {
    let request =
        api::ListRequest { kind: kind.into(), namespace: namespace.into(), ..Default::default() };
    Ok(client.list(request).await?.items)
}

/// Applies objects atomically. Errors start with `subject`, since the user wrote no manifest.
pub(crate) async fn write(
    client: &Client,
    subject: &str,
    objects: &[Value],
    options: ApplyOptions,
) -> Result<Vec<api::Applied>, Failure> {
    let applied = write_quietly(client, subject, objects, options).await?;
    applied.iter().for_each(show_warnings);
    Ok(applied)
}

/// Like [`write()`], but does not show the warnings.
pub(crate) async fn write_quietly(
    client: &Client,
    subject: &str,
    objects: &[Value],
    options: ApplyOptions,
) -> Result<Vec<api::Applied>, Failure> {
    let bytes = objects.iter().flat_map(|object| format!("{object}\n").into_bytes()).collect();
    let manifest =
        Manifest { name: subject.into(), bytes, directory: PathBuf::new(), folder: None };
    let mut reply = submit(client, &manifest, "", options).await?;
    reply.refused.iter_mut().for_each(|refusal| refusal.document.clear());
    if reply.refused.is_empty() {
        Ok(reply.applied)
    } else {
        Err(refused(&manifest, &reply.refused))
    }
}

/// Applies the objects that `change` reads and modifies, and starts over if somebody else was
/// faster.
pub(crate) async fn update(
    client: &Client,
    subject: &str,
    change: impl AsyncFn() -> Result<Vec<Value>, Failure>,
) -> Result<(), Failure> {
    update_with(client, subject, ApplyOptions::default(), change).await
}

/// Like [`update`], with options.
pub(crate) async fn update_with(
    client: &Client,
    subject: &str,
    options: ApplyOptions,
    change: impl AsyncFn() -> Result<Vec<Value>, Failure>,
) -> Result<(), Failure> {
    retry_on_conflict(async || {
        let objects = change().await?;
        if !objects.is_empty() {
            write(client, subject, &objects, options).await?;
        }
        Ok(())
    })
    .await
}

/// Sets or removes an annotation.
pub(crate) async fn annotate(
    client: &Client,
    object: &api::GetRequest,
    key: &str,
    value: Option<&str>,
) -> Result<(), Failure> {
    let change = async || {
        let mut manifest = parse(&client.get(object.clone()).await?)?;
        let mut changed = manifest.annotations().clone();
        match value {
            Some(value) => changed.insert(key.into(), value.into()),
            None => changed.shift_remove(key),
        };
        manifest.set_meta(MetaField::Annotations, changed);
        Ok::<_, Failure>(vec![manifest])
    };
    let options = ApplyOptions { replace: true, ..ApplyOptions::default() };
    update_with(client, &object.name, options, change).await
}

/// Repeats an attempt that reads and then writes, as long as somebody else was faster.
pub(crate) async fn retry_on_conflict<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut attempts = 1;
    loop {
        match attempt().await {
            Err(failure)
                if failure.code() == Some(ErrorCode::CONFLICT) && attempts < MAX_ATTEMPTS =>
            {
                attempts += 1;
            }
            result => return result,
        }
    }
}

/// Prints what was done, or in other formats than a table the object that it was done to.
pub(crate) async fn report(
    client: &Client,
    object: api::GetRequest,
    summary: &str,
    format: Format,
) -> Result<(), Failure> {
    match format {
        Format::Table | Format::Wide => line(summary),
        _ => print_one(&client.get(object).await?, format)?,
    }
    Ok(())
}
