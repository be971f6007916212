//! What a resource of the API has to say of itself: names, fields, rules, columns.
//!
//! A resource is one file and one line in the register ([`crate::Resource`]). Most of what is below has a default. A
//! kind of job implements [`Kind`] instead, which makes it a resource, too.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::Scope;
use muster_model::{
    JobKind, JobName, NameError, ResourceName, is_dns1035_label, is_dns1123_subdomain,
};
use serde_json::Value;
use thiserror::Error;

use crate::action::Action;
use crate::admit::AdmitContext;
use crate::findings::Findings;
use crate::kind::Kind;
use crate::node::Node;
use crate::object::ObjectView;
use crate::schema::{Field, Object};

/// A resource.
pub(crate) trait Definition: Sync {
    /// What it is called, and what can be done with it.
    fn info(&self) -> ResourceInfo;

    /// What its objects are made from.
    fn source(&self) -> Source {
        Source::Stored
    }

    /// Its kind of job, if its objects are jobs.
    fn job(&self) -> Option<&dyn Kind> {
        None
    }

    /// Who may look at its objects and change them.
    fn access(&self) -> Access {
        Access::Ordinary
    }

    /// The columns that `kubectl get` and `muster get` show.
    fn columns(&self) -> &'static [Column] {
        const { &[Column::NAME, Column::AGE] }
    }

    /// The fields of `spec`, if it has one. They are checked, and shown by `kubectl explain`.
    fn spec(&self) -> Option<&'static Object> {
        None
    }

    /// Its fields beside `metadata`, `spec` and `status`.
    fn fields(&self) -> &'static [Field] {
        const { &[] }
    }

    /// Checks the name of an object.
    ///
    /// # Errors
    /// What a name has to be like.
    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        if is_dns1123_subdomain(name) { Ok(()) } else { Err(InvalidName::Subdomain) }
    }

    /// Checks what the types of the fields do not say.
    fn check(&self, _object: &Node<'_>, _to: &mut Findings) {}

    /// As [`Self::check`], for what depends on where the object is to be.
    fn check_in(&self, object: &Node<'_>, _context: &AdmitContext, to: &mut Findings) {
        self.check(object, to);
    }

    /// Whether it is a job, or starts some: then these begin where it was submitted.
    fn starts_jobs(&self) -> bool {
        self.job().is_some()
    }

    /// Which of Muster's annotations have an effect on its objects.
    fn annotation_scopes(&self) -> &'static [Scope] {
        if self.starts_jobs() { &[Scope::Job] } else { &[] }
    }

    /// What users can do to an object besides editing and deleting it.
    fn actions(&self) -> Vec<Action> {
        Vec::new()
    }

    /// Checks that a change leaves alone what cannot change. Both objects are as they are stored; the old one has its status.
    fn check_change(&self, _old: &Node<'_>, _new: &Node<'_>, _to: &mut Findings) {}

    /// Gives an accepted object the form in which it is stored. Its status is gone already.
    fn normalize(&self, _object: &mut Value) {}

    /// Adds what an object shows and does not store.
    fn show(&self, _object: &mut Value, _view: &ObjectView<'_>) {}

    /// What an accepted object limits in its namespace. `None`: it is not a quota.
    fn limits(&self, _object: &Value) -> Option<Vec<(Limited, u64)>> {
        None
    }

    /// The objects that come with Muster. Another one of the same name is used instead of one of these.
    fn shipped(&self) -> Vec<Value> {
        Vec::new()
    }

    /// Whether the objects that come with Muster stay as they are all the same.
    fn keeps_shipped(&self) -> bool {
        false
    }
}

/// Why an object cannot have a name. The message states the rule, without the name.
#[derive(Debug, Error)]
pub(crate) enum InvalidName {
    #[error("{}", .0.rule())]
    Dns(NameError),
    #[error("use lower-case letters, digits, '-' or '.', with a letter or digit at both ends")]
    Subdomain,
    #[error("must not be '.' or '..', nor contain '/' or '%'")]
    PathSegment,
    /// In Katib's words.
    #[error(
        "name must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end \
         with an alphanumeric character (e.g. 'my-name', or 'abc-123')"
    )]
    Experiment,
    #[error("name must have at most {limit} characters")]
    TooLong { limit: usize },
}

/// What the objects of a resource are made from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// They are stored as they were sent.
    Stored,
    /// As [`Source::Stored`]; also there as soon as something is in them.
    Namespaces,
    /// Jobs of one kind, as far as they were submitted in the resource's version.
    Jobs,
    /// Replicas, and jobs that are a pod.
    Pods,
    /// Machines that have an agent.
    Nodes,
    /// What happened to other objects.
    Events,
    /// They are questions, which are answered and not stored.
    Reviews,
}

/// Who may look at the objects of a resource and change them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Viewers look, editors change.
    Ordinary,
    /// Only editors see them.
    Confidential,
    /// Only admins: they say what others may do.
    Granting,
}

/// What a quota can limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Limited {
    /// What all pods together ask for.
    Requests(ResourceName),
    /// What all pods together may use at most.
    Limits(ResourceName),
    /// The number of pods.
    Pods,
    /// The number of jobs of a kind.
    Jobs(JobKind),
}

impl<K: Kind> Definition for K {
    fn info(&self) -> ResourceInfo {
        let facts = self.facts();
        let (group, version) = facts.api_version.split_once('/').unwrap_or(("", facts.api_version));
        ResourceInfo {
            group,
            version,
            kind: facts.kind,
            plural: facts.plural,
            singular: facts.singular,
            short_names: facts.short_names,
            categories: &["all"],
            subresources: self.subresources(),
            ..ResourceInfo::NAMESPACED
        }
    }

    fn source(&self) -> Source {
        Kind::source(self)
    }

    fn job(&self) -> Option<&dyn Kind> {
        Some(self)
    }

    fn annotation_scopes(&self) -> &'static [Scope] {
        self.scopes()
    }

    fn actions(&self) -> Vec<Action> {
        let Some(path) = self.suspend_path() else { return Vec::new() };
        vec![Action::new("suspend").setting(path, true), Action::new("resume").setting(path, false)]
    }

    fn columns(&self) -> &'static [Column] {
        Kind::columns(self)
    }

    fn spec(&self) -> Option<&'static Object> {
        Some(Kind::spec(self))
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        // The kinds that are built into Kubernetes accept any object's name.
        let is_valid = if self.info().is_builtin() {
            JobName::new(name).map(drop)
        } else if is_dns1035_label(name) {
            Ok(())
        } else {
            Err(NameError::Label(name.to_owned()))
        };
        is_valid.map_err(InvalidName::Dns)
    }
}
