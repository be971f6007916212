//! Admission of a job whose replicas run as pods of a Kubernetes cluster.
//!
//! The kinds validate and expand it as for a Muster cluster. Pod templates are left to the API
//! server, and are returned whole.

use muster_model::Namespace;
use serde_json::Value;

use crate::admission::{AdmitContext, Admitted};
use crate::admit::{self, Rejection};
use crate::jobs::kind::Job;
use crate::jobs::trainjob::Runtimes;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::platform::Platform;
use crate::registry::Resource;
use crate::registry::scheduling::dependency_kind;
use crate::registry::unknown_kind::UnknownKind;

/// An accepted job of a Kubernetes cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct KubernetesJob {
    /// The job and its gang.
    pub admitted: Admitted,
    /// The pod template of each role of the gang, with all of its fields.
    pub templates: Vec<Value>,
}

impl Resource {
    /// Validates a job of a Kubernetes cluster.
    ///
    /// # Errors
    /// All field errors at once, except those in pod templates.
    pub fn admit_on_kubernetes(
        self,
        manifest: &Value,
        runtimes: Runtimes,
        has_sidecar: bool,
    ) -> Result<KubernetesJob, Rejection> {
        let info = self.info();
        let kind = self.job().ok_or_else(|| UnknownKind::of(&info.api_version(), info.kind))?;
        let context = AdmitContext {
            namespace: Namespace::default_namespace(),
            name_suffix: String::new(),
            runtimes,
            serving_runtimes: Default::default(),
            pod_groups: Default::default(),
            pod_defaults: Vec::new(),
            services: Default::default(),
        };

        let platform = Platform::Kubernetes { has_sidecar };
        let admitted = admit::admit_job(self, kind, manifest, &context, platform)?;
        let root = JsonCursor::root(manifest);
        let job = Job {
            name: admitted.key.name.as_str(),
            namespace: admitted.key.namespace.as_str(),
            metadata: root.field("metadata"),
            spec: root.field("spec"),
            policies: &kind.policies(&root.field("spec"), &mut Findings::default()),
            group: root.field("spec").field("scheduling"),
            runtimes: &context.runtimes,
            pod_defaults: &context.pod_defaults,
            dependency_kind,
            kind_info: kind.kind_info(),
        };

        let templates = kind.pod_templates(&job, &admitted.gang);
        Ok(KubernetesJob { admitted, templates })
    }
}
