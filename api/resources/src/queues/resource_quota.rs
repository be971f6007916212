//! ResourceQuota (`v1`): limits the total resources of the jobs in a namespace.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::{JobKind, Quantity, ResourceName, Rule};
use serde_json::{Map, Value, json};

use crate::jobs::kinds::JOB_KINDS;
use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::nodes::rule;
use crate::resource::{Access, Definition, Properties, QuotaResource};
use crate::schema::Type::{Any, List, Map as MapOf, Object as Obj, Quantity as Amount, Text};
use crate::schema::{self, Object, unsupported};
use crate::source::Source;

pub(crate) const KNOWN_KEYS: &str = "cpu, memory, requests.RESOURCE, limits.cpu, limits.memory, \
    pods and count/KINDS of jobs can be limited";
const NO_SCOPES_ADVICE: &str = "only a scopeSelector for PriorityClass can narrow a quota";

pub(crate) static SPEC: Object = Object {
    name: "ResourceQuotaSpec",
    fields: &[
        schema::used("hard", MapOf(&Amount)),
        unsupported("scopes", Any, NO_SCOPES_ADVICE),
        schema::used("scopeSelector", Obj(&SCOPE_SELECTOR)),
    ],
};

static SCOPE_SELECTOR: Object = Object {
    name: "ScopeSelector",
    fields: &[schema::used("matchExpressions", List(&Obj(&SCOPE)))],
};

static SCOPE: Object = Object {
    name: "ScopedResourceSelectorRequirement",
    fields: &[
        schema::used("scopeName", Text),
        schema::used("operator", Text),
        schema::used("values", List(&Text)),
    ],
};

pub(crate) struct ResourceQuota;

impl Definition for ResourceQuota {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "ResourceQuota",
                plural: "resourcequotas",
                singular: "resourcequota",
                short_names: &["quota"],
                subresources: &[Subresource::STATUS],
                ..ResourceInfo::NAMESPACED
            },
            access: Access::Limiting,
            columns: const {
                &[
                    Column::NAME,
                    Column::text("Request", |quota, _| {
                        used(quota, |name| !name.starts_with("limits."))
                    }),
                    Column::text("Limit", |quota, _| {
                        used(quota, |name| name.starts_with("limits."))
                    }),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, quota: &JsonCursor<'_>, findings: &mut Findings) {
        read_class_rules(quota, findings);
        for (name, value) in quota.field("spec").field("hard").entries() {
            check_limit(name, &value, findings);
        }
    }

    fn limits(&self, quota: &Value) -> Option<Vec<(QuotaResource, u64)>> {
        let hard = quota["spec"]["hard"].as_object().into_iter().flatten();
        let limit = |(name, value): (&String, &Value)| {
            let limited = limited(name)?;
            let amount = amount(&limited, value)?;
            Some((limited, amount))
        };
        Some(hard.filter_map(limit).collect())
    }

    fn show(&self, quota: &mut Value, view: &ObjectView<'_>) {
        let hard = quota["spec"]["hard"].clone();
        let used = hard.as_object().into_iter().flatten().filter_map(|(name, _)| {
            let limited = limited(name)?;
            let used = (view.used)(&limited);
            let shown = match limited {
                QuotaResource::Requests(resource) | QuotaResource::Limits(resource) => {
                    resource.quantity(used)
                }
                QuotaResource::Pods | QuotaResource::Jobs(_) => used.to_string(),
            };
            Some((name.clone(), shown.into()))
        });
        let used: Map<String, Value> = used.collect();
        quota["status"] = json!({"hard": hard, "used": used});
    }
}

/// Whether a key of `spec.hard` names something that can be limited.
pub fn is_quota_key(name: &str) -> bool {
    limited(name).is_some()
}

/// Validates an entry of `spec.hard`.
pub(crate) fn check_limit(name: &str, value: &JsonCursor<'_>, findings: &mut Findings) {
    let Some(limited) = limited(name) else {
        return findings.invalid(value.path(), name, KNOWN_KEYS);
    };
    if let Some(given) = value.value()
        && amount(&limited, given).is_none()
    {
        findings.invalid(value.path(), given.clone(), format!("must be a quantity of {name}"));
    }
}

/// The rules that the priority class of a job must match to count against an accepted quota.
pub fn class_rules(quota: &Value) -> Vec<Rule> {
    read_class_rules(&JsonCursor::root(quota), &mut Findings::default())
}

fn read_class_rules(quota: &JsonCursor<'_>, findings: &mut Findings) -> Vec<Rule> {
    let expressions = quota.field("spec").field("scopeSelector").field("matchExpressions");
    let read = |expression: JsonCursor<'_>| {
        let scope = expression.field("scopeName");
        if scope.text() != Some("PriorityClass") {
            findings.not_supported(
                scope.path(),
                scope.text().unwrap_or_default(),
                &["PriorityClass"],
            );
        }
        rule(&expression, findings)
    };
    expressions.items().filter_map(read).collect()
}

/// Parses a key of `spec.hard`.
fn limited(name: &str) -> Option<QuotaResource> {
    if let Some(counted) = name.strip_prefix("count/") {
        let resource = JOB_KINDS.iter().find(|resource| resource.info().qualified() == counted)?;
        return match resource.properties().source {
            Source::Jobs => Some(QuotaResource::Jobs(JobKind(resource.info().kind.into()))),
            Source::Pods => Some(QuotaResource::Pods),
            _ => None,
        };
    }
    let requests = |resource: &str| Some(QuotaResource::Requests(ResourceName(resource.into())));
    if let Some(resource @ ("cpu" | "memory")) = name.strip_prefix("limits.") {
        return Some(QuotaResource::Limits(ResourceName(resource.into())));
    }
    match name.strip_prefix("requests.") {
        Some(resource) => requests(resource),
        None if name == "pods" => Some(QuotaResource::Pods),
        None if ["cpu", "memory", "ephemeral-storage"].contains(&name) => requests(name),
        None => None,
    }
}

/// Parses a value of `spec.hard`.
fn amount(limited: &QuotaResource, value: &Value) -> Option<u64> {
    let text = value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned);
    let quantity = text.parse::<Quantity>().ok().filter(|quantity| !quantity.is_negative())?;
    match limited {
        QuotaResource::Requests(resource) | QuotaResource::Limits(resource) => {
            resource.amount(quantity)
        }
        // Counts must be whole numbers.
        QuotaResource::Pods | QuotaResource::Jobs(_) if text.contains('.') => None,
        QuotaResource::Pods | QuotaResource::Jobs(_) => quantity.units(),
    }
}

/// Formats `used/limit` for the entries that `is_shown` selects.
fn used(quota: &Value, is_shown: fn(&str) -> bool) -> Value {
    let hard = quota["status"]["hard"].as_object().into_iter().flatten();
    let hard = hard.filter(|(name, _)| is_shown(name));
    let shown = hard.map(|(name, limit)| {
        let used = quota["status"]["used"][name].as_str().unwrap_or("0");
        let limit = limit.as_str().map_or_else(|| limit.to_string(), ToOwned::to_owned);
        format!("{name}: {used}/{limit}")
    });
    shown.collect::<Vec<String>>().join(", ").into()
}
