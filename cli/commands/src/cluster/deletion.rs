//! Deletes objects, and waits until they are gone.

use muster_client::api::watch_event::Type;
use muster_client::{Client, api};

use super::watch::Watch;
use crate::exit::Failure;
use crate::output::Spinner;
use crate::target::{Target, watch_of};

/// Options for a deletion. By default, owned objects are deleted too, and ranks get their
/// configured grace period.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeleteOptions {
    pub(crate) orphan: bool,
    pub(crate) grace_seconds: Option<u64>,
}

impl DeleteOptions {
    /// Kills the ranks without a grace period.
    pub(crate) const IMMEDIATE: Self = Self { orphan: false, grace_seconds: Some(0) };
}

/// An object that a bulk deletion has selected. It stays if it is marked.
#[derive(Debug, Clone)]
pub(crate) struct Selected {
    pub(crate) object: api::Ref,
    pub(crate) is_marked: bool,
}

impl Selected {
    /// Returns the objects of a list.
    pub(crate) fn all(list: api::ListReply) -> impl Iterator<Item = Self> {
        let items = list.items.into_iter();
        items.filter_map(|item| Some(Self { object: item.r#ref?, is_marked: item.is_marked }))
    }
}

/// Deletes an object. The ranks of a job may still be stopping when this returns.
pub(crate) async fn delete(
    client: &Client,
    namespace: &str,
    target: &Target,
    options: DeleteOptions,
) -> Result<api::Ref, muster_client::Error> {
    let request = api::DeleteRequest {
        kind: target.kind.clone(),
        namespace: namespace.to_owned(),
        name: target.name.clone(),
        orphan: options.orphan,
        grace_seconds: options.grace_seconds,
        ..api::DeleteRequest::default()
    };
    Ok(client.delete(request).await?.r#ref.unwrap_or_default())
}

/// Waits until an object that is being deleted is gone.
pub(crate) async fn wait_until_gone(client: &Client, object: &api::Ref) -> Result<(), Failure> {
    let request = watch_of(&object.kind, &object.namespace, &object.name);
    let mut watch = Watch::open(client, request).await?;
    while watch.next().await?.r#type() != Type::Synced {}

    let message = format!("waiting for {} to be deleted", object.name);
    let mut spinner = None;
    while watch.contains(&object.uid) {
        spinner.get_or_insert_with(|| Spinner::start(&message));
        watch.next().await?;
    }
    Ok(())
}
