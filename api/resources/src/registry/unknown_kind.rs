//! Manifests of a kind that is not registered.

use std::fmt;

use thiserror::Error;

use crate::parse::suggest::nearest;
use crate::registry::Resource;

/// A manifest whose apiVersion and kind are not (both) known.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub struct UnknownKind {
    /// Its apiVersion; empty when it has none.
    pub api_version: String,
    /// Its kind; empty when it has none.
    pub kind: String,
    /// The likely intended kind or version.
    pub hint: Hint,
}

/// What the author of a manifest of an unknown kind probably meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hint {
    /// No known kind is similar.
    None,
    /// A known kind with a similar name.
    Kind(&'static str),
    /// The kind exists in this resource's `apiVersion`.
    Version(Resource),
    /// The kind belongs to another system. The text says what takes its place.
    Equivalent(&'static str),
}

/// What takes the place of a kind of another system.
fn equivalent(api_version: &str, kind: &str) -> Option<&'static str> {
    let group = api_version.split_once('/').map_or(api_version, |(group, _)| group);
    Some(match (group, kind) {
        ("v1", "Service") => {
            "remove it, because the replicas of a job reach each other without one; if it is the \
             etcd of an elasticPolicy, also remove the etcd, rdzvBackend, rdzvHost and rdzvPort, \
             because Muster has its own rendezvous"
        }
        ("scheduling.volcano.sh", "Queue") => {
            "use `muster queue create NAME --gpus N`, or a ClusterQueue and a LocalQueue: deserved \
             is nominalQuota, capability is nominalQuota plus borrowingLimit, parent is \
             cohortName, and weight is fairSharing.weight (docs/reference/scheduling/queues.md)"
        }
        ("scheduling.run.ai", "Queue") => {
            "use `muster queue create NAME --gpus N`, or a ClusterQueue and a LocalQueue: quota is \
             nominalQuota, limit is nominalQuota plus borrowingLimit, parentQueue is cohortName, \
             and overQuotaWeight is fairSharing.weight (docs/reference/scheduling/queues.md)"
        }
        ("scheduling.volcano.sh" | "scheduling.run.ai", "PodGroup") => {
            "the pods of a job are always placed together; remove the PodGroup, and name the queue \
             and the priority class in the job"
        }
        ("argoproj.io", "Workflow") | ("tekton.dev", "PipelineRun") => {
            "if Kubeflow Pipelines 1 compiled it, port its Python source to kfp 2 \
             (docs/guides/from-kubeflow.md)"
        }
        ("ray.io", "RayService") => {
            "Ray Serve is not managed; serve the model with an InferenceService \
             (docs/reference/serving/inference-service.md)"
        }
        ("ray.io", "RayCluster") => {
            "a Ray cluster runs for one driver; move this spec to the rayClusterSpec of a RayJob \
             (docs/compatibility/ray.md)"
        }
        ("ray.io", "RayCronJob") => {
            "submit its jobTemplate as a RayJob (docs/compatibility/ray.md)"
        }
        ("muster.dev", "Model") => crate::models::Catalog::Models.read_only_advice(),
        ("muster.dev", "DataSet") => crate::models::Catalog::DataSets.read_only_advice(),
        ("kueue.x-k8s.io", "Workload") => "submit the job; Muster shows a Workload for each job",
        ("serving.kserve.io", "LLMInferenceService" | "LLMInferenceServiceConfig") => {
            "use an InferenceService with the format huggingface, which runs vLLM on a GPU \
             (docs/reference/serving/language-models.md)"
        }
        ("serving.kserve.io", "TrainedModel") => {
            "create an InferenceService for each model; with minReplicas: 0, idle ones use no \
             resources"
        }
        ("serving.kserve.io", "ClusterStorageContainer") => {
            "nodes fetch models themselves; for another source, use an init container \
             (docs/reference/serving/sources.md)"
        }
        ("serving.kserve.io", kind) if kind.starts_with("LocalModel") => {
            "remove it; every node caches the models that it has fetched"
        }
        _ => return None,
    })
}

impl UnknownKind {
    /// Builds the error for a manifest that matches no resource.
    pub(crate) fn of(api_version: &str, kind: &str) -> Self {
        let creatable = || Resource::all().filter(|resource| resource.is_creatable());
        let known = creatable().find(|resource| resource.info().kind == kind);
        let hint = match (equivalent(api_version, kind), known) {
            (Some(advice), _) => Hint::Equivalent(advice),
            (None, Some(known)) => Hint::Version(known),
            (None, None) => nearest(kind, creatable().map(|resource| resource.info().kind))
                .map_or(Hint::None, Hint::Kind),
        };
        Self { api_version: api_version.to_owned(), kind: kind.to_owned(), hint }
    }
}

impl fmt::Display for UnknownKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { api_version, kind, .. } = self;
        match (kind.is_empty(), api_version.is_empty(), self.hint) {
            (true, _, _) => f.write_str("the manifest has no kind")?,
            (false, true, Hint::Version(correct)) => {
                let correct = correct.info().api_version();
                return write!(f, "{kind} has no apiVersion; write apiVersion: {correct}");
            }
            (false, true, _) => write!(f, "kind {kind} is not supported")?,
            (false, false, Hint::Version(correct)) => {
                let correct = correct.info().api_version();
                return write!(f, "{kind} is of apiVersion {correct}, not {api_version}");
            }
            (false, false, Hint::Equivalent(advice)) => {
                return write!(f, "kind {kind} of {api_version} is not supported; {advice}");
            }
            (false, false, _) => write!(f, "kind {kind} of {api_version} is not supported")?,
        }

        match self.hint {
            Hint::Kind(suggestion) => write!(f, "; did you mean {suggestion}?"),
            _ => f.write_str("; `muster api-resources` lists the supported kinds"),
        }
    }
}
