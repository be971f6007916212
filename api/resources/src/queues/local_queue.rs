//! LocalQueue (`kueue.x-k8s.io`): gives a namespace access to a ClusterQueue.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::annotations::Scope;
use muster_model::queues::{self, QueueName};

use super::cluster_queue::{ADMITTED_WORKLOADS, PENDING_WORKLOADS, stop_policy};
use super::{Version, member, reference};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{Object as Obj, Text};
use crate::schema::{Object, ignored_with_advice, used};

static SPEC: Object = Object {
    name: "LocalQueueSpec",
    fields: &[
        used("clusterQueue", Text),
        used("stopPolicy", Text),
        ignored_with_advice(
            "fairSharing",
            Obj(&member::FAIR_SHARING),
            "give the team its own ClusterQueue, and set the weight there",
        ),
    ],
};

pub(crate) struct LocalQueue(pub(crate) Version);

impl Definition for LocalQueue {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "LocalQueue",
                plural: "localqueues",
                singular: "localqueue",
                short_names: &["queue", "queues", "lq"],
                namespaced: true,
                subresources: &[Subresource::STATUS],
                ..self.0.info()
            },
            access: Access::Limiting,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("ClusterQueue", "/spec/clusterQueue"),
                    PENDING_WORKLOADS,
                    ADMITTED_WORKLOADS,
                ]
            },
            spec: Some(&SPEC),
            annotation_scopes: &[Scope::LocalQueue],
            ..Properties::DEFAULT
        }
    }

    fn check(&self, queue: &JsonCursor<'_>, findings: &mut Findings) {
        read(queue, findings);
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        let old = old.field("spec");
        let new = new.field("spec");
        let target = new.field("clusterQueue");
        if old.field("clusterQueue").value() != target.value() {
            findings.forbidden(target.path(), "may not be changed in an update");
        }
    }
}

pub(super) fn read(queue: &JsonCursor<'_>, findings: &mut Findings) -> queues::LocalQueue {
    let spec = queue.field("spec");
    let field = spec.field("clusterQueue");
    let name = reference(&field, findings).unwrap_or_default();
    if name.is_empty() {
        findings.required(field.path(), "name the ClusterQueue whose quota the jobs use");
    }
    queues::LocalQueue { queue: QueueName(name), stop: stop_policy(&spec, findings) }
}
