//! Finds the object that a name on the command line stands for. The rules are in
//! `docs/reference/object-names.md`.

mod choice;
mod replica;
mod suggestion;

use futures_util::future::try_join_all;
use muster_client::{Client, JobPhases as _, api};
use muster_kinds::experiments::{EXPERIMENTS, TRIALS};
use muster_kinds::notebooks::NOTEBOOKS;
use muster_kinds::pipelines::{RECURRING, RUNS, RunState};
use muster_kinds::serving::SERVICES;
use muster_model::ErrorCode;
use serde::Deserialize;
use serde_json::Value;

use self::choice::{Candidate, Choice, choose, list};
pub(crate) use self::replica::{Replica, best_trial, notebook_pod, replica, replica_of};
pub(crate) use self::suggestion::suggesting_job;
use crate::args::Global;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::print_message;
use crate::target::{Target, get_request, is_job, is_type, list_of};

/// A sort of object that a name can stand for without its kind, in the order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    /// Jobs of all kinds.
    Job,
    Service,
    Notebook,
    /// The pod of one of a job's replicas.
    Replica,
    Experiment,
    /// Pipeline runs, which also go by their id and display name.
    Run,
    Schedule,
    Trial,
}

/// What a command does with an object, which decides how an ambiguous name is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    /// The command only prints, so it may take the likeliest object.
    Show,
    /// The command takes a job of that name, or else the only object that has it.
    Use,
    /// As [`Self::Use`], for a command that needs a running program. A job that has ended counts
    /// only if nothing else has the name.
    Connect,
    /// The command takes a job, or an object with its kind and its own name. Otherwise, repeating
    /// it would delete a namesake.
    Delete,
}

impl Family {
    pub(crate) const ALL: &[Self] = &[
        Self::Job,
        Self::Service,
        Self::Notebook,
        Self::Replica,
        Self::Experiment,
        Self::Run,
        Self::Schedule,
        Self::Trial,
    ];

    /// Returns the type by which the API knows the objects.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Self::Job => "",
            Self::Service => SERVICES,
            Self::Notebook => NOTEBOOKS,
            Self::Replica => "pods",
            Self::Experiment => EXPERIMENTS,
            Self::Run => RUNS,
            Self::Schedule => RECURRING,
            Self::Trial => TRIALS,
        }
    }

    /// Whether the kind of a target belongs to the family. No kind stands for a job.
    pub(crate) fn includes(self, target: &Target) -> bool {
        match self {
            Self::Job => is_job(&target.kind),
            _ => is_type(&target.kind, self.resource()),
        }
    }
}

/// Returns the target with the kind and the name of the object that it stands for. If there is no
/// such object, the target is unchanged, and the command's own request reports that.
///
/// # Errors
/// If the name is ambiguous, or belongs only to an object that the command does not apply to.
pub(crate) async fn resolve(
    client: &Client,
    global: &Global,
    target: Target,
    intent: Intent,
    families: &[Family],
) -> Result<Target, Failure> {
    Ok(find(client, global, &target, intent, families).await?.unwrap_or(target))
}

/// Like [`resolve`], but returns `None` where that leaves the target unchanged.
pub(crate) async fn find(
    client: &Client,
    global: &Global,
    target: &Target,
    intent: Intent,
    families: &[Family],
) -> Result<Option<Target>, Failure> {
    let lookup = Lookup { client, namespace: &global.namespace, name: &target.name };
    let has_kind = !target.kind.is_empty();
    let may_be_alias = Family::Run.includes(target) && intent != Intent::Delete;
    let candidates = if !has_kind {
        match lookup.candidates(families).await {
            // The name may belong to a job that the user cannot see, so no namesake may stand in.
            Err(failure) if failure.code() == Some(ErrorCode::PERMISSION_DENIED) => {
                return Ok(None);
            }
            found => found?,
        }
    } else if may_be_alias && lookup.exact(Family::Run).await?.is_none() {
        lookup.runs_by_alias().await?
    } else {
        return Ok(None);
    };

    let name = &target.name;
    match choose(name, candidates, intent) {
        Choice::Nothing => {
            if !has_kind && families.contains(&Family::Job) {
                lookup.refuse_other_families(families).await?;
            }
            Ok(None)
        }
        Choice::Chosen { chosen, others } => {
            if !others.is_empty() {
                let others = list(&others);
                print_message(format!("{name} is ambiguous: using {chosen}, not {others}"));
            } else if chosen.name != *name {
                print_message(format!("using pipeline run \"{}\"", chosen.name));
            } else if chosen.family == Family::Service && intent != Intent::Show {
                // A service often outlives the job whose name it has.
                print_message(format!("there is no job {name}: using {chosen}"));
            }
            Ok(Some(Target { kind: chosen.family.resource().to_owned(), name: chosen.name }))
        }
        Choice::Ambiguous(candidates) => {
            let message = format!("{name} is ambiguous; write {}", list(&candidates));
            Err(Failure::refused(ErrorCode::AMBIGUOUS_NAME, message))
        }
        Choice::NeedsKind(candidates) => Err(lookup.no_job(&format!(
            "other objects are deleted only with their kind: write {}",
            list(&candidates)
        ))),
    }
}

/// Resolves the name in a command that applies only to jobs.
pub(crate) async fn job(
    client: &Client,
    global: &Global,
    target: Target,
) -> Result<Target, Failure> {
    resolve(client, global, target, Intent::Use, &[Family::Job]).await
}

/// Resolves `NAME` or `KIND/NAME` in a command that applies to only one family, and returns the
/// name.
pub(crate) async fn name_in(
    client: &Client,
    global: &Global,
    text: &str,
    intent: Intent,
    family: Family,
) -> Result<String, Failure> {
    let mut target = Target::parse(text);
    let is_other_kind = !target.kind.is_empty() && !family.includes(&target);
    if is_other_kind && family != Family::Run {
        let message = format!("this command applies to {}, not to {text}", family.resource());
        return Err(Failure::usage(message));
    }
    if is_other_kind {
        // The display name of a run may contain a slash.
        target = Target { kind: String::new(), name: text.to_owned() };
    }
    Ok(resolve(client, global, target, intent, &[family]).await?.name)
}

/// The search for one name.
struct Lookup<'l> {
    client: &'l Client,
    namespace: &'l str,
    name: &'l str,
}

/// A run without its pipeline, which may be large.
#[derive(Deserialize)]
struct BriefRun {
    metadata: RunMetadata,
    /// Not typed, so that a run with an unreadable status can still be named.
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RunMetadata {
    name: String,
    creation_timestamp: String,
}

impl BriefRun {
    fn into_candidate(self) -> Candidate {
        let state = self.status["state"].as_str().and_then(RunState::named);
        Candidate {
            family: Family::Run,
            kind: "pipelinerun".to_owned(),
            name: self.metadata.name,
            created: Some(self.metadata.creation_timestamp),
            has_ended: state.is_some_and(RunState::is_final),
        }
    }
}

impl Lookup<'_> {
    /// Returns the objects of these families that go by the name.
    async fn candidates(&self, families: &[Family]) -> Result<Vec<Candidate>, Failure> {
        let found = try_join_all(families.iter().map(|family| self.exact(*family))).await?;
        let mut candidates: Vec<Candidate> = found.into_iter().flatten().collect();

        // Finding a display name takes a scan of all runs.
        let has_only_runs = candidates.iter().all(|candidate| candidate.family == Family::Run);
        if families.contains(&Family::Run) && has_only_runs {
            let mut runs = self.runs_by_alias().await?;
            runs.retain(|run| run.name != self.name || candidates.is_empty());
            candidates.extend(runs);
        }
        Ok(candidates)
    }

    /// Returns the object of a family that has exactly this name. Missing rights are an error only
    /// for jobs.
    async fn exact(&self, family: Family) -> Result<Option<Candidate>, Failure> {
        let request = get_request(family.resource(), self.namespace, self.name);
        let object = match self.client.get(request).await {
            Ok(object) => object,
            Err(error)
                if family == Family::Job && error.code() == Some(ErrorCode::PERMISSION_DENIED) =>
            {
                return Err(error.into());
            }
            Err(error) if rules_out(&error) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        if family == Family::Run {
            return Ok(Some(decode::<BriefRun>(&object.json)?.into_candidate()));
        }

        Ok(Some(Candidate {
            family,
            kind: object.r#ref.unwrap_or_default().kind.to_lowercase(),
            name: self.name.to_owned(),
            created: None,
            has_ended: object.summary.is_some_and(|summary| summary.is_finished()),
        }))
    }

    /// Returns the runs that have the name as their id or display name.
    async fn runs_by_alias(&self) -> Result<Vec<Candidate>, Failure> {
        // An unset variable in a script must not select the runs without a display name.
        if self.name.is_empty() {
            return Ok(Vec::new());
        }

        let request = api::ListRequest { alias: self.name.into(), ..list_of(RUNS, self.namespace) };
        let listed = match self.client.list(request).await {
            Ok(listed) => listed.items,
            Err(error) if rules_out(&error) => Vec::new(),
            Err(error) => return Err(error.into()),
        };

        let mut runs = Vec::new();
        for object in listed {
            runs.push(decode::<BriefRun>(&object.json)?.into_candidate());
        }
        Ok(runs)
    }

    /// Fails if an object outside `families` has the name. Experiments and trials are left to the
    /// coordinator, which says where their jobs are.
    async fn refuse_other_families(&self, families: &[Family]) -> Result<(), Failure> {
        let mut others =
            vec![Family::Service, Family::Notebook, Family::Replica, Family::Run, Family::Schedule];
        others.retain(|family| !families.contains(family));

        let found = self.candidates(&others).await?;
        if found.is_empty() {
            return Ok(());
        }
        Err(self.no_job(&format!("this command does not apply to {}", list(&found))))
    }

    fn no_job(&self, advice: &str) -> Failure {
        let Self { name, namespace, .. } = self;
        let message = format!("job {name} not found in namespace {namespace}; {advice}");
        Failure::not_found(message)
    }
}

/// Whether an error means that the user cannot have meant an object of the requested kind: there is
/// none, the name is invalid for it, the user may not see it, or the coordinator does not know it.
pub(crate) fn rules_out(error: &muster_client::Error) -> bool {
    error.is_not_found()
        || matches!(
            error.code(),
            Some(
                ErrorCode::INVALID_MANIFEST
                    | ErrorCode::PERMISSION_DENIED
                    | ErrorCode::UNKNOWN_KIND
            )
        )
}
