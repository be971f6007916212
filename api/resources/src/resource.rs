//! The trait that every API resource implements: names, fields, validation and columns.
//!
//! A resource is one file plus one line in the registry ([`crate::Resource`]). Most methods have a
//! default. A job kind implements [`Kind`] instead, which also makes it a resource.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::Scope;
use muster_model::{
    JobKind, JobName, NameError, ResourceName, is_dns1035_label, is_dns1123_subdomain,
};
use serde_json::Value;
use thiserror::Error;

use crate::action::Action;
use crate::admission::{AdmitContext, AdmitJob};
use crate::jobs::kind::Kind;
use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema::{Field, Object};
use crate::source::Source;

/// The names and static properties of an API resource.
pub(crate) struct Properties {
    /// The resource's names and verbs.
    pub(crate) info: ResourceInfo,
    /// Where the objects come from.
    pub(crate) source: Source,
    /// Who may read and change the objects.
    pub(crate) access: Access,
    /// The columns that `kubectl get` and `muster get` show.
    pub(crate) columns: &'static [Column],
    /// The fields of `spec`, if it has one. They are checked, and shown by `kubectl explain`.
    pub(crate) spec: Option<&'static Object>,
    /// The top-level fields other than `metadata`, `spec` and `status`.
    pub(crate) fields: &'static [Field],
    /// Whether the objects are or create jobs. Such jobs start in the directory that the object was
    /// submitted from.
    pub(crate) starts_jobs: bool,
    /// Which of Muster's annotations have an effect on its objects.
    pub(crate) annotation_scopes: &'static [Scope],
    /// Whether the built-in objects cannot be overridden.
    pub(crate) keeps_shipped: bool,
}

impl Properties {
    /// What most resources have in common. Each resource sets its names.
    pub(crate) const DEFAULT: Self = Self {
        info: ResourceInfo::NAMESPACED,
        source: Source::Stored,
        access: Access::Ordinary,
        columns: &[Column::NAME, Column::AGE],
        spec: None,
        fields: &[],
        starts_jobs: false,
        annotation_scopes: &[],
        keeps_shipped: false,
    };
}

/// The definition of an API resource.
pub(crate) trait Definition: Sync {
    fn properties(&self) -> Properties;

    /// The resource's names and verbs.
    fn info(&self) -> ResourceInfo {
        self.properties().info
    }

    /// The job kind, if the objects are jobs.
    fn job(&self) -> Option<&dyn Kind> {
        None
    }

    /// Validates the name of an object.
    ///
    /// # Errors
    /// The rule that the name violates.
    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        if is_dns1123_subdomain(name) { Ok(()) } else { Err(InvalidName::Subdomain) }
    }

    /// Validates what the schema cannot express.
    fn check(&self, _object: &JsonCursor<'_>, _to: &mut Findings) {}

    /// Like [`Self::check`], for validation that needs the admission context.
    fn check_in(
        &self,
        object: &JsonCursor<'_>,
        _context: &AdmitContext,
        _admit_job: AdmitJob,
        findings: &mut Findings,
    ) {
        self.check(object, findings);
    }

    /// Validates what is required only of values that are being set. `stored` is the manifest that
    /// an update replaces.
    fn check_new_values(&self, _stored: Option<&Value>, _new: &Value, _to: &mut Findings) {}

    /// Whether an update may keep what the stored object has, although [`Self::check_in`] refuses
    /// it by now. Otherwise an object could not be stopped once something that it names is gone.
    fn tolerates_stored_errors(&self, _stored: &Value, _new: &Value) -> bool {
        true
    }

    /// What users can do to an object besides editing and deleting it.
    fn actions(&self) -> Vec<Action> {
        Vec::new()
    }

    /// Returns what to validate in place of the update `new`, if it holds leftovers of the stored
    /// form.
    fn prepare_change(&self, _stored: &Value, _new: &Value) -> Option<Value> {
        None
    }

    /// Rejects changes of immutable fields. Both objects are in stored form, and the old one
    /// includes its status.
    fn check_change(&self, _old: &JsonCursor<'_>, _new: &JsonCursor<'_>, _to: &mut Findings) {}

    /// Converts an accepted object, whose status is already removed, to its stored form.
    fn normalize(&self, _object: &mut Value) {}

    /// Adds the fields that are displayed but not stored.
    fn show(&self, _object: &mut Value, _view: &ObjectView<'_>) {}

    /// Returns the limits that an accepted quota sets in its namespace, or `None` for
    /// other resources.
    fn limits(&self, _object: &Value) -> Option<Vec<(QuotaResource, u64)>> {
        None
    }

    /// The built-in objects. A stored object with the same name overrides one.
    fn shipped(&self, _resources: &[&dyn Definition]) -> Vec<Value> {
        Vec::new()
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
    /// The message is Katib's.
    #[error(
        "name must consist of lower case alphanumeric characters or '-', start with an alphabetic \
         character, and end with an alphanumeric character (e.g. 'my-name', or 'abc-123')"
    )]
    Experiment,
    #[error("name must have at most {limit} characters")]
    TooLong { limit: usize },
}

/// Checks that a name is a DNS label of at most `limit` characters.
pub(crate) fn check_label_name(name: &str, limit: usize) -> Result<(), InvalidName> {
    if name.len() > limit {
        return Err(InvalidName::TooLong { limit });
    }
    let label = is_dns1035_label(name).then_some(());
    label.ok_or_else(|| InvalidName::Dns(NameError::Label(name.to_owned())))
}

/// Who may read and change the objects of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Viewers may read, editors may change.
    Ordinary,
    /// Viewers may not read them; editors may.
    Confidential,
    /// Viewers may read them. Only admins of the whole cluster may change them, because they limit
    /// a namespace.
    Limiting,
    /// Everybody with a role in some namespace may read them. Only admins of the whole cluster may
    /// change them.
    Public,
    /// Only admins have access, because these objects control permissions.
    AdminOnly,
}

/// A quantity that a quota can limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaResource {
    /// The sum of all pods' requests.
    Requests(ResourceName),
    /// The sum of all pods' limits.
    Limits(ResourceName),
    /// The number of pods.
    Pods,
    /// The number of jobs of a kind.
    Jobs(JobKind),
}

impl<K: Kind> Definition for K {
    fn properties(&self) -> Properties {
        let kind_info = self.kind_info();
        let (group, version) =
            kind_info.api_version.split_once('/').unwrap_or(("", kind_info.api_version));
        let info = ResourceInfo {
            group,
            version,
            kind: kind_info.kind,
            plural: kind_info.plural,
            singular: kind_info.singular,
            short_names: kind_info.short_names,
            categories: &["all"],
            subresources: kind_info.subresources,
            ..ResourceInfo::NAMESPACED
        };
        Properties {
            info,
            source: kind_info.source,
            columns: kind_info.columns,
            spec: Some(kind_info.spec),
            starts_jobs: true,
            annotation_scopes: kind_info.scopes,
            ..Properties::DEFAULT
        }
    }

    fn job(&self) -> Option<&dyn Kind> {
        Some(self)
    }

    fn actions(&self) -> Vec<Action> {
        let Some(path) = self.kind_info().suspend_path else { return Vec::new() };
        vec![Action::new("suspend").setting(path, true), Action::new("resume").setting(path, false)]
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
