//! Saves a draft as a new version of an uploaded pipeline.

use muster_apiserver::audit;
use muster_apiserver::response::driver_status;
use muster_kinds::pipelines::Package;
use muster_model::ObjectKey;
use muster_state::{Object, State};
use muster_uploads::{
    MAX_NAME_CHARS, NewVersion, next_version_name, object_name, pipeline_manifest,
};
use serde_json::{Value, json};

use super::checks::{Finding, Severity};
use super::{Draft, Request};
use crate::pipelines::{described, versions};
use crate::run::BriefSpec;
use crate::subject::{Result, Subject};
use crate::submit::Outcome;

pub(super) const PIPELINES: &str = "pipelines.pipelines.kubeflow.org";
/// How often saving starts again because somebody else has created the same object meanwhile.
const MAX_ATTEMPTS: usize = 3;

/// Returns the name under which a draft is saved to this pipeline: its display name, if that leads
/// to it.
pub(super) fn name_of(key: &ObjectKey, pipeline: &Object) -> String {
    let display_name = BriefSpec::of(pipeline).display_name;
    if object_name(&display_name) == key.name { display_name } else { key.name.clone() }
}

impl Request<'_> {
    /// Responds with `saved`, with `problems`, or with a `conflict` if the pipeline has a newer
    /// version than the draft's `base`.
    pub(super) async fn save(self, draft: Draft) -> Result {
        let name = draft.name.trim();
        if name.is_empty() || name.chars().count() > MAX_NAME_CHARS {
            let message = format!("the pipeline needs a name of 1 to {MAX_NAME_CHARS} characters");
            return Ok(refusal(&[Finding::error(message)]));
        }
        let problems = self.check(&draft).await?;
        if problems.iter().any(|problem| problem.severity == Severity::Error) {
            return Ok(refusal(&problems));
        }

        let package = Package { pipeline: draft.pipeline, platform: draft.platform };
        for _ in 0..MAX_ATTEMPTS {
            if let Some(response) = self.add_version(name, draft.base.as_deref(), &package).await? {
                return Ok(response);
            }
        }
        Ok(refusal(&[Finding::error("somebody else keeps saving this pipeline; try again")]))
    }

    /// Returns `None` if somebody else was faster, so that the state must be read again.
    async fn add_version(
        self,
        name: &str,
        base: Option<&str>,
        package: &Package,
    ) -> Result<Option<Value>> {
        let state = self.context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
        let subject = self.pipeline_named(&state, name)?;
        subject.require(self.caller, "get")?;
        let existing = versions(&state, &subject.key());
        if let Some((key, newest)) = existing.first()
            && base != Some(&newest.uid.0)
        {
            audit::refused("");
            let version = described(key, newest);
            return Ok(Some(
                json!({"conflict": {"pipeline": subject.reference(), "version": version}}),
            ));
        }

        let names: Vec<String> =
            existing.iter().map(|(_, version)| BriefSpec::of(version).display_name).collect();
        let display_name = next_version_name(&names);
        let version = NewVersion {
            pipeline: &subject.name,
            display_name: &display_name,
            description: "",
            package,
        };

        let pipeline_uid = match subject.object(&state) {
            Ok(pipeline) => pipeline.uid.0.clone(),
            Err(_) => match self.create(pipeline_manifest(name), false).await? {
                Outcome::Written { uid, .. } => uid.0,
                refused => return Ok(unless_taken(refused)),
            },
        };
        match self.create(version.manifest(Some(&pipeline_uid)), false).await? {
            Outcome::Written { uid, .. } => {
                let version = json!({"uid": uid, "title": display_name});
                Ok(Some(json!({"saved": {"pipeline": subject.reference(), "version": version}})))
            }
            refused => Ok(unless_taken(refused)),
        }
    }

    /// Returns the pipeline that has this object name, or else the one that is derived from it.
    fn pipeline_named(self, state: &State, name: &str) -> Result<Subject> {
        let exact = Subject::new("Pipeline", self.namespace.as_str(), name)?;
        if exact.object(state).is_ok() {
            return Ok(exact);
        }
        Subject::new("Pipeline", self.namespace.as_str(), &object_name(name))
    }
}

fn refusal(problems: &[Finding]) -> Value {
    audit::refused("");
    json!({"problems": problems})
}

/// Returns the response for a refused write, unless the reason is that the object exists.
fn unless_taken(outcome: Outcome) -> Option<Value> {
    let Outcome::Refused { problems, is_name_taken: false } = outcome else { return None };
    let findings: Vec<Finding> =
        problems.into_iter().map(|problem| Finding::error(problem.message)).collect();
    Some(refusal(&findings))
}
