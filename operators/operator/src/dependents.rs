//! Creates the objects that must exist before a job's pods.

use futures_util::future::join_all;
use muster_model::{Generation, ObjectMeta};
use muster_operator_core::{Dependent, IfExists, Job};

use crate::api::{ApiError, Patch};
use crate::controller::Controller;
use crate::ssh_key;

/// Why an object was not created.
#[derive(Debug)]
pub(crate) enum CreateError {
    Temporary(ApiError),
    /// The API server will never accept it.
    Invalid(String),
    /// Somebody has to change a quota, a permission or another object.
    Blocked(String),
    /// The API server or one of its webhooks has failed.
    Unavailable(String),
}

impl CreateError {
    pub(crate) fn of(error: ApiError, kind: &str, name: &str) -> Self {
        let sentence = format!("{kind} {name} cannot be created: {error}");
        if error.is(ApiError::INVALID) || error.is(ApiError::BAD_REQUEST) {
            Self::Invalid(sentence)
        } else if error.is(ApiError::FORBIDDEN) {
            Self::Blocked(sentence)
        } else if error.is(ApiError::NOT_FOUND) {
            Self::Blocked(format!(
                "{kind} {name} cannot be created, because the cluster has no CRD for it."
            ))
        } else if error.is_server_error() {
            Self::Unavailable(sentence)
        } else {
            Self::Temporary(error)
        }
    }

    pub(crate) fn taken(kind: &str, name: &str) -> Self {
        Self::Blocked(format!(
            "{kind} {name} exists and does not belong to the job. The job starts when it is gone; \
             or rename the job."
        ))
    }
}

/// Creates the dependents in order, those of one resource concurrently.
pub(crate) async fn create(
    controller: &Controller<'_>,
    job: &Job,
    dependents: &[Dependent],
) -> Result<(), CreateError> {
    for group in dependents.chunk_by(|one, other| one.collection == other.collection) {
        let results =
            join_all(group.iter().map(|dependent| create_one(controller, job, dependent))).await;
        results.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

async fn create_one(
    controller: &Controller<'_>,
    job: &Job,
    dependent: &Dependent,
) -> Result<(), CreateError> {
    let _permit = controller.requests.acquire().await;
    let Dependent { collection, name, object, if_exists } = dependent;
    let api = controller.api;
    let kind = object["kind"].as_str().unwrap_or_default();
    let refused = |error| CreateError::of(error, kind, name);
    if *if_exists == IfExists::KeepSshKey {
        let mut secret = object.clone();
        secret["stringData"] = ssh_key::generate().map_err(|_| {
            CreateError::Blocked(
                "The operator has no source of randomness for an ssh key.".to_owned(),
            )
        })?;
        return match api.create(collection, &secret).await {
            Err(error) if !error.is(ApiError::CONFLICT) => Err(refused(error)),
            _ => Ok(()),
        };
    }

    // Try first what is likely to succeed.
    if job.ledger.as_ref().is_some_and(|ledger| ledger.generation == Generation(1)) {
        match api.create(collection, object).await {
            Err(error) if error.is(ApiError::CONFLICT) || error.is(ApiError::FORBIDDEN) => {}
            result => return result.map(drop).map_err(refused),
        }
    }

    let Some(existing) = api.get(&dependent.path()).await.map_err(refused)? else {
        return api.create(collection, object).await.map(drop).map_err(refused);
    };

    let is_usable = match existing.controller_uid() {
        Some(owner) => owner == job.uid.0,
        None if *if_exists == IfExists::UseIfSameSelector => {
            existing["spec"]["selector"] == object["spec"]["selector"]
        }
        None => *if_exists == IfExists::Use,
    };

    match if_exists {
        _ if !is_usable || existing.is_deleting() => Err(CreateError::taken(kind, name)),
        IfExists::Patch(patch) => {
            api.patch(&dependent.path(), Patch::Merge, patch).await.map(drop).map_err(refused)
        }
        IfExists::Use | IfExists::UseIfSameSelector | IfExists::KeepSshKey => Ok(()),
    }
}
