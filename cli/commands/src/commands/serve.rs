//! `muster serve`: applies an InferenceService for a model, and says how to call it.

pub(crate) mod args;
mod chosen;
mod curl;
mod manifest;
pub(crate) mod model;
mod predictor;
mod secrets;
mod settings;

use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_kinds::ResourceStatus;
use muster_kinds::serving::{
    ConditionStatus, ConditionType, SERVICE_LABEL, SERVICES, ServiceStatus,
};
use muster_model::routes::notebook::GATEWAY_VARIABLE;
use muster_model::routes::route_url;
use muster_model::{ErrorCode, ObjectMeta, StorageUri};
use serde_json::{Value, json};

use self::args::Serve;
use self::chosen::Revision;
use self::manifest::Service;
use self::model::{Location, Model};
use self::predictor::Predictor;
use self::secrets::Recipient;
use self::settings::{Changes, Stored};
use crate::args::{Format, Global};
use crate::cluster::nodes;
use crate::cluster::submit::{ApplyOptions, show_warnings, submit_accepted};
use crate::commands::run::other_jobs;
use crate::connect::{Reconnect, ask_briefly, connect};
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::files::Manifest;
use crate::json::decode;
use crate::output::{StatusBar, line, print_message, print_value, printable};
use crate::slurm::login::Allocations;
use crate::target::{get_request, list_of};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the arguments name.
enum Subject {
    Model(Model),
    Predictor(Predictor, Option<Model>),
}

impl Subject {
    fn read(args: &Serve) -> Result<Self, Failure> {
        let Some(predictor) = Predictor::read(args)? else {
            return Ok(Self::Model(Model::parse(&args.model)?));
        };
        let model = args.predictor_model.as_deref().map(Model::parse).transpose()?;
        Ok(Self::Predictor(predictor, model))
    }

    fn service<'a>(&'a self, args: &'a Serve) -> Result<Service<'a>, Failure> {
        match self {
            Self::Model(model) => {
                let recipient =
                    if model.is_remote() { Recipient::RemoteModel } else { Recipient::LocalModel };
                Service::new(args, None, &model.title(), recipient)
            }
            Self::Predictor(predictor, _) => {
                Service::new(args, Some(predictor), &predictor.title(), Recipient::Predictor)
            }
        }
    }

    /// Says in which environment a predictor runs.
    fn announce_environment(&self, manifest: &Value) {
        let Self::Predictor(predictor, _) = self else { return };
        let environment = &predictor.environment;
        match settings::image_of(manifest) {
            Some(image) if image != environment.image => print_message(format!(
                "environment: based on image {}, like the current version",
                crate::output::printable(image)
            )),
            _ => print_message(format!("environment: {}", environment.description)),
        }
    }

    fn in_place(&self) -> Location {
        match self {
            Self::Model(model) => model.in_place(),
            Self::Predictor(predictor, model) => predictor.in_place(model.as_ref()),
        }
    }

    async fn locate(&self, client: &Client, global: &Global) -> Result<Location, Failure> {
        match self {
            Self::Model(model) => model.locate(client, global).await,
            Self::Predictor(predictor, model) => {
                predictor.locate(client, global, model.as_ref()).await
            }
        }
    }
}

/// If the model is in a run of a Slurm job, which no service can read, replaces it with a copy.
pub(super) async fn copy_from_slurm_job(
    allocations: &Allocations,
    global: &Global,
    args: &mut Serve,
) -> Result<(), Failure> {
    let has_predictor = args.predictor_model.is_some();
    let text = args.predictor_model.as_mut().unwrap_or(&mut args.model);
    // `run` reports an invalid model.
    let Ok(Model::Address(address)) = Model::parse(text) else { return Ok(()) };
    let Ok(StorageUri::JobFile { job, .. } | StorageUri::Checkpoint { job, .. }) =
        StorageUri::parse(&address)
    else {
        return Ok(());
    };
    let Some(run) = allocations.slurm_run(global, job).await? else { return Ok(()) };

    let inner = address.replacen(&format!("://{job}"), &format!("://{}", run.job().name), 1);
    *text = other_jobs::copy(&run.open(global)?, &run, &inner).await?.display().to_string();
    if !has_predictor {
        args.name.get_or_insert_with(|| manifest::default_name(job));
    }
    Ok(())
}

pub(super) async fn run(global: &Global, args: &Serve) -> Result<ExitCode, Failure> {
    let subject = Subject::read(args)?;
    let mut service = subject.service(args)?;
    if args.dry_run {
        Box::pin(print(global, args, &subject, &service)).await?;
        return Ok(ExitCode::SUCCESS);
    }

    let client = Reconnect::new(global).client().await?;
    // If Muster has just started, wait for its node to join.
    nodes::of(&client).await?;
    if args.gpus.is_some() {
        service.gpu_vendor = nodes::gpu_vendor(&client).await?;
    }
    let stored = Stored::fetch(&client, &global.namespace, &service.name).await?;
    let plain = service.manifest(&subject.in_place());
    let unnamed = stored.as_ref().map(|stored| stored.unnamed(&plain, args)).unwrap_or_default();
    let manifest = unnamed.complete(plain.clone());
    subject.announce_environment(&manifest);
    apply(&client, global, &manifest, true).await?;
    let location = Box::pin(subject.locate(&client, global)).await?;

    if let Some(stored) = &stored
        && args.canary.is_some()
    {
        warn_if_stable_is_replaced(&stored.service, &service.name, &location);
    }

    // The service needs its Secrets at once, and can own them only when it exists itself.
    for secret in service.own_secrets(None) {
        apply(&client, global, &secret, false).await?;
    }

    let applied =
        apply(&client, global, &unnamed.complete(service.manifest(&location)), false).await?;
    show_warnings(&applied);
    // The service also keeps the fields that other clients have set.
    let result = client.get(get_request(SERVICES, &global.namespace, &service.name)).await?;
    let changes = unnamed.changes(&plain, &decode(&result.json)?);
    changes.announce(&service.name, args);
    let uid = applied.r#ref.unwrap_or_default().uid;
    for secret in service.own_secrets(Some(&uid)) {
        apply(&client, global, &secret, false).await?;
    }

    let status = follow(&client, &global.namespace, &service.name, args.detach).await?;
    report(&client, global, args, &service.name, &status, &changes).await?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the manifest for `--dry-run`, which also works without a coordinator.
async fn print(
    global: &Global,
    args: &Serve,
    subject: &Subject,
    service: &Service<'_>,
) -> Result<(), Failure> {
    let name = &service.name;
    let plain = service.manifest(&subject.in_place());
    let fetch = async |client: &Client| Stored::fetch(client, &global.namespace, name).await;
    let stored = match connect(global) {
        Ok(client) => ask_briefly(client, fetch).await.and_then(Result::ok),
        Err(_) => None,
    };
    if stored.is_none() && args.canary.is_some() {
        print_message(format!(
            "warning: the manifest lacks the settings of {name}, which cannot be read"
        ));
    }

    let unnamed = stored.flatten().map(|stored| stored.unnamed(&plain, args)).unwrap_or_default();
    let manifest = unnamed.complete(plain.clone());
    subject.announce_environment(&manifest);
    unnamed.changes(&plain, &manifest).announce(name, args);
    print_value(
        &manifest,
        if args.output.output == Format::Json { Format::Json } else { Format::Yaml },
    )
}

/// Warns if a canary is read in place from where the service has read its model so far.
fn warn_if_stable_is_replaced(service: &Value, name: &str, location: &Location) {
    let is_in_place = matches!(
        StorageUri::parse(&location.uri),
        Ok(StorageUri::Path(_) | StorageUri::Claim { .. })
    );
    if location.is_sent || !is_in_place {
        return;
    }
    if service["spec"]["predictor"]["model"]["storageUri"] == *location.uri {
        print_message(format!(
            "warning: {name} already reads {} in place. If the files have changed, the stable \
             revision cannot start another replica, and the canary then gets all requests; write \
             each model to a folder of its own, or store it with `muster model add`",
            location.uri
        ));
    }
}

/// Prints what the service serves, and how to call it.
async fn report(
    client: &Client,
    global: &Global,
    args: &Serve,
    name: &str,
    status: &ServiceStatus,
    changes: &Changes,
) -> Result<(), Failure> {
    let Some(url) = &status.url else {
        let text = "the coordinator has no gateway; its log says why";
        return Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, text));
    };

    // A notebook has neither a token nor the cluster's authority.
    let reachable = |url: &str| match std::env::var(GATEWAY_VARIABLE) {
        Ok(gateway) if url.starts_with("https:") => {
            route_url(&gateway, &global.namespace, url.rsplit('/').next().unwrap_or(name))
        }
        _ => url.to_owned(),
    };
    let revision = Revision::latest(status);
    let latest_url = reachable(revision.url.as_ref().unwrap_or(url));
    let url = reachable(url);
    let usage = if args.detach {
        None
    } else {
        Some(curl::usage(client, global, &url, &latest_url, name).await?)
    };
    for warning in usage.iter().flat_map(|usage| &usage.warnings) {
        print_message(format!("warning: {}", printable(warning)));
    }

    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let value = json!({
                "name": name,
                "namespace": global.namespace,
                "url": url,
                "curl": usage.as_ref().map(|usage| &usage.command),
                "chosen": usage.as_ref().map(|usage| &usage.chosen),
                "revision": revision.name,
                "storageUri": revision.storage_uri,
                "pins": revision.pins,
                "kept": changes.kept,
                "dropped": changes.dropped,
            });
            print_value(&value, format)?;
        }
        Format::Name => line(format!("inferenceservice/{name}")),
        Format::Table | Format::Wide => {
            if let Some(usage) = usage.as_ref().filter(|usage| !usage.chosen.is_empty()) {
                print_message(chosen::describe(&usage.chosen));
            }
            for pin in &revision.pins {
                print_message(format!("content: {pin} of {}", pin.uri));
            }

            let state = if args.detach { "is starting" } else { "is ready" };
            print_message(format!("{name} {state}; `muster delete isvc {name}` stops it"));
            line(url);
            if let Some(usage) = usage {
                line(usage.command);
            }
        }
    }
    Ok(())
}

async fn apply(
    client: &Client,
    global: &Global,
    object: &Value,
    dry_run: bool,
) -> Result<api::Applied, Failure> {
    let manifest = Manifest::of("muster serve".into(), object, std::env::current_dir()?);
    let options = ApplyOptions { dry_run, ..ApplyOptions::default() };
    let reply = submit_accepted(client, &manifest, &global.namespace, options).await?;
    Ok(reply.applied.into_iter().next().unwrap_or_default())
}

/// Shows the progress of a service until its latest version serves or, with `detach`, until it has
/// a status.
pub(super) async fn follow(
    client: &Client,
    namespace: &str,
    name: &str,
    detach: bool,
) -> Result<ServiceStatus, Failure> {
    let request = get_request(SERVICES, namespace, name);

    let bar = StatusBar::new();
    let mut last_step = String::new();
    // A watch of the service would miss the progress of downloads, which is not in its status.
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let object = client.get(request.clone()).await?;
        let object: Value = decode(&object.json)?;
        let status = ServiceStatus::of(&object)?;
        if !status.has_observed(object.generation().unwrap_or(0)) {
            continue;
        }
        if !model::are_current(client, namespace, &status.observed_versions).await? {
            continue;
        }

        let mut conditions = [ConditionType::LatestDeploymentReady, ConditionType::Ready]
            .into_iter()
            .filter_map(|kind| status.conditions.get(kind));
        let unmet = conditions.find(|condition| condition.status != ConditionStatus::True).cloned();
        let Some(unmet) = unmet else { return Ok(status) };
        if detach {
            return Ok(status);
        }

        if unmet.status == ConditionStatus::False {
            let rest = if status.conditions.is_true(ConditionType::Ready) {
                "its previous version keeps serving".to_owned()
            } else {
                format!("Muster keeps trying; `muster delete isvc {name}` ends that")
            };
            let text = format!("{name}: {}\n{rest}", unmet.message);
            return Err(
                Failure::refused(ErrorCode::CONDITION_UNREACHABLE, text).with_exit(EXIT_JOB_FAILED)
            );
        }

        let text = preparation(client, namespace, name).await.unwrap_or(unmet.message);
        // A change of a byte count is not worth a line in a log file.
        let step: String = text.chars().filter(|c| c.is_alphabetic()).collect();
        bar.show(&format!("{name}: {text}"), step != last_step && !step.is_empty());
        last_step = step;
    }
}

/// Returns what the newest replica of a service is waiting for.
async fn preparation(client: &Client, namespace: &str, name: &str) -> Option<String> {
    let request = api::ListRequest {
        selector: format!("{SERVICE_LABEL}={name}"),
        ..list_of("pods", namespace)
    };
    let pods = client.list(request).await.ok()?.items.into_iter().filter_map(|pod| pod.summary);
    let waiting = pods.filter(|pod| !pod.deleting && !pod.detail.is_empty());
    Some(waiting.max_by_key(|pod| pod.created_ms)?.detail)
}
