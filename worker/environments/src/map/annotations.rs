//! The annotations of a pod template that choose an environment.

use std::collections::BTreeMap;
use std::path::Path;

use muster_model::JobOrigin;
use muster_model::annotations::{
    ENVIRONMENT, EnvironmentChoice, InvalidAnnotation, PACKAGES, PodOptions,
};
use thiserror::Error;

use crate::requirement::{self, Requirement};

/// What a pod template asks for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Wishes {
    /// Packages to add, which replace the rule's requirement of the same package.
    pub packages: Vec<Requirement>,
    /// The environment that replaces the image's.
    pub environment: Option<EnvironmentChoice>,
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
    #[error("annotation {PACKAGES}: {}", sentences(.0))]
    Packages(Vec<requirement::Error>),
    /// No rule has the name.
    #[error(
        "annotation {ENVIRONMENT}: there is no environment {name:?}{}; use host, none, or the name of a rule of the image map",
        .nearest.as_ref().map(|n| format!(" (did you mean {n:?}?)")).unwrap_or_default()
    )]
    UnknownEnvironment {
        /// The name as written.
        name: String,
        /// A name that looks like it.
        nearest: Option<String>,
    },
    /// An annotation has an unusable value.
    #[error(transparent)]
    Invalid(#[from] InvalidAnnotation),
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
        "annotation {PACKAGES} adds packages to an environment, but {ENVIRONMENT}: {environment} asks for none; take one of the two away"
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
        let options = PodOptions::new(annotations);
        let are_optional = options.packages().is_none();
        let packages = match options.packages().or(options.process_packages()) {
            Some(text) => Requirement::parse_list(text, directory).map_err(Error::Packages)?,
            None => Vec::new(),
        };
        let (environment, needs_image) = (options.environment(), options.requires_image()?);
        Ok(Self { packages, environment, needs_image, are_optional, origin: options.origin() })
    }
}
