//! The image map, an ordered list of rules with the user's rules before the built-in ones. The
//! first rule that matches an image applies. Annotations of the pod template modify the result:
//! `muster.dev/packages` adds packages, and `muster.dev/environment` selects another environment.

mod additions;
mod annotations;
mod file;
mod node;
mod suggest;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_model::JobOrigin;
use muster_model::annotations::{ENVIRONMENT, EnvironmentChoice, PACKAGES};

pub use annotations::{EnvironmentRequest, Error as AnnotationError};
pub use file::{Error, Mistake, Mistakes};
pub use node::Position;

use crate::image::ImageReference;
use crate::pattern::{Captures, ImagePattern};
use crate::requirement::Requirement;
use crate::spec::{EnvironmentSpec, Resolution, Target};
use crate::version::{PythonConstraint, PythonMinor};

const BUILTIN: &str = include_str!("map/builtin.yaml");

/// The rules in the order in which they are tried.
#[derive(Debug, Clone)]
pub struct ImageMap {
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    name: Option<String>,
    origin: Origin,
    patterns: Vec<ImagePattern>,
    outcome: Outcome,
    variables: BTreeMap<String, String>,
}

#[derive(Debug, Clone)]
enum Origin {
    BuiltIn,
    File { name: String, line: u64 },
}

#[derive(Debug, Clone)]
enum Outcome {
    Host,
    Environment(Template),
}

/// An environment whose version placeholders are filled from the image's tag.
#[derive(Debug, Clone, Default)]
struct Template {
    python: Option<PythonTemplate>,
    image_python: Option<PythonTemplate>,
    packages: Vec<Requirement>,
    gpu_packages: Option<Vec<Requirement>>,
    check: Vec<String>,
}

#[derive(Debug, Clone)]
enum PythonTemplate {
    Constraint(PythonConstraint),
    /// The version that the pattern captured under this name.
    Captured(String),
}

impl ImageMap {
    /// Returns a map with only the built-in rules.
    pub fn builtin() -> Self {
        let rules = file::parse(BUILTIN, Origin::BuiltIn)
            .expect("the built-in map is valid: a test reads it");
        Self { rules }
    }

    /// Parses the user's rules and appends the built-in ones. `name` is the file name to show in
    /// error messages.
    pub fn parse(text: &str, name: &str) -> Result<Self, Mistakes> {
        let origin = Origin::File { name: name.to_owned(), line: 0 };
        let mut rules = file::parse(text, origin)
            .map_err(|mistakes| Mistakes { file: name.to_owned(), mistakes })?;
        rules.extend(Self::builtin().rules);
        Ok(Self { rules })
    }

    /// Reads the user's rules from a file and appends the built-in ones.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read(path)
            .and_then(crate::decode_text)
            .map_err(|source| Error::Read { path: path.to_owned(), source })?;
        Ok(Self::parse(&text, &path.display().to_string())?)
    }

    /// Returns the distinct rule names that `muster.dev/environment` accepts, in rule order.
    pub fn names(&self) -> Vec<&str> {
        let mut names: Vec<&str> = Vec::new();
        for name in self.rules.iter().filter_map(|rule| rule.name.as_deref()) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Determines the environment of a container from its image and its pod's annotations.
    pub fn resolve(
        &self,
        image: &str,
        request: &EnvironmentRequest,
    ) -> Result<Resolution, AnnotationError> {
        let mut resolution = match &request.environment {
            None => self.resolve_by_image(&ImageReference::parse(image), request.origin),
            Some(EnvironmentChoice::Host) => Resolution {
                target: Target::Host { variables: BTreeMap::new() },
                origin: format!("annotation {ENVIRONMENT}: host"),
                warning: None,
            },
            Some(EnvironmentChoice::None) => Resolution {
                target: Target::None,
                origin: format!("annotation {ENVIRONMENT}: none"),
                warning: None,
            },
            Some(EnvironmentChoice::Rule(name)) => self.resolve_by_name(name)?,
        };
        if let Target::Environment(spec) = &mut resolution.target {
            spec.needs_python = request.needs_image;
            // `muster run` names an image for its default packages, but its programs are written
            // for the machine's Python.
            if request.origin == JobOrigin::CommandLine {
                spec.image_python.take_if(|python| !python.is_exact());
            }
        }

        let without_environment = request
            .environment
            .as_ref()
            .filter(|choice| !matches!(choice, EnvironmentChoice::Rule(_)));
        if request.packages.is_empty()
            || (request.packages_are_optional && without_environment.is_some())
        {
            return Ok(resolution);
        }

        if request.needs_image && !request.packages_are_optional && resolution.warning.is_some() {
            return Err(AnnotationError::PackagesForImage { image: image.to_owned() });
        }
        if let Some(choice) = without_environment {
            return Err(AnnotationError::PackagesWithoutEnvironment {
                environment: choice.to_string(),
            });
        }

        let mut spec = match resolution.target {
            Target::Environment(spec) => spec,
            Target::Host { variables } => {
                EnvironmentSpec { variables, ..EnvironmentSpec::default() }
            }
            Target::None => EnvironmentSpec::default(),
        };
        spec.add_packages(&request.packages);
        spec.tested.extend(additions::names(&ImageReference::parse(image), &request.packages));
        resolution.target = Target::Environment(spec);
        resolution.origin = format!("{} with {PACKAGES}", resolution.origin);

        if !request.packages_are_optional {
            // The job named its packages explicitly, so the warning about an unmapped image does
            // not apply.
            resolution.warning = None;
        }

        Ok(resolution)
    }

    /// Whether this is one of NVIDIA's images, and only a built-in rule maps it. Such an image has
    /// libraries for GPUs that the rule's packages lack.
    pub fn approximates_nvidia_image(&self, image: &str) -> bool {
        ImageReference::parse(image).name().starts_with("nvcr.io/nvidia/")
            && self.has_only_builtin_rule(image)
    }

    /// Whether a built-in rule maps this image, and none of the user's.
    pub fn has_only_builtin_rule(&self, image: &str) -> bool {
        let image = ImageReference::parse(image);
        let matches = |rule: &&Rule| rule.patterns.iter().any(|p| p.matches(&image).is_some());
        self.rules.iter().find(matches).is_some_and(|rule| matches!(rule.origin, Origin::BuiltIn))
    }

    fn resolve_by_image(&self, image: &ImageReference, origin: JobOrigin) -> Resolution {
        let matched = self.rules.iter().find_map(|rule| {
            let captures = rule.patterns.iter().find_map(|p| p.matches(image))?;
            Some(rule.resolve(&captures))
        });
        let advice = match origin {
            JobOrigin::Manifest => format!(
                "set the annotation {PACKAGES} (packages to install) or {ENVIRONMENT} (host, if \
                 this is meant) on the pod template"
            ),
            JobOrigin::CommandLine => {
                "name packages to install with --packages, or leave out --image".to_owned()
            }
        };
        matched.unwrap_or_else(|| Resolution {
            target: Target::Host { variables: BTreeMap::new() },
            origin: "no rule fits the image".to_owned(),
            warning: Some(format!(
                "image {image} is not mapped to an environment, so the container runs with the \
                 machine's own programs; add a rule for {name} to the image map, or {advice}",
                name = image.name(),
            )),
        })
    }

    fn resolve_by_name(&self, name: &str) -> Result<Resolution, AnnotationError> {
        let rule = self.rules.iter().find(|r| r.name.as_deref() == Some(name));
        match rule {
            // There is no tag to capture versions from, so the packages stay unpinned.
            Some(rule) => Ok(rule.resolve(&Captures::new())),
            None => Err(AnnotationError::UnknownEnvironment {
                name: name.to_owned(),
                nearest: suggest::nearest(name, self.names().into_iter().chain(["host", "none"]))
                    .map(str::to_owned),
            }),
        }
    }
}

impl Rule {
    fn resolve(&self, captures: &Captures) -> Resolution {
        let target = match &self.outcome {
            Outcome::Host => Target::Host { variables: self.variables.clone() },
            Outcome::Environment(template) => Target::Environment(EnvironmentSpec {
                variables: self.variables.clone(),
                tested: match self.origin {
                    Origin::BuiltIn => template.names(),
                    Origin::File { .. } => BTreeSet::new(),
                },
                ..template.fill(captures)
            }),
        };
        Resolution { target, origin: self.describe(), warning: None }
    }

    fn describe(&self) -> String {
        let place = match &self.origin {
            Origin::BuiltIn => "built in".to_owned(),
            Origin::File { name, line } => format!("{name}:{line}"),
        };
        match &self.name {
            Some(name) => format!("rule \"{name}\" ({place})"),
            None => format!("rule at {place}"),
        }
    }
}

impl Template {
    fn names(&self) -> BTreeSet<String> {
        let all = self.packages.iter().chain(self.gpu_packages.iter().flatten());
        all.map(|package| package.name().to_owned()).collect()
    }

    fn fill(&self, captures: &Captures) -> EnvironmentSpec {
        let fill = |list: &Vec<Requirement>| list.iter().map(|r| r.fill(captures)).collect();
        let [python, image_python] =
            [&self.python, &self.image_python].map(|python| match python.as_ref()? {
                PythonTemplate::Constraint(constraint) => Some(*constraint),
                PythonTemplate::Captured(name) => {
                    captures.get(name).and_then(PythonMinor::of).map(PythonConstraint::Exactly)
                }
            });
        EnvironmentSpec {
            python,
            image_python: python.filter(PythonConstraint::is_exact).or(image_python),
            packages: fill(&self.packages),
            gpu_packages: self.gpu_packages.as_ref().map(fill),
            check: self.check.clone(),
            ..EnvironmentSpec::default()
        }
    }
}

#[cfg(test)]
mod tests;
