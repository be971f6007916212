//! The reviews of `authorization.k8s.io/v1` and `authentication.k8s.io/v1`: queries about a user's
//! permissions and identity.

use muster_apimachinery::{ResourceInfo, Verb};

use crate::resource::{Access, Definition, Properties};
use crate::source::Source;

pub(crate) struct Review(ResourceInfo);

const AUTHORIZATION: ResourceInfo =
    ResourceInfo { group: "authorization.k8s.io", verbs: &[Verb::Create], ..ResourceInfo::CLUSTER };
const AUTHENTICATION: ResourceInfo =
    ResourceInfo { group: "authentication.k8s.io", ..AUTHORIZATION };

pub(crate) static LOCAL_SUBJECT_ACCESS_REVIEW: Review = Review(ResourceInfo {
    kind: "LocalSubjectAccessReview",
    plural: "localsubjectaccessreviews",
    singular: "localsubjectaccessreview",
    namespaced: true,
    ..AUTHORIZATION
});
pub(crate) static SELF_SUBJECT_ACCESS_REVIEW: Review = Review(ResourceInfo {
    kind: "SelfSubjectAccessReview",
    plural: "selfsubjectaccessreviews",
    singular: "selfsubjectaccessreview",
    ..AUTHORIZATION
});
pub(crate) static SELF_SUBJECT_RULES_REVIEW: Review = Review(ResourceInfo {
    kind: "SelfSubjectRulesReview",
    plural: "selfsubjectrulesreviews",
    singular: "selfsubjectrulesreview",
    ..AUTHORIZATION
});
pub(crate) static SUBJECT_ACCESS_REVIEW: Review = Review(ResourceInfo {
    kind: "SubjectAccessReview",
    plural: "subjectaccessreviews",
    singular: "subjectaccessreview",
    ..AUTHORIZATION
});
pub(crate) static SELF_SUBJECT_REVIEW: Review = Review(ResourceInfo {
    kind: "SelfSubjectReview",
    plural: "selfsubjectreviews",
    singular: "selfsubjectreview",
    ..AUTHENTICATION
});
pub(crate) static TOKEN_REVIEW: Review = Review(ResourceInfo {
    kind: "TokenReview",
    plural: "tokenreviews",
    singular: "tokenreview",
    ..AUTHENTICATION
});

impl Definition for Review {
    fn properties(&self) -> Properties {
        Properties {
            info: self.0.clone(),
            source: Source::Reviews,
            access: if self.0.group == AUTHORIZATION.group {
                Access::AdminOnly
            } else {
                Access::Ordinary
            },
            ..Properties::DEFAULT
        }
    }
}
