//! The annotations of a pod template that choose an environment.

use std::collections::BTreeMap;
use std::path::Path;

use muster_model::JobOrigin;
use muster_model::annotations::{
    ENVIRONMENT, EnvironmentChoice, InvalidAnnotation, PACKAGES, PodOptions,
};
use thiserror::Error;

use crate::requirement::{self, Requirement};

/// The environment settings in a pod template's annotations.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnvironmentRequest {
    /// Packages to add, which replace the rule's requirement of the same package.
    pub packages: Vec<Requirement>,
    /// The environment that replaces the image's.
    pub environment: Option<EnvironmentChoice>,
    /// Whether the job requires the real image, or the exact Python version that it names.
    pub needs_image: bool,
    /// Whether the packages are ignored if the container runs without an environment.
    pub packages_are_optional: bool,
    /// How the job was submitted, for the wording of warnings.
    pub origin: JobOrigin,
}

/// An invalid annotation. The error is in the job, so a retry does not help.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// Some of the packages cannot be read.
    #[error("annotation {PACKAGES}: {}", join_messages(.0))]
    Packages(Vec<requirement::Error>),
    /// No rule has the name.
    #[error(
        "annotation {ENVIRONMENT}: there is no environment {name:?}{}; use host, none, or the name \
         of a rule of the image map",
        .nearest.as_ref().map(|n| format!(" (did you mean {n:?}?)")).unwrap_or_default()
    )]
    UnknownEnvironment {
        name: String,
        /// The most similar known name.
        nearest: Option<String>,
    },
    /// An annotation has an unusable value.
    #[error(transparent)]
    Invalid(#[from] InvalidAnnotation),
    /// Packages were requested for an image that no rule maps to an environment.
    #[error(
        "packages cannot be added to image {image}, which no rule maps to an environment; use an \
         image that has them"
    )]
    PackagesForImage { image: String },
    /// Packages were requested together with the environment `host` or `none`.
    #[error(
        "annotation {PACKAGES} adds packages to an environment, but {ENVIRONMENT}: {environment} \
         asks for none; remove one of the two"
    )]
    PackagesWithoutEnvironment {
        /// `host` or `none`.
        environment: String,
    },
}

impl Error {
    /// The message for the owner of a job with this origin.
    pub fn describe(&self, origin: JobOrigin) -> String {
        match (self, origin) {
            (Self::Packages(errors), JobOrigin::CommandLine) => {
                format!("--packages: {}", join_messages(errors))
            }
            _ => self.to_string(),
        }
    }
}

fn join_messages(errors: &[requirement::Error]) -> String {
    let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
    messages.join("; ")
}

impl EnvironmentRequest {
    /// Reads the environment annotations of a pod template. Relative paths of requirements files
    /// are resolved against `directory`.
    pub fn from_annotations(
        annotations: &BTreeMap<String, String>,
        directory: Option<&Path>,
    ) -> Result<Self, Error> {
        let options = PodOptions::new(annotations);
        let packages_are_optional = options.packages().is_none();
        let parse = |text: Option<&str>| match text {
            Some(text) => Requirement::parse_list(text, directory).map_err(Error::Packages),
            None => Ok(Vec::new()),
        };

        let added = parse(options.packages())?;
        let mut packages = parse(options.process_packages())?;
        packages.retain(|package| added.iter().all(|other| other.name() != package.name()));
        packages.extend(added);
        for name in options.packages_without_dependencies() {
            for package in packages.iter_mut() {
                package.skip_dependencies_of(name);
            }
        }
        let environment = options.environment();
        let needs_image = options.requires_image()?;
        Ok(Self {
            packages,
            environment,
            needs_image,
            packages_are_optional,
            origin: options.origin(),
        })
    }
}
