//! Creates the objects that `--volume` and `--secret` need besides the job.

use std::collections::BTreeMap;

use muster_client::{Client, api};
use muster_kinds::models::Catalog;
use muster_launch::attachments::Attachments;
use muster_model::{ErrorCode, owned_by};
use serde_json::{Value, json};

use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::submit::{ApplyOptions, code_of, refused, submit};
use crate::commands::model::show::find;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::print_message;
use crate::target::Target;

/// Creates an object in the namespace of a job. Returns whether it was missing.
async fn create_if_missing(
    client: &Client,
    job: &api::Ref,
    flag: &str,
    object: &Value,
) -> Result<bool, Failure> {
    let bytes = object.to_string().into_bytes();
    let manifest = Manifest { name: flag.into(), bytes, directory: ".".into(), folder: None };
    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    let reply = submit(client, &manifest, &job.namespace, options).await?;
    match reply.refused.first() {
        None => Ok(true),
        Some(refusal) if code_of(refusal) == ErrorCode::ALREADY_EXISTS => Ok(false),
        Some(_) => Err(refused(&manifest, &reply.refused)),
    }
}

/// Like [`create`], but deletes a new job that would otherwise wait forever.
pub(crate) async fn create_or_delete_job(
    attachments: &Attachments,
    client: &Client,
    job: &api::Ref,
) -> Result<(), Failure> {
    let created = create(attachments, client, job).await;
    if created.is_err() {
        let target = Target { kind: job.kind.clone(), name: job.name.clone() };
        // The first error is the one to report.
        let _ = deletion::delete(client, &job.namespace, &target, DeleteOptions::IMMEDIATE).await;
    }
    created
}

/// Creates the missing claims and the job's own Secret, for which the job waits. The job comes
/// first so that it owns the Secret from the start.
pub(super) async fn create(
    attachments: &Attachments,
    client: &Client,
    job: &api::Ref,
) -> Result<(), Failure> {
    for name in attachments.claims() {
        let claim = json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": name},
            // Both fields are required, and have no effect.
            "spec": {
                "accessModes": ["ReadWriteMany"],
                "resources": {"requests": {"storage": "1Gi"}},
            },
        });
        if create_if_missing(client, job, "--volume", &claim).await? {
            print_message(format!("created the claim {name}"));
            if let Ok(Some(_)) = find(client, Catalog::DataSets, &job.namespace, name).await {
                print_message(format!(
                    "warning: this job mounts an empty claim; for the data set {name}, write \
                     --volume {name}@VERSION:PATH, and run `muster delete pvc {name}`"
                ));
            } else if attachments.only_reads(name) {
                print_message(format!(
                    "warning: the read-only claim {name} did not exist; if the name is mistyped, \
                     remove it with `muster delete pvc {name}`"
                ));
            }
        }
    }

    if attachments.secret_variables.is_empty() {
        return Ok(());
    }

    let names = attachments.secret_variables.iter();
    let values: BTreeMap<&String, String> =
        names.map(|name| (name, std::env::var(name).unwrap_or_default())).collect();
    let owners = owned_by("kubeflow.org/v1", &job.kind, &job.name, &job.uid);

    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": attachments.own_secret, "ownerReferences": owners},
        "stringData": values,
    });

    create_if_missing(client, job, "--secret", &secret).await.map(drop)
}
