//! Objects on the command line: NAME, TYPE/NAME, or, as in kubectl, TYPE NAME...

use muster_client::api;
use muster_kinds::{Resource, Source};

use crate::exit::Failure;

/// An object's type as on the command line (empty: any kind of job), and its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) kind: String,
    pub(crate) name: String,
}

/// Whether a type argument selects jobs of every kind.
fn means_any_job(word: &str) -> bool {
    word.is_empty() || word.eq_ignore_ascii_case("job") || word.eq_ignore_ascii_case("jobs")
}

/// Whether objects of a type are jobs. Unknown types are not.
pub(crate) fn is_job(kind: &str) -> bool {
    means_any_job(kind) || Resource::named(kind).first().is_some_and(|resource| resource.is_job())
}

/// Returns the kind of a manifest, if it is that of a job.
pub(crate) fn job_kind(document: &serde_json::Value) -> Option<&str> {
    document["kind"].as_str().filter(|kind| is_job(kind))
}

/// Whether a type on the command line names this resource.
pub(crate) fn is_type(kind: &str, resource: &str) -> bool {
    // A resource is listed once for each of its versions.
    let named = Resource::named(kind);
    !named.is_empty() && named.iter().all(|named| named.info().qualified() == resource)
}

impl Target {
    /// Parses `NAME` or `TYPE/NAME`.
    pub(crate) fn parse(text: &str) -> Self {
        match text.split_once('/') {
            Some((kind, name)) => Self { kind: kind.into(), name: name.into() },
            None => Self { kind: String::new(), name: text.into() },
        }
    }

    /// Parses `NAME...`, `TYPE/NAME...` or `TYPE NAME...`.
    pub(crate) fn parse_all(words: &[String]) -> Vec<Self> {
        let kind = match words {
            [first, _, ..] if !Resource::named(first).is_empty() => Some(first),
            _ => None,
        };
        let names = &words[usize::from(kind.is_some())..];
        let kind = kind.map_or("", String::as_str);
        let to_target = |word: &String| {
            let target = Self::parse(word);
            if target.kind.is_empty() { Self { kind: kind.to_owned(), ..target } } else { target }
        };
        names.iter().map(to_target).collect()
    }
}

/// A selection of `muster get`: all objects of a type, or the named ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The type as on the command line.
    pub(crate) kind: String,
    /// The names of the objects; empty means all.
    pub(crate) names: Vec<String>,
}

impl Selection {
    /// Parses `TYPE[,TYPE...] [NAME...]` or `TYPE/NAME...`. A category such as `all` is replaced by
    /// its types.
    ///
    /// # Errors
    /// If both forms are mixed.
    pub(crate) fn parse_all(words: &[String]) -> Result<Vec<Self>, Failure> {
        let Some((first, names)) = words.split_first() else {
            return Ok(vec![Self { kind: "jobs".into(), names: Vec::new() }]);
        };
        let qualified_count = words.iter().filter(|word| word.contains('/')).count();
        if qualified_count == 0 {
            let kinds = first.split(',').filter(|kind| !kind.is_empty()).flat_map(expand_category);
            return Ok(kinds.map(|kind| Self { kind, names: names.to_vec() }).collect());
        }
        if qualified_count < words.len() {
            let message = format!("use either TYPE NAME... or TYPE/NAME..., not both: {words:?}");
            return Err(Failure::usage(message));
        }
        let targets = words.iter().map(|word| Target::parse(word));
        Ok(targets.map(|target| Self { kind: target.kind, names: vec![target.name] }).collect())
    }
}

/// Returns the types in a category, or else the type itself.
fn expand_category(word: &str) -> Vec<String> {
    let types = Resource::named(word);
    let is_category = types.iter().any(|resource| !resource.info().is_version_of(types[0].info()))
        && !means_any_job(word);
    if !is_category {
        return vec![word.to_owned()];
    }
    // Jobs of all kinds share one table.
    let mut kinds: Vec<String> = Vec::new();
    for resource in types {
        let kind = if resource.source() == Source::Jobs {
            "jobs".into()
        } else {
            resource.info().qualified()
        };
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }
    kinds
}

/// Returns the request for one object. An empty kind means any job, and the namespace of a
/// cluster-scoped object is empty.
pub(crate) fn get_request(kind: &str, namespace: &str, name: &str) -> api::GetRequest {
    api::GetRequest { kind: kind.into(), namespace: namespace.into(), name: name.into() }
}

/// Returns a request for all objects of a type in a namespace.
pub(crate) fn list_of(kind: &str, namespace: &str) -> api::ListRequest {
    api::ListRequest { kind: kind.into(), namespace: namespace.into(), ..Default::default() }
}

/// Returns a request to watch an object, or all of its type if `name` is empty.
pub(crate) fn watch_of(kind: &str, namespace: &str, name: &str) -> api::WatchRequest {
    let api::GetRequest { kind, namespace, name } = get_request(kind, namespace, name);
    api::WatchRequest { kind, namespace, name, job_uid: String::new() }
}

/// Returns a reference to the object with this name, whichever uid it has.
pub(crate) fn reference_to(kind: &str, namespace: &str, name: &str) -> api::Ref {
    api::Ref {
        kind: kind.into(),
        namespace: namespace.into(),
        name: name.into(),
        uid: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_kind_is_optional() {
        assert_eq!(Target::parse("a"), Target { kind: String::new(), name: "a".into() });
        let full = Target { kind: "pytorchjob".into(), name: "a".into() };
        assert_eq!(Target::parse("pytorchjob/a"), full);
    }

    #[test]
    fn the_kind_can_precede_the_names() {
        let parse = |arguments: &[&str]| {
            let targets = Target::parse_all(&words(arguments));
            targets.iter().map(|t| format!("{}/{}", t.kind, t.name)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(parse(&["a", "b"]), "/a /b");
        assert_eq!(parse(&["pytorchjob", "a", "b"]), "pytorchjob/a pytorchjob/b");
        assert_eq!(parse(&["jobs", "a"]), "jobs/a");
        assert_eq!(parse(&["PyTorchJob", "other/a"]), "other/a");
        assert_eq!(parse(&["cm", "a", "b"]), "cm/a cm/b");
        assert_eq!(
            parse(&["tfjobs.kubeflow.org", "a", "b"]),
            "tfjobs.kubeflow.org/a tfjobs.kubeflow.org/b"
        );
        assert_eq!(parse(&["tfjobx", "a"]), "/tfjobx /a");
        // A job may have such a name.
        assert_eq!(parse(&["pytorchjob"]), "/pytorchjob");
    }

    #[test]
    fn several_types_or_objects_can_be_asked_for() {
        let parse = |arguments: &[&str]| {
            let found = Selection::parse_all(&words(arguments)).unwrap();
            let shown = found
                .iter()
                .map(|selection| format!("{} {}", selection.kind, selection.names.join("+")));
            shown.map(|selection| selection.trim_end().to_owned()).collect::<Vec<_>>().join("; ")
        };
        assert_eq!(parse(&[]), "jobs");
        assert_eq!(parse(&["pods,cm"]), "pods; cm");
        assert_eq!(parse(&["cm", "a", "b"]), "cm a+b");
        assert_eq!(parse(&["pod/a", "cm/b"]), "pod a; cm b");
        assert_eq!(
            parse(&["all"]),
            "jobs; pods; experiments.kubeflow.org; trials.kubeflow.org; suggestions.kubeflow.org; \
             pipelineruns.muster.dev; inferenceservices.serving.kserve.io; \
             inferencegraphs.serving.kserve.io"
        );
        assert_eq!(parse(&["mpijobs"]), "mpijobs");
        assert!(Selection::parse_all(&words(&["pods", "cm/b"])).is_err());
    }
}
