//! Where torchrun finds its peers.
//!
//! By default in the gang's own store, which Muster keeps beside rank 0 and renews for every
//! generation. A job that names another place or another way gets what upstream would give it.

use muster_model::{EnvTemplate, JobName, Part, Template, Variable};

use super::elastic::Elastic;
use super::env::EnvPlan;
use super::launch::Launch;
use super::{MASTER, PORT, WORKER, inspect};
use crate::jobs::kind::Job;
use crate::jobs::launcher::Launcher;
use crate::jobs::roles::ReplicaSpec;
use crate::parse::findings::Findings;

/// The rendezvous settings for torchrun.
#[derive(Debug)]
pub(super) enum Plan {
    /// Use the gang's store, with extra settings and an optional rendezvous id.
    Store { conf: Vec<(String, String)>, id: Option<String> },
    /// Let each launcher open its own store on the free port of `host`. The gang's store serves
    /// only one torchrun, which closes the rendezvous when it ends. The port must be known in
    /// advance, because accelerate's `static` backend passes it on to the ranks.
    Private { host: Part },
    /// Use the settings that upstream derives from the elastic policy.
    Upstream {
        backend: String,
        endpoint: Template,
        conf: Vec<(String, String)>,
        id: Option<String>,
    },
    /// Set nothing, because the command or its environment configures the rendezvous.
    UserDefined,
}

/// Chooses the rendezvous for the whole gang.
pub(super) fn plan(
    job: &Job<'_>,
    gang: &EnvPlan<'_>,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) -> Plan {
    let EnvPlan { elastic, has_store, launch, .. } = *gang;
    let id = elastic.and_then(|elastic| elastic.id).map(str::to_owned);
    let own = |pair: &(&str, &str)| (pair.0.to_owned(), pair.1.to_owned());
    let mut conf: Vec<_> =
        elastic.map_or(&[][..], |elastic| &elastic.conf).iter().map(own).collect();

    if let Some(elastic) = elastic {
        findings.on_muster_only(|findings| warn_about_missing_server(job, elastic, findings));
    }

    let chosen = !has_store || inspect(replica_specs).any(|found| found.own_rendezvous);
    // A script file may call torchrun several times, and with any options.
    let is_opaque = !matches!(launch, Launch::Launcher { .. }) && !findings.is_on_kubernetes();
    // accelerate keeps the endpoint, but replaces the backend with one that has to bind it.
    let is_accelerate =
        inspect(replica_specs).any(|found| found.launcher == Some(Launcher::Accelerate));
    match elastic {
        None if chosen => Plan::UserDefined,
        None if (is_opaque || is_accelerate) && gang.is_alone() => {
            Plan::Private { host: Part::Text("localhost".into()) }
        }
        None if is_accelerate => Plan::Private { host: Part::Hole(Variable::LeaderHost) },
        // Without `is_host`, torchrun hosts an endpoint of its own, and joins one that is in use.
        None if is_opaque => Plan::Store { conf, id },
        Some(elastic) if chosen || elastic.chooses_rendezvous() => Plan::Upstream {
            backend: elastic.backend.unwrap_or("c10d").to_owned(),
            endpoint: endpoint(job, elastic, replica_specs),
            conf,
            id,
        },
        _ => {
            let before = conf.len();
            conf.retain(|(key, _)| key != "is_host");
            if conf.len() < before {
                findings.note(
                    job.spec.field("elasticPolicy").field("rdzvConf").path(),
                    "is_host is false for all: Muster hosts the rendezvous",
                );
            }
            conf.push(("is_host".to_owned(), "false".to_owned()));
            Plan::Store { conf, id }
        }
    }
}

/// Warns about a rendezvous server that exists only in the Kubernetes cluster for which the
/// manifest was written. A node may still know the name, so the job is not refused.
fn warn_about_missing_server(job: &Job<'_>, elastic: &Elastic<'_>, findings: &mut Findings) {
    let (field, problem) = match (elastic.host, elastic.backend) {
        (Some(host), _) if is_service_name(host, job) => (
            "rdzvHost",
            format!("{host} looks like the name of a Service, which does not resolve in Muster"),
        ),
        (None, Some("etcd" | "etcd-v2")) => ("rdzvBackend", "Muster starts no etcd".to_owned()),
        _ => return,
    };
    findings.note(
        job.spec.field("elasticPolicy").field(field).path(),
        format!(
            "{problem}; remove rdzvBackend, rdzvHost, rdzvPort and the etcd, because Muster has \
             its own rendezvous"
        ),
    );
}

/// Whether a host is `SERVICE`, `SERVICE.NAMESPACE` or `SERVICE.NAMESPACE.svc...`, and is not one
/// of the job's replicas.
fn is_service_name(host: &str, job: &Job<'_>) -> bool {
    let is_replica = [MASTER, WORKER]
        .iter()
        .any(|role| host.starts_with(&format!("{}-{}-", job.name, role.to_ascii_lowercase())));
    let labels: Vec<&str> = host.split('.').collect();
    match labels[..] {
        _ if is_replica => false,
        [name] => name != "localhost" && !name.contains(':'),
        [_, namespace] => namespace == job.namespace,
        [_, _, "svc", ..] => true,
        _ => false,
    }
}

/// Returns `<rdzvHost or <job>-worker-0>:<rdzvPort or the Worker's port>`. The name of rank 0's
/// replica is replaced with its address.
fn endpoint(job: &Job<'_>, elastic: &Elastic<'_>, replica_specs: &[ReplicaSpec<'_>]) -> Template {
    let worker = replica_specs.iter().find(|replica_spec| replica_spec.role == WORKER);
    let declared = worker.map_or(PORT.number, |worker| worker.declared_port(PORT));
    let port = elastic.port.unwrap_or(i64::from(declared));
    let leader = match replica_specs.first() {
        Some(first) if first.role == MASTER => MASTER,
        _ => WORKER,
    };
    let leader = JobName::new(job.name)
        .map(|name| format!("{name}-{}-0", leader.to_ascii_lowercase()))
        .unwrap_or_default();
    let host = match elastic.host {
        None => Part::Hole(Variable::LeaderHost),
        Some(host) if host == leader => Part::Hole(Variable::LeaderHost),
        Some(host) if host.contains(':') && !host.starts_with('[') => {
            Part::Text(format!("[{host}]"))
        }
        Some(host) => Part::Text(host.to_owned()),
    };
    Template(vec![host, Part::Text(format!(":{port}"))])
}

impl Plan {
    /// The variables that torchrun reads.
    pub(super) fn variables(self) -> Vec<(&'static str, Template)> {
        let address = |host, port| Template(vec![host, Part::Text(":".into()), Part::Hole(port)]);
        let own_id = Template(vec![
            Part::Hole(Variable::JobUid),
            Part::Text("-g".into()),
            Part::Hole(Variable::Generation),
        ]);
        let (backend, endpoint, mut conf, id) = match self {
            Self::UserDefined => return Vec::new(),
            Self::Private { host } => {
                ("c10d".to_owned(), address(host, Variable::FreePort), Vec::new(), Some(own_id))
            }
            Self::Upstream { backend, endpoint, conf, id } => {
                (backend, endpoint, conf, id.map(Template::text))
            }
            Self::Store { conf, id } => {
                let endpoint = address(Part::Hole(Variable::LeaderHost), Variable::StorePort);
                let id = id.map_or(own_id, Template::text);
                ("c10d".to_owned(), endpoint, conf, Some(id))
            }
        };

        let mut variables =
            vec![("PET_RDZV_BACKEND", Template::text(backend)), ("PET_RDZV_ENDPOINT", endpoint)];
        if !conf.is_empty() {
            let pairs: Vec<String> =
                conf.drain(..).map(|(key, value)| format!("{key}={value}")).collect();
            variables.push(("PET_RDZV_CONF", Template::text(pairs.join(","))));
        }

        variables.extend(id.map(|id| ("PET_RDZV_ID", id)));
        variables
    }
}

/// Returns a variable that overrides the manifest's.
pub(super) fn injected(name: &str, value: Template) -> EnvTemplate {
    EnvTemplate { name: name.to_owned(), value, user_wins: false }
}
