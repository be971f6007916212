//! The `CreatePVC` and `DeletePVC` steps of `kfp-kubernetes`, whose images are stubs that only name
//! the action.
//!
//! A claim is a directory on the nodes, so deleting it takes a job that empties it.

use muster_model::annotations::ENVIRONMENT;
use muster_model::{MetaField, ObjectKey, ObjectMeta, Uid};
use muster_pipelines::{CREATE_CLAIM_IMAGE, Step};
use muster_state::{Owned, PutObject, PutOwned};
use serde_json::{Value, json};

use super::error::StepError;
use super::{owned_by_run, storage};
use crate::admission::admit;
use crate::controller::View;

const DELETE_CLAIM_IMAGE: &str = "argostub/deletepvc";
/// The name of the volume, and of the mount point, of a claim that is being deleted.
pub(super) const VOLUME: &str = "deleted-claim";

/// Returns whether a step creates or deletes a claim.
pub(super) fn is_claim_step(step: &Step) -> bool {
    [CREATE_CLAIM_IMAGE, DELETE_CLAIM_IMAGE].contains(&&*step.program.image)
}

fn name(step: &Step) -> String {
    let text = |name: &str| step.parameters.get(name).and_then(Value::as_str).unwrap_or_default();
    match text("pvc_name") {
        "" => format!("{}{}", step.id.0, text("pvc_name_suffix")),
        name => name.to_owned(),
    }
}

fn key(view: &View<'_>, name: String) -> ObjectKey {
    let namespace = view.key.namespace.clone();
    ObjectKey { resource: "persistentvolumeclaims".into(), namespace, name }
}

/// Gives a claim step a real command.
pub(super) fn set_command(template: &mut Value, step: &Step) {
    template.set_annotation(ENVIRONMENT, "none");
    let pod = &mut template["spec"];
    pod["containers"][0]["command"] = if step.program.image == CREATE_CLAIM_IMAGE {
        json!(["sh", "-c", r#"printf %s "$0" > "$1""#, name(step), step.files.get("name")])
    } else {
        let folder = format!("/{VOLUME}");
        let claim = json!({"claimName": name(step)});
        storage::mount(pod, VOLUME, &folder, json!({"persistentVolumeClaim": claim}));
        json!(["find", folder, "-mindepth", "1", "-delete"])
    };
}

/// Returns the claim that a step creates. An existing claim is used as it is.
pub(super) fn to_create(view: &View<'_>, step: &Step) -> Result<Option<PutOwned>, StepError> {
    let key = key(view, name(step));
    if step.program.image != CREATE_CLAIM_IMAGE || view.state.tables().objects.get(&key).is_some() {
        return Ok(None);
    }
    let mut manifest = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": key.name, "namespace": key.namespace},
        "spec": {
            "accessModes": step.parameters.get("access_modes"),
            "resources": {"requests": {"storage": step.parameters.get("size")}},
        },
    });
    if !step.parameters.contains_key("pvc_name") {
        // The name is generated, so no other run can use the claim.
        manifest.set_meta(MetaField::OwnerReferences, owned_by_run(view));
    }
    admit(view, &manifest)?;
    let uid = Uid(format!("{}-claim", step.id.0));
    let json = manifest.to_string();
    let object = PutObject::new(key, uid, json);
    Ok(Some(PutOwned { object, status: None }))
}

/// Returns the claim that a step deletes.
pub(super) fn to_delete(view: &View<'_>, step: &Step) -> Option<Owned> {
    (step.program.image == DELETE_CLAIM_IMAGE).then(|| Owned::Object(key(view, name(step))))
}

/// Checks that the claims that a step mounts exist. A retried run cannot restore a claim that an
/// exit task deleted.
pub(super) fn check_exist(view: &View<'_>, step: &Step) -> Result<(), StepError> {
    let is_gone =
        |name: &&str| view.state.tables().objects.get(&key(view, (*name).into())).is_none();
    match step.settings.claims().find(is_gone) {
        Some(name) => Err(StepError::MissingClaim { name: name.into() }),
        None => Ok(()),
    }
}
