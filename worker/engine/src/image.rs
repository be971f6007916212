//! Images: found on the machine, or fetched.

use std::collections::BTreeMap;

use bollard::auth::DockerCredentials;
use bollard::errors::Error as ApiError;
use bollard::query_parameters::CreateImageOptionsBuilder;
use muster_model::PullPolicy;
use muster_shim::Failure;
use tokio_stream::StreamExt as _;

use crate::engine::{Engine, is_missing, plain};
use crate::login;

/// An image that the engine has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// Names it for ever, whatever its tag names later.
    pub id: String,
    /// What the owner of the job should know.
    pub warning: Option<String>,
}

impl Engine {
    /// Finds an image, and fetches it if its policy says so. `logins` makes texts of [`login`].
    pub async fn image(
        &self,
        name: &str,
        policy: Option<PullPolicy>,
        logins: &dyn Fn() -> Vec<String>,
        progress: &mut dyn FnMut(String),
    ) -> Result<Image, Failure> {
        let here = self.image_here(name).await?;
        let asked = policy.unwrap_or_else(|| PullPolicy::default_for(name));
        let wanted = asked == PullPolicy::Always;
        let here = match here {
            Some(id) if !wanted => return Ok(Image { id, warning: None }),
            None if policy == Some(PullPolicy::Never) => {
                return Err(Failure::permanent(format!(
                    "image {name} is not on this node, and its imagePullPolicy is Never"
                )));
            }
            here => here,
        };
        match (self.fetch(name, logins, progress).await, here) {
            (Ok(()), _) => {
                let id = self.image_here(name).await?.ok_or_else(|| {
                    Failure::passing(format!("image {name} was fetched, and is not there"))
                })?;
                Ok(Image { id, warning: None })
            }
            // Nobody has asked for it in so many words: one that was built here is as good.
            (Err(failure), Some(id)) if policy.is_none() => {
                let why = failure.why;
                Ok(Image { id, warning: Some(format!("{why}; the one on the node is used")) })
            }
            (Err(failure), _) => Err(failure),
        }
    }

    async fn image_here(&self, name: &str) -> Result<Option<String>, Failure> {
        match self.api.inspect_image(name).await {
            Ok(found) => Ok(found.id),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => {
                let why = plain(&error);
                Err(Failure::passing(format!("the engine cannot look for image {name}: {why}")))
            }
        }
    }

    /// Fetches an image with the first login that its registry takes, or as anybody where there is none for it.
    async fn fetch(
        &self,
        name: &str,
        logins: &dyn Fn() -> Vec<String>,
        progress: &mut dyn FnMut(String),
    ) -> Result<(), Failure> {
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
    ) -> Result<(), Failure> {
        progress(format!("fetching image {name}"));
        let options = CreateImageOptionsBuilder::new().from_image(&with_tag(name)).build();
        let mut news = self.api.create_image(Some(options), None, login);
        let mut layers = BTreeMap::new();
        let mut told = String::new();
        while let Some(one) = news.next().await {
            let one = one.map_err(|error| refused(name, &error))?;
            let (Some(layer), Some(status)) = (one.id, one.status) else { continue };
            // Docker's first line is about the image.
            if status.starts_with("Pulling from") {
                continue;
            }
            let is_there = ["Download complete", "Pull complete", "Already exists"];
            layers.insert(layer, is_there.iter().any(|word| status.eq_ignore_ascii_case(word)));
            let complete = layers.values().filter(|is_there| **is_there).count();
            let text = format!("fetching image {name}: {complete} of {} layers", layers.len());
            if text != told {
                told.clone_from(&text);
                progress(text);
            }
        }
        Ok(())
    }
}

fn refused(name: &str, error: &ApiError) -> Failure {
    let why = plain(error);
    let mut text = format!("image {name} cannot be fetched: {why}");
    let lower = why.to_ascii_lowercase();
    if ["unauthorized", "denied", "authentication"].iter().any(|word| lower.contains(word)) {
        text += "; if it is private, name a Secret of type kubernetes.io/dockerconfigjson in imagePullSecrets, or log in \
                 on the node as the agent's user";
    }
    // A registry out of order says "unknown" of its error.
    let last = [
        "manifest unknown",
        "name unknown",
        "unauthorized",
        "denied",
        "not found",
        "not known",
        "invalid reference",
    ];
    match last.iter().any(|word| lower.contains(word)) {
        true => Failure::permanent(text),
        false => Failure::passing(text),
    }
}

/// What follows the name of a repository.
fn tag(name: &str) -> Option<&str> {
    if let Some((_, digest)) = name.split_once('@') {
        return Some(digest);
    }
    let last = name.rsplit('/').next().unwrap_or(name);
    last.split_once(':').map(|(_, tag)| tag)
}

/// The name with the tag that it stands for; without one, Docker would fetch all tags.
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

    #[test]
    fn an_image_that_nobody_has_is_not_asked_for_again() {
        let refuse = |text: &str| {
            refused("a:1", &ApiError::DockerStreamError { error: text.to_owned() }).permanent
        };
        assert!(refuse("reading manifest 1 in docker.io/library/a: manifest unknown"));
        assert!(!refuse("dial tcp 10.0.0.1:443: connect: connection timed out"));
        assert!(!refuse("received unexpected HTTP status: 500: unknown: unknown error"));
    }
}
