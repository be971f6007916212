//! Parses quotas, for both the API server and the controllers.

use muster_kinds::{QuotaResource, Resource, class_rules};
use muster_state::{Quota, limit_of};
use serde_json::Value;

/// Returns the limits that a manifest sets, if it is a quota.
pub fn quota_of(resource: Resource, manifest: &Value) -> Option<Quota> {
    let limits = resource.limits(manifest)?;
    let mut quota = Quota { class_rules: class_rules(manifest), ..Quota::default() };
    for (limited, amount) in limits {
        match limited {
            QuotaResource::Requests(resource) => _ = quota.requests.insert(resource, amount),
            QuotaResource::Limits(resource) => {
                quota.requests.insert(limit_of(&resource), amount);
            }
            QuotaResource::Pods => quota.replicas = Some(amount),
            QuotaResource::Jobs(kind) => _ = quota.jobs.insert(kind, amount),
        }
    }
    Some(quota)
}
