//! Validates a trial template by admitting the job that it would produce.

use std::collections::BTreeSet;

use muster_apimachinery::ResourceInfo;
use muster_model::{FieldPath, MetaField, ObjectMeta};
use serde_json::Value;

use crate::admission::{AdmitContext, AdmitJob, Admitted};
use crate::experiments::{
    Assignment, METADATA_REFERENCES, TemplateText, TrialName, TrialParameter, is_metadata_reference,
};
use crate::jobs::kinds::JOB_KINDS;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

pub(super) fn check(
    experiment: &JsonCursor<'_>,
    context: &AdmitContext,
    admit_job: AdmitJob,
    findings: &mut Findings,
) {
    let spec = experiment.field("spec");
    let template = spec.field("trialTemplate");
    if !template.is_set() {
        return findings.required(template.path(), missing_template_advice(&spec));
    }

    let primary = template.field("primaryContainerName");
    if primary.nonempty().is_none() {
        findings
            .required(primary.path(), "must be specified: the container that reports the metrics");
    }

    for name in ["successCondition", "failureCondition"] {
        let condition = template.field(name);
        if condition.nonempty().is_none() {
            let advice = "successCondition and failureCondition must be specified, as GJSON paths";
            findings.required(condition.path(), advice);
        }
    }

    if !template.field("trialParameters").is_set() {
        let advice = "must be specified; each names a parameter for the template";
        findings.required(template.field("trialParameters").path(), advice);
    }

    let job = template.field("trialSpec");
    let config_map = template.field("configMap");
    match (job.value(), config_map.is_set()) {
        (None, false) => {
            let advice =
                "spec.trialTemplate.trialSpec or spec.trialTemplate.configMap must be specified";
            findings.required(job.path(), advice);
        }
        (Some(_), true) => {
            let advice = "only one of spec.trialTemplate.trialSpec or spec.trialTemplate.configMap \
                can be specified";
            findings.forbidden(config_map.path(), advice);
        }
        (None, true) => {
            for field in ["configMapName", "configMapNamespace", "templatePath"] {
                let field = config_map.field(field);
                if field.nonempty().is_none() {
                    let advice =
                        "configMapName, configMapNamespace and templatePath must be specified";
                    findings.required(field.path(), advice);
                }
            }
        }
        (Some(_), false) => {}
    }

    // The text in a ConfigMap may come later; it is checked when the first trial is made.
    let text = job.value().map(TemplateText::Inline);
    let parameters = trial_parameters(&spec, text, findings);
    if let Some(job) = job.value() {
        check_job(experiment, job, &parameters, context, admit_job, findings);
    }
}

/// Returns the advice for a missing template, with an example.
fn missing_template_advice(spec: &JsonCursor<'_>) -> String {
    let names =
        spec.field("parameters").items().filter_map(|parameter| parameter.field("name").nonempty());
    let names: Vec<&str> = names.collect();
    let list = names.iter().map(|name| format!("    - {{name: {name}, reference: {name}}}\n"));
    let options = names.iter().map(|name| format!(", \"--{name}=${{trialParameters.{name}}}\""));
    format!(
        "must be specified: it says what a trial runs. For example:\n  trialTemplate:\n    \
         primaryContainerName: main\n    trialParameters:\n{}    trialSpec:\n      apiVersion: \
         batch/v1\n      kind: Job\n      spec:\n        template:\n          spec:\n            \
         restartPolicy: Never\n            containers:\n            - name: main\n              \
         image: python\n              command: [python, train.py{}]",
        list.collect::<String>(),
        options.collect::<String>()
    )
}

/// Checks that the trial parameters match the template and the search space.
fn trial_parameters(
    spec: &JsonCursor<'_>,
    template: Option<TemplateText<'_>>,
    findings: &mut Findings,
) -> Vec<TrialParameter> {
    let entries = spec.field("trialTemplate").field("trialParameters");
    let known: Vec<&str> = spec
        .field("parameters")
        .items()
        .filter_map(|parameter| parameter.field("name").text())
        .collect();

    let used = template.map(|template| template.names());
    let mut names = BTreeSet::new();
    let mut references = BTreeSet::new();
    let mut found = Vec::new();
    for parameter in entries.items() {
        let name = parameter.field("name");
        let reference = parameter.field("reference");
        let (Some(name_text), Some(reference_text)) = (name.nonempty(), reference.nonempty())
        else {
            let empty = if name.nonempty().is_none() { &name } else { &reference };
            findings.required(empty.path(), "name and reference must be specified");
            continue;
        };

        if name_text.contains(['{', '}']) {
            findings.invalid(name.path(), name_text, "name must not contain '{' or '}'");
        }
        if !names.insert(name_text) {
            findings.duplicate(name.path(), name_text, "each parameter needs a name of its own");
        }

        if !references.insert(reference_text) {
            let advice = "each is referred to once; use its placeholder several times instead";
            findings.duplicate(reference.path(), reference_text, advice);
        }

        // An architecture search has no `spec.parameters` and uses its own names.
        let is_known = known.is_empty() || known.contains(&reference_text);
        if !is_metadata_reference(reference_text) && !is_known {
            let known = known.join(", ");
            let advice = format!(
                "does not exist in spec.parameters ({known}); it can also be {METADATA_REFERENCES}"
            );
            findings.invalid(reference.path(), reference_text, advice);
        }

        if used.as_ref().is_some_and(|used| !used.contains(name_text)) {
            let advice = format!(
                "spec.trialTemplate does not use it; write ${{trialParameters.{name_text}}} where \
                 its value belongs"
            );
            findings.invalid(name.path(), name_text, advice);
        }

        let name = name_text.to_owned();
        let reference = reference_text.to_owned();
        found.push(TrialParameter { name, reference });
    }

    for name in used.iter().flatten().filter(|name| !names.contains(&&***name)) {
        let advice =
            format!("spec.trialTemplate uses ${{trialParameters.{name}}}, which is not defined");
        findings.invalid(entries.path(), name.as_str(), advice);
    }

    if entries.is_set() {
        for parameter in spec.field("parameters").items() {
            let name = parameter.field("name");
            if let Some(text) = name.nonempty().filter(|text| !references.contains(text)) {
                let advice = "no entry of spec.trialTemplate.trialParameters refers to it, so that no \
                trial would see its value";
                findings.invalid(name.path(), text, advice);
            }
        }
    }

    found
}

/// Checks the job that a trial would be, with the first value of each parameter.
fn check_job(
    experiment: &JsonCursor<'_>,
    template: &Value,
    parameters: &[TrialParameter],
    context: &AdmitContext,
    admit_job: AdmitJob,
    findings: &mut Findings,
) {
    let spec = experiment.field("spec");
    let path = spec.field("trialTemplate").field("trialSpec").path().clone();
    for field in [MetaField::Name, MetaField::Namespace] {
        if template.meta(field).as_str().is_some_and(|text| !text.is_empty()) {
            let advice =
                "metadata.name and metadata.namespace in spec.trialTemplate must be omitted";
            findings.forbidden(&path.field("metadata").field(field.key()), advice);
        }
    }

    let text = |node: JsonCursor<'_>| node.text().unwrap_or_default().to_owned();
    let given = experiment.field("metadata");
    let namespace = text(given.field("namespace"));
    let namespace = if namespace.is_empty() { context.namespace.to_string() } else { namespace };
    let name = format!("{}-bcdfghjk", text(given.field("name")));
    let trial = TrialName { namespace: &namespace, name: &name };
    let known = spec.field("parameters").items().map(|parameter| sample_assignment(&parameter));
    let assignments: Vec<Assignment> = known.chain(dummy_assignments(parameters)).collect();
    let job = match TemplateText::Inline(template).job(parameters, &assignments, trial, None) {
        Ok(job) => job,
        Err(error) => return findings.invalid(&path, Value::Null, error.to_string()),
    };

    let Some(admission) = admit_job(&job, context) else {
        let kinds: BTreeSet<String> =
            JOB_KINDS.iter().map(|kind| kind_name(&kind.info())).collect();
        let kinds: Vec<String> = kinds.into_iter().collect();
        let advice = format!("a trial has to be a job of one of these kinds: {}", kinds.join(", "));
        return findings.invalid(&path.field("kind"), template["kind"].clone(), advice);
    };

    let rebase = |found: FieldPath| found.within(&path);
    match admission {
        Ok(job) => {
            let containers = || job.gang.roles.iter().flat_map(|role| &role.pod.containers);
            let primary = spec.field("trialTemplate").field("primaryContainerName");
            if let Some(name) = primary.nonempty()
                && !containers().any(|container| container.name == name)
            {
                let names: BTreeSet<&str> =
                    containers().map(|container| &*container.name).collect();
                let names: Vec<&str> = names.into_iter().collect();
                let advice = format!(
                    "the template has no container of that name; it has {}",
                    names.join(", ")
                );
                findings.invalid(primary.path(), name, advice);
            }

            check_primary(&spec, &job, findings);
            findings.absorb(Findings::of(Vec::new(), job.warnings), rebase);
        }
        Err(errors) => findings.absorb(Findings::of(errors, Vec::new()), rebase),
    }
}

fn kind_name(info: &ResourceInfo) -> String {
    match info.group {
        "" => format!("{} ({})", info.kind, info.version),
        group => format!("{} ({group}/{})", info.kind, info.version),
    }
}

/// Reports what cannot work with the containers of the job.
fn check_primary(spec: &JsonCursor<'_>, job: &Admitted, findings: &mut Findings) {
    let primary = spec.field("trialTemplate").field("primaryContainerName");
    let collector = spec.field("metricsCollectorSpec").field("collector");
    let custom = collector.field("customCollector").field("name");
    let pods = || job.gang.roles.iter().map(|role| &role.pod);
    let has = |name: &str| pods().flat_map(|pod| &pod.containers).any(|other| other.name == name);
    if let Some(name) = custom.text().filter(|name| has(name)) {
        findings.duplicate(custom.path(), name, "the trial's pod has a container of that name");
    }
    if let Some(name) = primary.text().filter(|name| has(name))
        && pods().all(|pod| pod.main_container().name != name)
    {
        let note = "metrics are read from the main container of the pod, which is another one";
        findings.note(primary.path(), note);
    }
}

/// Returns a valid sample value for a parameter.
fn sample_assignment(parameter: &JsonCursor<'_>) -> Assignment {
    let space = parameter.field("feasibleSpace");
    let listed = space.field("list").items().find_map(|item| item.text());
    let value = space.field("min").nonempty().or(listed).unwrap_or("1");
    let name = parameter.field("name").text().unwrap_or_default();
    Assignment { name: name.to_owned(), value: value.to_owned() }
}

/// Returns dummy values, for parameters without a known range as in an architecture search.
fn dummy_assignments(parameters: &[TrialParameter]) -> impl Iterator<Item = Assignment> {
    let value = || "test-value".to_owned();
    parameters
        .iter()
        .map(move |parameter| Assignment { name: parameter.reference.clone(), value: value() })
}
