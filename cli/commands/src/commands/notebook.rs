//! `muster notebook`

pub(crate) mod args;
mod create;
pub(super) mod open;
mod repository;

use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_kinds::ResourceStatus;
use muster_kinds::notebooks::{self, NOTEBOOKS, NotebookPhase, NotebookStatus};
use muster_launch::notebook::{ResourceOptions, Resources};
use muster_model::ErrorCode;
use muster_model::annotations::IDLE_TIMEOUT;
use serde_json::Value;

use self::args::{CreateNotebook, Notebook, NotebookCommand, OpenNotebook, StartNotebook};
use crate::args::{Format, Global};
use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::nodes;
use crate::cluster::objects::{self, parse, report};
use crate::cluster::submit::ApplyOptions;
use crate::connect::{connect, connect_or_start};
use crate::exit::{EXIT_JOB_FAILED, EXIT_REFUSED, Failure};
use crate::output::{Spinner, TableOptions, line, print_list, print_message, print_value};
use crate::target::{Target, get_request};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(global: &Global, args: &Notebook) -> Result<ExitCode, Failure> {
    let client = match args.command {
        NotebookCommand::Create(_) | NotebookCommand::Start(_) => connect_or_start(global)?,
        _ => connect(global)?,
    };
    let notebooks = Notebooks { global, client };
    match &args.command {
        NotebookCommand::Create(args) => notebooks.create(args).await?,
        NotebookCommand::Open(args) => {
            // The page of a stopped notebook offers to start it.
            if notebooks::is_stopped(&notebooks.get(&args.notebook.name).await?) {
                open::open(global, &notebooks.client, args).await?
            } else {
                notebooks.open_when_ready(args).await?
            }
        }
        NotebookCommand::Url(args) => {
            let name = &args.name;
            if notebooks::is_stopped(&notebooks.get(name).await?) {
                let message =
                    format!("notebook {name} is stopped; run `muster notebook start {name}`");
                return Err(Failure::refused(ErrorCode::CONFLICT, message));
            }
            notebooks.wait_for(name, NotebookPhase::Ready).await?;
            open::print_url(global, &notebooks.client, args).await?;
        }
        NotebookCommand::Start(args) => notebooks.start(args).await?,
        NotebookCommand::Stop(args) => {
            notebooks.set_stopped(&args.name, true).await?;
            notebooks.wait_for(&args.name, NotebookPhase::Stopped).await?;
            let summary = format!("notebook/{} stopped", args.name);
            report(&notebooks.client, notebooks.request(&args.name), &summary, args.output.output)
                .await?;
        }
        NotebookCommand::List(output) => {
            let items = objects::list(&notebooks.client, NOTEBOOKS, notebooks.namespace()).await?;
            print_list(&items, TableOptions::of(output.output))?;
        }
        NotebookCommand::Delete(args) => {
            let deleted = notebooks.get(&args.name).await?;
            let target = Target { kind: NOTEBOOKS.into(), name: args.name.clone() };
            deletion::delete(
                &notebooks.client,
                notebooks.namespace(),
                &target,
                DeleteOptions::default(),
            )
            .await?;

            match args.output.output {
                format @ (Format::Json | Format::Yaml) => print_value(&deleted, format)?,
                _ => line(format!("notebook/{} deleted", args.name)),
            }

            if let Some(claim) = notebooks::NotebookPod::of(&deleted).implicit_claim {
                print_message(format!(
                    "Its files stay in the claim {claim}; a notebook of the same name gets them \
                     back."
                ));
            }
        }
        NotebookCommand::IdleTimeout { timeout, queue, output } => {
            let object = match queue {
                Some(queue) => objects::request("clusterqueues", queue),
                None => objects::request("namespaces", notebooks.namespace()),
            };
            let value = (timeout != "never").then_some(timeout.as_str());
            objects::annotate(&notebooks.client, &object, IDLE_TIMEOUT, value).await?;
            let summary = format!("idle timeout of the notebooks in {}: {timeout}", object.name);
            report(&notebooks.client, object, &summary, output.output).await?;
        }
    }

    Ok(ExitCode::SUCCESS)
}

/// The notebooks of the selected namespace.
struct Notebooks<'g> {
    global: &'g Global,
    client: Client,
}

impl Notebooks<'_> {
    fn namespace(&self) -> &str {
        &self.global.namespace
    }

    fn request(&self, name: &str) -> api::GetRequest {
        get_request(NOTEBOOKS, self.namespace(), name)
    }

    async fn get(&self, name: &str) -> Result<Value, Failure> {
        parse(&self.client.get(self.request(name)).await?)
    }

    async fn create(&self, args: &CreateNotebook) -> Result<(), Failure> {
        let name = &args.open.notebook.name;
        if self.client.get(self.request(name)).await.is_ok() {
            let message = format!(
                "notebook {name} exists; open it with `muster notebook open {name}`, or give the \
                 new one another name"
            );
            return Err(Failure::refused(ErrorCode::CONFLICT, message));
        }

        Box::pin(create::create(&self.client, self.global, args)).await?;
        let summary = format!("notebook/{name} created");
        if args.detach {
            return report(
                &self.client,
                self.request(name),
                &summary,
                args.open.notebook.output.output,
            )
            .await;
        }
        print_message(summary);
        self.open_when_ready(&args.open).await
    }

    async fn start(&self, args: &StartNotebook) -> Result<(), Failure> {
        let notebook = &args.open.notebook;
        if args.resources != ResourceOptions::default() {
            self.resize(&notebook.name, &args.resources).await?;
        }
        self.set_stopped(&notebook.name, false).await?;
        if args.detach {
            let summary = format!("notebook/{} started", notebook.name);
            let request = self.request(&notebook.name);
            return report(&self.client, request, &summary, notebook.output.output).await;
        }
        self.open_when_ready(&args.open).await
    }

    /// Changes the resources of a notebook that has no kernels to lose.
    async fn resize(&self, name: &str, options: &ResourceOptions) -> Result<(), Failure> {
        for warning in options.warnings() {
            print_message(warning);
        }

        let mut problems = Vec::new();
        let vendor = nodes::gpu_vendor(&self.client).await?;
        let resources = Resources::read(options, vendor, &mut problems);
        if !problems.is_empty() {
            return Err(muster_launch::error::Error::InvalidOptions(problems).into());
        }

        let change = async || {
            let before = self.get(name).await?;
            let mut manifest = before.clone();
            resources.apply(&mut manifest);
            if manifest == before {
                return Ok(Vec::new());
            }

            let is_waiting = NotebookStatus::of(&before)?.phase == NotebookPhase::Waiting;
            if !notebooks::is_stopped(&before) && !is_waiting {
                let message = format!(
                    "notebook {name} is running, and resizing it would stop its kernels; run \
                     `muster notebook stop {name}` first"
                );
                return Err(Failure::usage(message).with_exit(EXIT_REFUSED));
            }
            Ok(vec![manifest])
        };
        let options = ApplyOptions { replace: true, ..ApplyOptions::default() };
        objects::update_with(&self.client, name, options, change).await
    }

    async fn open_when_ready(&self, args: &OpenNotebook) -> Result<(), Failure> {
        self.wait_for(&args.notebook.name, NotebookPhase::Ready).await?;
        open::open(self.global, &self.client, args).await
    }

    async fn set_stopped(&self, name: &str, is_stopped: bool) -> Result<(), Failure> {
        let now = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
        objects::annotate(
            &self.client,
            &self.request(name),
            notebooks::STOPPED_ANNOTATION,
            is_stopped.then_some(&*now),
        )
        .await
    }

    /// Waits for a phase, and meanwhile shows what the notebook is waiting for.
    async fn wait_for(&self, name: &str, phase: NotebookPhase) -> Result<(), Failure> {
        let mut spinner: Option<Spinner> = None;
        let mut shown = String::new();
        loop {
            let notebook = self.get(name).await?;
            let status = NotebookStatus::of(&notebook)?;
            // Until the controller has acted, the status still describes the previous phase.
            let message = if phase == NotebookPhase::Stopped {
                format!("Stopping notebook \"{name}\"")
            } else if status.message.is_empty() || status.phase == NotebookPhase::Stopped {
                format!("Starting notebook \"{name}\"")
            } else {
                status.message.clone()
            };
            // Without a status, the controller has not seen the notebook yet.
            if !notebook["status"].is_null() && status.phase == phase {
                return Ok(());
            }
            if notebooks::is_stopped(&notebook) != (phase == NotebookPhase::Stopped) {
                let message = format!("somebody else has stopped or started notebook {name}");
                return Err(Failure::refused(ErrorCode::CONFLICT, message));
            }
            if status.phase == NotebookPhase::Failing && phase == NotebookPhase::Ready {
                let message = format!("notebook {name} keeps being restarted. {message}");
                return Err(Failure::usage(message).with_exit(EXIT_JOB_FAILED));
            }
            let detail = match phase {
                NotebookPhase::Stopped => None,
                _ => self.pod_detail(name).await,
            };
            let message = detail.unwrap_or(message);
            if message != shown {
                match &spinner {
                    Some(spinner) => spinner.set_message(&message),
                    None => spinner = Some(Spinner::start(&message)),
                }
                shown = message;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns why the notebook's pod waits, or the progress of its environment.
    async fn pod_detail(&self, name: &str) -> Option<String> {
        let namespace = self.namespace().to_owned();
        let name = format!("{name}-0");
        let request = api::ExplainRequest { kind: "Pod".into(), namespace, name };
        let reply = self.client.explain(request).await.ok()?;
        let details = reply.replicas.into_iter().map(|replica| replica.detail);
        [reply.wait].into_iter().chain(details).find(|detail| !detail.is_empty())
    }
}
