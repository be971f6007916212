//! `muster-operator check`: what is missing in a cluster, or in the operator's way.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use muster_kinds::Resource;
use muster_model::ObjectMeta;
use muster_operator_core::{VOLCANO, api_path, items};
use serde::Serialize;
use serde_json::{Value, json};

use crate::Error;
use crate::api::{Api, ApiError};
use crate::options::Options;

/// The first release of Kubernetes in which scheduling gates and admission policies are stable.
const MIN_MINOR_VERSION: u32 = 30;

/// Parts of the names of upstream's Deployments, and of the Services of their webhooks.
const UPSTREAM_OPERATORS: [&str; 3] =
    ["training-operator", "mpi-operator", "trainer-controller-manager"];

/// The finalizer that Kubeflow Trainer 2.0 to 2.2 puts on a runtime that TrainJobs use.
const UPSTREAM_FINALIZER: &str = "trainer.kubeflow.org/resource-in-use";

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Check the permissions of this user, such as system:serviceaccount:NAMESPACE:NAME [default:
    /// your own].
    #[arg(long = "as", value_name = "USER")]
    user: Option<String>,
    /// The format of the result.
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: Format,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Text,
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// Some jobs or features do not work, or it could not be checked.
    Warning,
    /// The operator does not work.
    Problem,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    subject: &'static str,
    message: String,
}

/// Verbs on one resource that the operator needs.
struct Need {
    group: &'static str,
    /// With its subresource after a slash.
    resource: String,
    verbs: &'static [&'static str],
    /// `None` for the whole cluster.
    namespace: Option<String>,
    /// `None` for all objects.
    name: Option<String>,
    /// What does not work without it; `None` if nothing works.
    purpose: Option<&'static str>,
}

struct Check<'a> {
    api: &'a Api,
    arguments: &'a Arguments,
    findings: Vec<Finding>,
}

pub(crate) async fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    let api = Api::connect(None).await?;
    let mut check = Check { api: &api, arguments, findings: Vec::new() };
    check.version().await?;
    let served = check.kinds().await?;
    check.permissions(&Api::connect(arguments.user.as_deref()).await?, &served).await?;
    check.other_operators().await?;
    if let Some(jobs) = served.iter().find(|resource| resource.info().kind == "TrainJob") {
        check.runtimes(&jobs.info().api_version()).await?;
        check.finalizers(&jobs.info().api_version()).await?;
    }
    let findings = check.findings;
    match arguments.output {
        Format::Json => println!("{:#}", json!({"findings": findings})),
        Format::Text => {
            for Finding { level, subject, message } in &findings {
                println!("{:<8} {subject:<12} {message}", format!("{level:?}").to_lowercase());
            }
        }
    }
    let has_problem = findings.iter().any(|finding| finding.level == Level::Problem);
    Ok(if has_problem { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn is_upstream(name: &str) -> bool {
    UPSTREAM_OPERATORS.iter().any(|part| name.contains(part))
}

impl Check<'_> {
    fn add(&mut self, level: Level, subject: &'static str, message: String) {
        self.findings.push(Finding { level, subject, message });
    }

    async fn version(&mut self) -> Result<(), ApiError> {
        let version = self.api.get("/version").await?.unwrap_or_default();
        let minor = text(&version["minor"]).trim_end_matches('+').parse::<u32>();
        let name = format!("Kubernetes {}", text(&version["gitVersion"]));
        match minor {
            Ok(..MIN_MINOR_VERSION) => {
                self.add(
                    Level::Problem,
                    "version",
                    format!("{name} is too old; the operator needs 1.{MIN_MINOR_VERSION}"),
                );
            }
            _ => self.add(Level::Ok, "version", name),
        }
        Ok(())
    }

    async fn serves(&self, api_version: &str, plural: &str) -> Result<bool, ApiError> {
        let list = self.api.get(&format!("/apis/{api_version}")).await?.unwrap_or_default();
        Ok(items(&list["resources"]).any(|resource| resource["name"] == plural))
    }

    /// The API of the PodGroups that the operator creates.
    fn pod_group_api(&self) -> Option<(&'static str, &'static str)> {
        match self.arguments.options.settings().gang_scheduler?.as_str() {
            VOLCANO => Some(("scheduling.volcano.sh", "v1beta1")),
            _ => Some(("scheduling.x-k8s.io", "v1alpha1")),
        }
    }

    /// Returns the resources that would run.
    async fn kinds(&mut self) -> Result<Vec<Resource>, ApiError> {
        let options = &self.arguments.options;
        let mut served = Vec::new();
        let mut missing = Vec::new();
        'kinds: for versions in options.kinds() {
            for &resource in &versions {
                if self.serves(&resource.info().api_version(), resource.info().plural).await? {
                    served.push(resource);
                    continue 'kinds;
                }
            }
            missing.push(versions[0].info().kind);
        }

        if !served.is_empty() {
            let names: Vec<String> = served
                .iter()
                .map(|resource| format!("{} {}", resource.info().kind, resource.info().version))
                .collect();
            self.add(Level::Ok, "CRDs", names.join(", "));
        }

        if !missing.is_empty() {
            let is_needed = served.is_empty() || !options.enable_scheme.is_empty();
            let message = format!(
                "missing for {}; install upstream's, or run `muster-operator crds | kubectl apply \
                 --server-side -f -`",
                missing.join(", ")
            );
            self.add(if is_needed { Level::Problem } else { Level::Warning }, "CRDs", message);
        }

        if let Some((group, version)) = self.pod_group_api()
            && !self.serves(&format!("{group}/{version}"), "podgroups").await?
        {
            let message = format!(
                "missing for podgroups.{group}; install the scheduler, or omit \
                 --gang-scheduler-name"
            );
            self.add(Level::Problem, "CRDs", message);
        }

        Ok(served)
    }

    fn needs(&self, served: &[Resource]) -> Vec<Need> {
        let options = &self.arguments.options;
        let need = |group: &'static str,
                    resource: &str,
                    verbs: &'static [&'static str],
                    purpose: Option<&'static str>| Need {
            group,
            resource: resource.to_owned(),
            verbs,
            namespace: options.namespace.clone(),
            name: None,
            purpose,
        };

        let mut needs = vec![
            need("", "pods", &["get", "list", "watch", "create", "patch", "delete"], None),
            need("", "services", &["get", "create", "delete"], None),
            need("", "events", &["create"], Some("events")),
            Need {
                namespace: None,
                ..need("", "nodes", &["get", "list", "watch"], Some("noticing lost nodes"))
            },
        ];

        if options.leader_elect {
            let of_account =
                self.arguments.user.as_deref().and_then(|user| {
                    user.strip_prefix("system:serviceaccount:")?.split(':').next()
                });
            let namespace = options
                .leader_election_namespace
                .as_deref()
                .or(of_account)
                .unwrap_or(self.api.own_namespace());
            let leases = need("coordination.k8s.io", "leases", &["get", "create", "update"], None);
            let name = Some(options.leader_election_id.clone());
            needs.push(Need { namespace: Some(namespace.to_owned()), name, ..leases });
        }

        if let Some((group, _)) = self.pod_group_api() {
            needs.push(need(group, "podgroups", &["get", "create", "patch", "delete"], None));
        }
        for info in served.iter().map(|resource| resource.info()) {
            needs.extend([
                need(info.group, info.plural, &["get", "list", "watch", "patch", "delete"], None),
                need(info.group, &format!("{}/status", info.plural), &["patch"], None),
                need(info.group, &format!("{}/finalizers", info.plural), &["update"], None),
            ]);

            let written = &["get", "create", "patch"];
            match (info.kind, info.version) {
                ("TrainJob", _) => {
                    let purpose = Some("TrainJobs");
                    needs.extend([
                        need(info.group, "trainingruntimes", &["get"], purpose),
                        Need {
                            namespace: None,
                            ..need(info.group, "clustertrainingruntimes", &["get"], purpose)
                        },
                        need("jobset.x-k8s.io", "jobsets", &["get", "delete"], purpose),
                        need("", "configmaps", written, purpose),
                        need(
                            "",
                            "persistentvolumeclaims",
                            &["get", "create"],
                            Some("TrainJobs with claims"),
                        ),
                        need("", "secrets", &["create"], Some("TrainJobs with MPI")),
                    ]);
                }
                ("MPIJob", "v1") => {
                    let rbac = "rbac.authorization.k8s.io";
                    let purpose = Some("MPIJobs");
                    needs.extend([
                        need("", "configmaps", written, purpose),
                        need("", "serviceaccounts", written, purpose),
                        need(rbac, "roles", written, purpose),
                        need(rbac, "rolebindings", written, purpose),
                        need("", "pods/exec", &["get", "create"], purpose),
                    ]);
                }
                ("MPIJob", _) => needs.extend([
                    need("", "configmaps", written, Some("MPIJobs")),
                    need("", "secrets", &["create"], Some("MPIJobs")),
                    need("batch", "jobs", &["get", "delete"], Some("MPIJobs")),
                ]),
                _ => {}
            }
        }

        needs
    }

    async fn permissions(
        &mut self,
        as_operator: &Api,
        served: &[Resource],
    ) -> Result<(), ApiError> {
        let user = self.arguments.user.as_deref().unwrap_or("this account");
        let count = self.findings.len();
        for need in self.needs(served) {
            let answers =
                join_all(need.verbs.iter().map(|verb| is_allowed(as_operator, &need, verb))).await;
            let answers = answers.into_iter().collect::<Result<Vec<bool>, _>>()?;
            let denied: Vec<&str> = need
                .verbs
                .iter()
                .zip(answers)
                .filter(|(_, is_allowed)| !is_allowed)
                .map(|(verb, _)| *verb)
                .collect();
            if denied.is_empty() {
                continue;
            }

            let place = need
                .namespace
                .map_or("in the cluster".to_owned(), |name| format!("in namespace {name}"));
            let sentence =
                format!("{user} may not {} {} {place}", denied.join(", "), need.resource);
            match need.purpose {
                Some(purpose) => self.add(
                    Level::Warning,
                    "permissions",
                    format!("{sentence}, which is needed for {purpose}"),
                ),
                None => self.add(Level::Problem, "permissions", sentence),
            }
        }

        if self.findings.len() == count {
            self.add(Level::Ok, "permissions", format!("{user} has all that the operator needs"));
        }
        Ok(())
    }

    /// Reports the objects for which `describe` has a sentence, or warns if they cannot be listed.
    async fn report(
        &mut self,
        api_version: &str,
        plural: &str,
        describe: fn(&Value) -> Option<String>,
    ) -> Result<(), ApiError> {
        let mut sentences = Vec::new();
        let collection = api_path(api_version, None, plural);
        match self
            .api
            .list(&collection, "", &mut |object| sentences.extend(describe(&object)))
            .await
        {
            Err(error) if error.is(ApiError::FORBIDDEN) => {
                self.add(
                    Level::Warning,
                    "operators",
                    format!("not checked, because this account may not list {plural}"),
                );
            }
            result => drop(result?),
        }

        // With a part of the work only, the operator may be meant to run beside upstream's.
        let options = &self.arguments.options;
        let has_all_work = options.namespace.is_none() && options.enable_scheme.is_empty();
        for sentence in sentences {
            self.add(
                if has_all_work { Level::Problem } else { Level::Warning },
                "operators",
                sentence,
            );
        }

        Ok(())
    }

    async fn other_operators(&mut self) -> Result<(), ApiError> {
        let count = self.findings.len();
        self.report("apps/v1", "deployments", |deployment| {
            let namespace = deployment.namespace().unwrap_or_default();
            let name = deployment.name();
            (is_upstream(name) && deployment["spec"]["replicas"] != 0).then(|| {
                format!(
                    "{name} must not run the same jobs; run `kubectl -n {namespace} scale \
                    deployment {name} --replicas=0`"
                )
            })
        })
        .await?;

        for plural in ["validatingwebhookconfigurations", "mutatingwebhookconfigurations"] {
            self.report("admissionregistration.k8s.io/v1", plural, |configuration| {
                let name = configuration.name();
                let mut webhooks = items(&configuration["webhooks"]);
                webhooks
                    .any(|webhook| is_upstream(text(&webhook["clientConfig"]["service"]["name"])))
                    .then(|| {
                        format!(
                            "the webhook configuration {name} refuses every change of a job while \
                        upstream's operator is stopped; delete it"
                        )
                    })
            })
            .await?;
        }

        if self.findings.len() == count {
            self.add(
                Level::Ok,
                "operators",
                "no other training operator, and no webhook of one".to_owned(),
            );
        }

        Ok(())
    }

    /// Warns if the cluster has no runtime, without which `TrainerClient` cannot create a job.
    async fn runtimes(&mut self, api_version: &str) -> Result<(), ApiError> {
        const PLURAL: &str = "clustertrainingruntimes";
        let mut names = Vec::new();
        if self.serves(api_version, PLURAL).await? {
            let mut collect = |runtime: Value| names.push(runtime.name().to_owned());
            match self.api.list(&api_path(api_version, None, PLURAL), "", &mut collect).await {
                Err(error) if error.is(ApiError::FORBIDDEN) => {
                    let message =
                        format!("not checked, because this account may not list {PLURAL}");
                    self.add(Level::Warning, "runtimes", message);
                    return Ok(());
                }
                result => drop(result?),
            }
        }

        if names.is_empty() {
            let message = "none, so Kubeflow's SDK cannot create TrainJobs; run `muster-operator \
                           runtimes | kubectl apply --server-side -f -`";
            self.add(Level::Warning, "runtimes", message.to_owned());
        } else {
            self.add(Level::Ok, "runtimes", names.join(", "));
        }
        Ok(())
    }

    /// Warns of the runtimes that cannot be deleted without upstream's operator.
    async fn finalizers(&mut self, api_version: &str) -> Result<(), ApiError> {
        let namespace = self.arguments.options.namespace.as_deref();
        let scopes = [("trainingruntimes", namespace), ("clustertrainingruntimes", None)];
        for (plural, namespace) in scopes {
            if !self.serves(api_version, plural).await? {
                continue;
            }

            let mut sentences = Vec::new();
            let collection = api_path(api_version, namespace, plural);
            let mut describe = |runtime| sentences.extend(describe_finalizer(plural, &runtime));
            match self.api.list(&collection, "", &mut describe).await {
                Err(error) if error.is(ApiError::FORBIDDEN) => {
                    sentences
                        .push(format!("not checked, because this account may not list {plural}"));
                }
                result => drop(result?),
            }

            for sentence in sentences {
                self.add(Level::Warning, "finalizers", sentence);
            }
        }
        Ok(())
    }
}

/// Says how to remove upstream's finalizer from a runtime, if it has it.
fn describe_finalizer(plural: &str, runtime: &Value) -> Option<String> {
    let index = runtime.finalizers().iter().position(|name| name == UPSTREAM_FINALIZER)?;
    let object = match runtime.namespace() {
        Some(namespace) => format!("{plural}/{} -n {namespace}", runtime.name()),
        None => format!("{plural}/{}", runtime.name()),
    };

    let patch = json!([{"op": "remove", "path": format!("/metadata/finalizers/{index}")}]);
    Some(format!(
        "{UPSTREAM_FINALIZER} blocks the deletion of a runtime while upstream's operator is \
         stopped; run `kubectl patch {object} --type=json -p '{patch}'`"
    ))
}

async fn is_allowed(api: &Api, need: &Need, verb: &str) -> Result<bool, ApiError> {
    let (resource, subresource) = need.resource.split_once('/').unwrap_or((&need.resource, ""));
    let review = json!({"spec": {"resourceAttributes": {
        "group": need.group,
        "resource": resource,
        "subresource": subresource,
        "verb": verb,
        "namespace": need.namespace,
        "name": need.name,
    }}});
    let answer =
        api.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await?;
    Ok(answer.json()?["status"]["allowed"] == true)
}
