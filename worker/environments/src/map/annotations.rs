//! The annotations of a pod template that choose an environment.

use std::collections::BTreeMap;
use std::path::Path;

use muster_model::JobOrigin;
use muster_model::annotations::PodOptions;
use thiserror::Error;

use crate::requirement::{self, Requirement};

/// Packages to add to the image's environment: `scikit-learn, pandas==2.2, -r requirements.txt`.
pub const ANNOTATION_PACKAGES: &str = "muster.dev/packages";

/// The same, where the image is an environment: one that no rule maps runs itself, and gets what it needs on its own.
pub(super) const ANNOTATION_PROCESS_PACKAGES: &str = "muster.dev/process-packages";

/// The environment to use whatever the image: `host`, `none`, or the name of a rule of the map.
pub const ANNOTATION_ENVIRONMENT: &str = "muster.dev/environment";

/// With the value `required`: without the image, or the version of Python that it names, nothing runs. Otherwise another one
/// may do, with a warning.
pub const ANNOTATION_IMAGE: &str = "muster.dev/image";

/// What a pod template asks for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Wishes {
    /// Packages to add, which replace the rule's requirement of the same package.
    pub packages: Vec<Requirement>,
    /// `host`, `none`, or the name of a rule.
    pub environment: Option<String>,
    /// Whether nothing else than the image will do.
    pub needs_image: bool,
    /// Whether the packages do without an environment.
    pub are_optional: bool,
    /// How the job was submitted, for the wording of warnings.
    pub origin: JobOrigin,
}

/// An annotation that cannot be followed. The job is wrong, not the machine: trying again is no use.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// Some of the packages cannot be read.
    #[error("annotation {ANNOTATION_PACKAGES}: {}", sentences(.0))]
    Packages(Vec<requirement::Error>),
    /// No rule has the name.
    #[error(
        "annotation {ANNOTATION_ENVIRONMENT}: there is no environment {name:?}{}; use host, none, or the name of a rule of the image map",
        .nearest.as_ref().map(|n| format!(" (did you mean {n:?}?)")).unwrap_or_default()
    )]
    UnknownEnvironment {
        /// The name as written.
        name: String,
        /// A name that looks like it.
        nearest: Option<String>,
    },
    /// A value that means nothing.
    #[error(
        "annotation {ANNOTATION_IMAGE}: {value:?} means nothing; use required, or take it away"
    )]
    Image {
        /// As written.
        value: String,
    },
    /// Packages for an image that runs itself.
    #[error(
        "packages cannot be added to image {image}, which no rule maps to an environment; use an image that has them"
    )]
    PackagesForImage {
        /// The image.
        image: String,
    },
    /// Packages, and no environment to put them in.
    #[error(
        "annotation {ANNOTATION_PACKAGES} adds packages to an environment, but {ANNOTATION_ENVIRONMENT}: {environment} asks for none; take one of the two away"
    )]
    PackagesWithoutEnvironment {
        /// `host` or `none`.
        environment: String,
    },
}

impl Error {
    /// The message for the owner of a job with this origin.
    #[must_use]
    pub fn describe(&self, origin: JobOrigin) -> String {
        match (self, origin) {
            (Self::Packages(errors), JobOrigin::CommandLine) => {
                format!("--packages: {}", sentences(errors))
            }
            _ => self.to_string(),
        }
    }
}

fn sentences(errors: &[requirement::Error]) -> String {
    let sentences: Vec<String> = errors.iter().map(ToString::to_string).collect();
    sentences.join("; ")
}

impl Wishes {
    /// Reads the annotations of a pod template; the others are not looked at. `directory` is where relative files with
    /// requirements are.
    pub fn from_annotations(
        annotations: &BTreeMap<String, String>,
        directory: Option<&Path>,
    ) -> Result<Self, Error> {
        let are_optional = !annotations.contains_key(ANNOTATION_PACKAGES);
        let name = if are_optional { ANNOTATION_PROCESS_PACKAGES } else { ANNOTATION_PACKAGES };
        let packages = match annotations.get(name) {
            Some(text) => Requirement::parse_list(text, directory).map_err(Error::Packages)?,
            None => Vec::new(),
        };
        let environment = annotations
            .get(ANNOTATION_ENVIRONMENT)
            .map(|name| name.trim().to_owned())
            .filter(|name| !name.is_empty());
        let needs_image = match annotations.get(ANNOTATION_IMAGE).map(|value| value.trim()) {
            None => false,
            Some("required") => true,
            Some(value) => return Err(Error::Image { value: value.to_owned() }),
        };
        Ok(Self {
            packages,
            environment,
            needs_image,
            are_optional,
            origin: PodOptions::new(annotations).origin(),
        })
    }
}
