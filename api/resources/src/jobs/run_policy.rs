//! `spec.runPolicy`, which all training kinds share.

use muster_model::{CleanPodPolicy, Millis, RunPolicy, SchedulingPolicy};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Kueue's MultiKueue, which runs the job in another cluster.
pub(crate) const MULTI_KUEUE: &str = "kueue.x-k8s.io/multikueue";

/// The accepted values of `managedBy` for the v1 training kinds.
pub(crate) const TRAINING_MANAGERS: [&str; 2] = ["kubeflow.org/training-operator", MULTI_KUEUE];

/// Where a kind's policy fields are in the manifest.
#[derive(Debug)]
pub(crate) struct PolicyFields<'n, 'm> {
    /// The object that holds the fields.
    pub(crate) policy: &'n JsonCursor<'m>,
    /// The object that holds some of them in older manifests. Fields of `policy` take precedence.
    pub(crate) older: Option<&'n JsonCursor<'m>>,
    /// The accepted values of `managedBy`.
    pub(crate) managers: &'static [&'static str],
}

impl<'m> PolicyFields<'_, 'm> {
    fn field(&self, name: &str) -> JsonCursor<'m> {
        let field = self.policy.field(name);
        let older = self.older.map(|older| older.field(name)).filter(JsonCursor::is_set);
        match (field.is_set(), older) {
            (false, Some(older)) => older,
            _ => field,
        }
    }
}

/// The parsed policies of a job.
#[derive(Debug)]
pub(crate) struct Policies {
    pub(crate) run: RunPolicy,
    pub(crate) scheduling: SchedulingPolicy,
    /// Whether `managedBy` names another controller: then the job is stored and never acted on.
    pub(crate) managed_by_other: bool,
}

/// Reads the policies of a v1 training kind whose older manifests have some of them directly in
/// `spec`.
pub(crate) fn read_with_legacy_fields(spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
    let policy = &spec.field("runPolicy");
    read(&PolicyFields { policy, older: Some(spec), managers: &TRAINING_MANAGERS }, findings)
}

/// Reads the policies.
pub(crate) fn read(node: &PolicyFields<'_, '_>, findings: &mut Findings) -> Policies {
    let managed_by = node.field("managedBy");
    if let Some(manager) = managed_by.text().filter(|name| !node.managers.contains(name)) {
        findings.not_supported(managed_by.path(), manager, node.managers);
    }

    let mut seconds = |name: &str| {
        let field = node.field(name);
        not_negative(&field, findings).map(Millis::from_secs)
    };
    let active_deadline = seconds("activeDeadlineSeconds");
    let ttl_after_finished = seconds("ttlSecondsAfterFinished");
    let scheduling = node.field("schedulingPolicy");
    let text_field = |name: &str| scheduling.field(name).nonempty().map(str::to_owned);

    Policies {
        run: RunPolicy {
            backoff_limit: not_negative(&node.field("backoffLimit"), findings)
                .map(|limit| u32::try_from(limit).unwrap_or(u32::MAX)),
            active_deadline,
            ttl_after_finished,
            clean_pod_policy: clean_pod_policy(&node.field("cleanPodPolicy"), findings),
            suspend: node.field("suspend").flag(),
        },
        scheduling: SchedulingPolicy {
            queue: text_field("queue"),
            priority_class: text_field("priorityClass"),
            ..SchedulingPolicy::default()
        },
        managed_by_other: managed_by.text() == Some(MULTI_KUEUE),
    }
}

fn not_negative(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<u64> {
    let value = field.int()?;
    let unsigned = u64::try_from(value).ok();
    if unsigned.is_none() {
        findings.invalid(field.path(), value, "must not be negative");
    }
    unsigned
}

fn clean_pod_policy(field: &JsonCursor<'_>, findings: &mut Findings) -> CleanPodPolicy {
    match field.text() {
        None | Some("None") => CleanPodPolicy::None,
        Some("Running") => CleanPodPolicy::Running,
        Some("All") => CleanPodPolicy::All,
        Some(other) => {
            findings.not_supported(field.path(), other, &["None", "Running", "All"]);
            CleanPodPolicy::None
        }
    }
}
