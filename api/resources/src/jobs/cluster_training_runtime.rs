//! ClusterTrainingRuntime (`trainer.kubeflow.org/v1alpha1`): a blueprint for TrainJobs of every
//! namespace.

use muster_apimachinery::ResourceInfo;
use serde_json::Value;

use crate::jobs::training_runtime;
use crate::jobs::trainjob::{Runtimes, runtimes};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};

pub(crate) struct ClusterTrainingRuntime;

impl Definition for ClusterTrainingRuntime {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "trainer.kubeflow.org",
                version: "v1alpha1",
                kind: runtimes::CLUSTER,
                plural: "clustertrainingruntimes",
                singular: "clustertrainingruntime",
                ..ResourceInfo::CLUSTER
            },
            // `TrainerClient` reads the runtime before it creates a job.
            access: Access::Public,
            fields: training_runtime::FIELDS,
            ..Properties::DEFAULT
        }
    }

    fn check(&self, runtime: &JsonCursor<'_>, findings: &mut Findings) {
        training_runtime::check(runtime, findings);
    }

    fn shipped(&self, _: &[&dyn Definition]) -> Vec<Value> {
        Runtimes::shipped().iter().cloned().collect()
    }
}
