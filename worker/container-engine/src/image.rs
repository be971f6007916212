//! Finds images on the node, or pulls them.

use std::collections::BTreeMap;

use bollard::auth::DockerCredentials;
use bollard::errors::Error as ApiError;
use bollard::query_parameters::{
    CreateImageOptionsBuilder, ExportImageOptions, InspectImageOptions,
};
use muster_model::{PullPolicy, StartFailure};
use muster_shim::Failure;
use tokio_stream::StreamExt as _;

use crate::engine::{Engine, error_message, is_missing};
use crate::login;

/// An image that the engine has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The immutable id, which stays valid when the tag moves.
    pub id: String,
    /// A warning for the job's owner.
    pub warning: Option<String>,
}

/// Why an image is not available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The registry's limit of pulls is reached.
    #[error("{0}")]
    RateLimited(String),
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Engine {
    /// Finds an image, pulling it if the policy requires that. `logins` returns credentials in the
    /// format of [`login`].
    pub async fn image(
        &self,
        name: &str,
        policy: Option<PullPolicy>,
        logins: &dyn Fn() -> Vec<String>,
        progress: &mut dyn FnMut(String),
    ) -> Result<Image, PullError> {
        let local = self.local_image(name).await?;
        let effective_policy = policy.unwrap_or_else(|| PullPolicy::default_for(name));
        let must_pull = effective_policy == PullPolicy::Always;
        let local = match local {
            Some(id) if !must_pull => return Ok(Image { id, warning: None }),
            None if policy == Some(PullPolicy::Never) => {
                return Err(Failure::permanent(format!(
                    "image {name} is not on this node, and its imagePullPolicy is Never"
                ))
                .into());
            }
            local => local,
        };

        match (self.fetch(name, logins, progress).await, local) {
            (Ok(()), _) => {
                let id = self.local_image(name).await?.ok_or_else(|| {
                    Failure::transient(format!(
                        "image {name} was fetched, but the engine does not have it"
                    ))
                })?;
                Ok(Image { id, warning: None })
            }
            // The pull policy was not set explicitly, so fall back to the image on the node, which
            // may have been built there.
            (Err(error), Some(id)) if policy.is_none() => {
                Ok(Image { id, warning: Some(format!("{error}; the one on the node is used")) })
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Writes an image to `archive`, as `docker save` does.
    pub async fn export(&self, id: &str, archive: &mut impl std::io::Write) -> Result<(), Failure> {
        let mut chunks = std::pin::pin!(self.api.export_image(id, None::<ExportImageOptions>));
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| Failure::transient(error_message(&error)))?;
            archive.write_all(&chunk).map_err(|error| Failure::transient(error.to_string()))?;
        }
        Ok(())
    }

    /// Returns the id of an image if the engine has it.
    pub async fn local_image(&self, name: &str) -> Result<Option<String>, Failure> {
        match self.api.inspect_image(name, None::<InspectImageOptions>).await {
            Ok(found) => Ok(found.id),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => {
                let reason = error_message(&error);
                Err(Failure::transient(format!(
                    "the engine cannot look for image {name}: {reason}"
                )))
            }
        }
    }

    /// Pulls an image with the first credentials that its registry accepts, or anonymously if there
    /// are none.
    async fn fetch(
        &self,
        name: &str,
        logins: &dyn Fn() -> Vec<String>,
        progress: &mut dyn FnMut(String),
    ) -> Result<(), PullError> {
        let logins = logins();
        let mut known = logins.iter().filter_map(|text| login::for_image(text, name));
        let mut outcome = self.pull(name, known.next(), progress).await;
        for login in known {
            if outcome.is_ok() {
                break;
            }
            outcome = self.pull(name, Some(login), progress).await;
        }
        outcome
    }

    async fn pull(
        &self,
        name: &str,
        login: Option<DockerCredentials>,
        progress: &mut dyn FnMut(String),
    ) -> Result<(), PullError> {
        progress(format!("fetching image {name}"));
        let options = CreateImageOptionsBuilder::new().from_image(&with_tag(name)).build();
        let has_login = login.is_some();
        let mut events = self.api.create_image(Some(options), None, login);
        let mut layers = BTreeMap::new();

        let mut last_text = String::new();
        while let Some(event) = events.next().await {
            let event = event.map_err(|error| pull_failure(name, has_login, &error))?;
            let (Some(layer), Some(status)) = (event.id, event.status) else { continue };
            // Docker's first line is about the image.
            if status.starts_with("Pulling from") {
                continue;
            }
            let done_statuses = ["Download complete", "Pull complete", "Already exists"];
            layers
                .insert(layer, done_statuses.iter().any(|word| status.eq_ignore_ascii_case(word)));
            let complete = layers.values().filter(|is_done| **is_done).count();
            let text = format!("fetching image {name}: {complete} of {} layers", layers.len());
            if text != last_text {
                last_text.clone_from(&text);
                progress(text);
            }
        }

        Ok(())
    }
}

fn pull_failure(name: &str, has_login: bool, error: &ApiError) -> PullError {
    let reason = error_message(error);
    let mut text = format!("image {name} cannot be fetched: {reason}");
    let lower = reason.to_ascii_lowercase();

    // Engines pass on a registry's answer only as text.
    if ["toomanyrequests", "too many requests", "statuscode: 429"]
        .iter()
        .any(|word| lower.contains(word))
    {
        return PullError::RateLimited(text);
    }

    let is_refusal =
        ["unauthorized", "denied", "authentication"].iter().any(|word| lower.contains(word));
    if is_refusal {
        text += "; if it is private, name a Secret of type kubernetes.io/dockerconfigjson in \
                 imagePullSecrets, or log in on the node as the agent's user";
    }

    // A bare "unknown" is not listed, because a failing registry uses it for transient errors.
    let permanent_errors = [
        "manifest unknown",
        "name unknown",
        "unauthorized",
        "denied",
        "not found",
        "not known",
        "invalid reference",
    ];

    let permanent = permanent_errors.iter().any(|word| lower.contains(word));
    let cause = (is_refusal && has_login).then_some(StartFailure::LoginRefused);
    Failure { reason: text, permanent, cause }.into()
}

/// Returns the tag or digest of an image name.
fn tag(name: &str) -> Option<&str> {
    if let Some((_, digest)) = name.split_once('@') {
        return Some(digest);
    }
    let last = name.rsplit('/').next().unwrap_or(name);
    last.split_once(':').map(|(_, tag)| tag)
}

/// Adds `:latest` to a name without a tag. Otherwise Docker would pull all tags.
fn with_tag(name: &str) -> String {
    match tag(name) {
        Some(_) => name.to_owned(),
        None => format!("{name}:latest"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_tag_gets_the_one_that_it_stands_for() {
        for (name, whole) in [
            ("busybox", "busybox:latest"),
            ("localhost:5000/a/b", "localhost:5000/a/b:latest"),
            ("a/b:latest", "a/b:latest"),
            ("localhost:5000/a/b:1.2", "localhost:5000/a/b:1.2"),
            ("a@sha256:00", "a@sha256:00"),
        ] {
            assert_eq!(with_tag(name), whole, "{name}");
        }
    }

    fn error_of(text: &str) -> PullError {
        pull_failure("a:1", true, &ApiError::DockerStreamError { error: text.to_owned() })
    }

    #[test]
    fn a_refused_login_is_recognized() {
        let error = error_of("denied: Your authorization token has expired.");
        let PullError::Failed(failure) = error else { panic!("{error}") };
        assert_eq!(failure.cause, Some(StartFailure::LoginRefused));
    }

    #[test]
    fn a_limit_of_pulls_is_recognized() {
        for text in [
            "toomanyrequests: You have reached your unauthenticated pull rate limit.",
            "reading manifest 1 in localhost/a: too many requests to registry",
            "reading manifest 1 in localhost/a: StatusCode: 429, ",
        ] {
            assert!(matches!(error_of(text), PullError::RateLimited(_)), "{text}");
        }
    }

    #[test]
    fn an_image_that_nobody_has_is_not_asked_for_again() {
        let refuse = |text: &str| {
            matches!(error_of(text), PullError::Failed(Failure { permanent: true, .. }))
        };
        assert!(refuse("reading manifest 1 in docker.io/library/a: manifest unknown"));
        assert!(!refuse("dial tcp 10.0.0.1:443: connect: connection timed out"));
        assert!(!refuse("received unexpected HTTP status: 500: unknown: unknown error"));
    }
}
