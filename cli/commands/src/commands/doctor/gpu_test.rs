//! `muster doctor --gpu-test`: trains twice through Muster, once with a kill, compares the GPUs
//! with their simulation, and reports what that has shown.

mod comparison;
mod job;
mod layout;
mod records;
mod report;
mod steps;
mod summary;
mod training;

use std::process::ExitCode;

use self::job::{Ending, Role, Run, Runner};
use self::layout::Layout;
use self::report::Report;
use self::steps::Status;
use super::args::{Backend, GpuTestOptions};
use crate::args::{Format, Global};
use crate::cluster::nodes;
use crate::connect::Reconnect;
use crate::exit::{EXIT_INTERRUPTED, Failure};
use crate::interrupts::Interrupts;
use crate::output::print_message;

pub(super) async fn run(
    global: &Global,
    options: &GpuTestOptions,
    format: Format,
) -> Result<ExitCode, Failure> {
    report::check_destination(&options.report)?;
    let client = Reconnect::new(global).client().await?;
    let cluster_nodes = nodes::of(&client).await?;
    let layout = Layout::choose(options, &cluster_nodes)?;
    if cluster_nodes.is_empty() {
        print_message(format!(
            "GPUs: {} on each node, because no node is ready or you may not list nodes",
            layout.gpus_per_node
        ));
    }

    let interrupts = Interrupts::listen()?;
    let preparing = training::prepare(&client, global, options, &layout, &cluster_nodes);
    let training = tokio::select! {
        training = preparing => training?,
        () = interrupts.reached(1) => return Ok(ExitCode::from(EXIT_INTERRUPTED)),
    };

    let namespace = &global.namespace;
    let runner = Runner { client: &client, namespace, options, training, interrupts };
    let reference = runner.run(Role::Reference).await?;
    // The results of the reference are worth a report, even if a later job cannot be submitted.
    let run_next = async |role| {
        runner.run(role).await.unwrap_or_else(|failure| Run::failed(failure.to_string()))
    };
    let mut disturbed = None;
    if reference.ending == Ending::Succeeded {
        disturbed = Some(run_next(Role::Disturbed).await);
    }
    let mut comparison = None;
    let may_go_on = disturbed.as_ref().is_some_and(|run| run.ending != Ending::Interrupted);
    if may_go_on && layout.backend == Backend::Nccl {
        comparison = Some(run_next(Role::Comparing).await);
    }

    let last = comparison.as_ref().or(disturbed.as_ref()).unwrap_or(&reference);
    let was_interrupted = last.ending == Ending::Interrupted;
    let report = Report::new(&client, layout, reference, disturbed, comparison).await;
    report.print(options, format)?;
    report.write(options)?;
    print_message(format!("{}; the report is in {}", report.counts(), options.report.display()));

    if was_interrupted {
        return Ok(ExitCode::from(EXIT_INTERRUPTED));
    }
    Ok(if report.status == Status::Failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
