//! `securityContext` of pods and containers.

use muster_model::SecurityContext;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Reads a security context. Its fields override those inherited from `pod`.
pub(super) fn read(
    context: &JsonCursor<'_>,
    pod: &SecurityContext,
    findings: &mut Findings,
) -> SecurityContext {
    let non_root = context.field("runAsNonRoot");
    let groups = context.field("supplementalGroups");
    let groups: Vec<_> = groups.items().chain([context.field("fsGroup")]).collect();
    SecurityContext {
        user: id(&context.field("runAsUser"), findings).or(pod.user),
        group: id(&context.field("runAsGroup"), findings).or(pod.group),
        groups: groups
            .iter()
            .filter_map(|group| id(group, findings))
            .chain(pod.groups.clone())
            .collect(),
        non_root: if non_root.is_set() { non_root.flag() } else { pod.non_root },
        read_only_root: context.field("readOnlyRootFilesystem").flag(),
    }
}

fn id(node: &JsonCursor<'_>, findings: &mut Findings) -> Option<u32> {
    let number = node.int()?;
    let id = u32::try_from(number).ok().filter(|id| i32::try_from(*id).is_ok());
    if id.is_none() {
        findings.invalid(node.path(), number, "must be between 0 and 2147483647");
    }
    id
}
