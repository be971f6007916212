//! Parses resource paths.

use muster_apimachinery::{ApiStatus, ResourceInfo, StatusReason};
use muster_kinds::{Resource, Source};
use muster_model::Namespace;

/// The collection, object or subresource that a path under `/api/v1` or
/// `/apis/GROUP/VERSION` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) resource: Resource,
    /// `None` for all namespaces and for cluster-scoped resources.
    pub(super) namespace: Option<Namespace>,
    /// Empty if the path names the collection.
    pub(super) name: String,
    /// A subresource such as `status` or `log`, or empty.
    pub(super) subresource: String,
}

impl Target {
    pub(super) fn info(&self) -> &'static ResourceInfo {
        self.resource.info()
    }

    pub(super) fn source(&self) -> Source {
        self.resource.source()
    }

    pub(super) fn is_collection(&self) -> bool {
        self.name.is_empty()
    }

    /// Returns the namespace as used in keys, which is empty if there is none.
    pub(super) fn namespace_text(&self) -> &str {
        self.namespace.as_ref().map_or("", |namespace| namespace.as_str())
    }
}

/// Parses the path segments that follow the group and version.
pub(super) fn target(group: &str, version: &str, segments: &[&str]) -> Result<Target, ApiStatus> {
    let missing = ApiStatus::no_such_resource;
    // `namespaces/NAME` is both an object and the prefix of namespaced paths.
    let (namespace, rest) = match segments {
        ["namespaces", namespace, resource, rest @ ..] if *resource != "status" => {
            let named = Namespace::new(*namespace).map_err(|error| {
                ApiStatus::bad_request(format!("the namespace in the path: {error}"))
            })?;
            (Some(named), [&[*resource], rest].concat())
        }
        other => (None, other.to_vec()),
    };

    let (plural, name, subresource) = match &rest[..] {
        [plural] => (*plural, "", ""),
        [plural, name] => (*plural, *name, ""),
        [plural, name, subresource] => (*plural, *name, *subresource),
        _ => return Err(missing()),
    };

    let resource = Resource::at(group, version, plural).ok_or_else(missing)?;
    let info = resource.info();
    let is_scope_valid = match (info.namespaced, &namespace) {
        (true, None) => name.is_empty(),
        (false, Some(_)) => false,
        _ => true,
    };

    if is_scope_valid
        && subresource == "scale"
        && resource.source() == Source::Jobs
        && info.subresource(subresource).is_none()
    {
        let message = "the number of replicas of this kind of job cannot be changed: create a new \
            job with the number that you want";
        return Err(ApiStatus::new(StatusReason::MethodNotAllowed, message).about(info, name));
    }

    if !is_scope_valid || (!subresource.is_empty() && info.subresource(subresource).is_none()) {
        return Err(missing());
    }
    Ok(Target { resource, namespace, name: name.into(), subresource: subresource.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_collections_objects_and_their_parts() {
        let core = |path: &str| target("", "v1", &path.split('/').collect::<Vec<_>>());
        let log = core("namespaces/team/pods/p/log").unwrap();
        assert_eq!((log.namespace_text(), &*log.name, &*log.subresource), ("team", "p", "log"));
        assert!(core("pods").unwrap().is_collection());
        assert_eq!(core("namespaces/team").unwrap().source(), Source::Namespaces);
        assert_eq!(core("nodes/n").unwrap().source(), Source::Nodes);
        for path in ["pods/p", "namespaces/a/nodes", "namespaces/a/pods/p/x", "things", ""] {
            assert_eq!(core(path).unwrap_err().code(), 404, "{path}");
        }
        assert_eq!(core("namespaces/A_B/pods").unwrap_err().code(), 400);
    }
}
