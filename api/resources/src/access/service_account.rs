//! ServiceAccount (`v1`): the identity for which programs get tokens.

use muster_apimachinery::{ResourceInfo, Subresource, Verb};

use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, Flag, List, Object as Obj};
use crate::schema::{Field, core::LOCAL_REF, descriptive, ignored_unless, ignored_with_advice};

pub(crate) struct ServiceAccount;

static FIELDS: &[Field] = &[
    descriptive("secrets", List(&Any)),
    ignored_with_advice("imagePullSecrets", List(&Obj(&LOCAL_REF)), "set them on the pod"),
    ignored_unless("automountServiceAccountToken", Flag, &["false"]),
];

impl Definition for ServiceAccount {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "ServiceAccount",
                plural: "serviceaccounts",
                singular: "serviceaccount",
                short_names: &["sa"],
                subresources: &[Subresource {
                    name: "token",
                    kind: Some(("authentication.k8s.io", "v1", "TokenRequest")),
                    verbs: &[Verb::Create],
                }],
                ..ResourceInfo::NAMESPACED
            },
            fields: FIELDS,
            ..Properties::DEFAULT
        }
    }
}
