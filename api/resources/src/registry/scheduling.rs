//! The parts of scheduling that look up resources.

use muster_model::annotations::{KEEP_SUSPENDED, of_manifest};
use muster_model::queues::SchedulerConfig;
use muster_model::{Dependency, ObjectKey, ObjectMeta};
use serde_json::Value;

use crate::parse::cursor::JsonCursor;
use crate::queues;
use crate::queues::scheduling::QUEUE_LABEL;
use crate::registry::Resource;

/// The scheduler's configuration that these manifests define. Manifests of other kinds are skipped.
pub fn config_of(manifests: &[Value]) -> SchedulerConfig {
    let mut config = SchedulerConfig::default();
    for manifest in manifests {
        let Ok(resource) = Resource::of_manifest(manifest) else { continue };
        let key = ObjectKey {
            resource: resource.info().qualified(),
            namespace: manifest.namespace().unwrap_or("default").to_owned(),
            name: manifest.name().to_owned(),
        };
        queues::apply(&mut config, &key, Some(manifest));
    }
    config
}

/// Returns the kind that a name stands for, if a job can wait for its objects.
pub(crate) fn dependency_kind(name: &str) -> Option<&'static str> {
    let can_end = |resource: &Resource| {
        resource.is_job() || Dependency::can_refer_to(&resource.info().qualified())
    };
    Some(Resource::named(name).into_iter().find(can_end)?.info().kind)
}

impl Resource {
    /// Handles `suspend: true` in a job that is submitted to one of Kueue's queues. There it means
    /// that the queue starts the job, so it is cleared for a new job, and keeps its value in the
    /// `stored` one. `has_default_queue` is whether the namespace has a queue for jobs that name
    /// none. Returns a warning if the field was cleared.
    pub fn leave_start_to_queue(
        self,
        job: &mut Value,
        stored: Option<&Value>,
        has_default_queue: bool,
    ) -> Option<String> {
        let path = self.job()?.kind_info().suspend_path?;
        let labels = JsonCursor::root(job).field("metadata").field("labels");
        let cause = if labels.field(QUEUE_LABEL).nonempty().is_some() {
            format!("the job has the label {QUEUE_LABEL}")
        } else if has_default_queue {
            "the namespace has a default queue".to_owned()
        } else {
            return None;
        };

        let manager = job.pointer(&path.replace("/suspend", "/managedBy"));
        let is_external =
            manager.is_some_and(|manager| *manager == crate::jobs::run_policy::MULTI_KUEUE);
        let is_kept = of_manifest(job).get(KEEP_SUSPENDED).is_some_and(|value| value == "true");
        let is_suspended =
            stored.and_then(|stored| stored.pointer(path)).is_some_and(|flag| *flag == true);
        if is_external || is_kept || is_suspended {
            return None;
        }

        let flag = job.pointer_mut(path).filter(|flag| **flag == true)?;
        *flag = false.into();
        Some(format!(
            "{}: was cleared, as Kueue does, because {cause}; the job starts when there is room. \
             To keep it suspended, add the annotation {KEEP_SUSPENDED}: \"true\"",
            path[1..].replace('/', ".")
        ))
    }
}
