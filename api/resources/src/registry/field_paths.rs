//! The fields that a field selector may name.

use crate::registry::Resource;
use crate::schema::Type;
use crate::schema::core::METADATA;
use crate::source::Source;

/// `successful` is the name that Kubernetes' selectors have for `succeeded`.
const JOB_STATUS: &[&str] = &[
    "active",
    "completedIndexes",
    "completionTime",
    "failed",
    "failedIndexes",
    "ready",
    "startTime",
    "succeeded",
    "successful",
];

const POD_STATUS: &[&str] =
    &["hostIP", "message", "nominatedNodeName", "phase", "podIP", "podIPs", "reason", "startTime"];

impl Resource {
    /// Whether objects can have the field at a path such as `spec.nodeName`. Where Muster has no
    /// schema, any field can exist.
    pub fn may_have_field(self, path: &str) -> bool {
        let definition = self.definition();
        let (first, rest) = path.split_once('.').unwrap_or((path, ""));
        match (first, definition.properties().spec) {
            ("metadata", _) => Type::Object(&METADATA).has_path(rest),
            ("spec", Some(spec)) => Type::Object(spec).has_path(rest),
            ("status", _) if self.source() == Source::Pods => POD_STATUS.contains(&rest),
            ("status", _) if self.info().kind == "Job" => JOB_STATUS.contains(&rest),
            ("apiVersion" | "kind" | "status", _) | (_, None) => true,
            (_, Some(_)) => !definition.properties().fields.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_must_be_in_the_schema_if_there_is_one() {
        for (kind, path, exists) in [
            ("jobs.batch", "status.successful", true),
            ("jobs.batch", "status.succesful", false),
            ("jobs.batch", "spec.template.spec.restartPolicy", true),
            ("jobs.batch", "successful", false),
            ("pods", "spec.nodeName", true),
            ("pods", "spec.nonsense", false),
            ("pods", "metadata.labels.app", true),
            ("events", "involvedObject.name", true),
            ("events", "metadata.nme", false),
        ] {
            assert_eq!(Resource::named(kind)[0].may_have_field(path), exists, "{kind} {path}");
        }
    }
}
