//! `muster search` and `muster run --search`: submits the experiment and follows it.

use std::process::ExitCode;

use muster_client::Client;
use muster_launch::manifest::TrainingSpec;
use muster_launch::search::SearchSpec;
use muster_model::annotations::JobOptions;

use super::args::Run;
use super::experiment::earlier::Earlier;
use super::refusals::with_flags;
use super::{attachments, experiment, rerun};
use crate::args::Global;
use crate::cluster::submit::{ApplyOptions, is_bad_manifest, refused, show_warnings, submit};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::print_message;

/// Creates the experiment and follows it. It replaces an ended search of the same program from
/// the same directory, unless all trials of that one have kept their jobs and `--name` is not
/// given.
pub(super) async fn run(
    search: &SearchSpec,
    client: &Client,
    global: &Global,
    args: &Run,
    training: &TrainingSpec,
) -> Result<ExitCode, Failure> {
    if args.detach && args.rm {
        print_message("warning: --rm has no effect on a search with --detach");
    }

    let lock = rerun::lock_names(global).await?;
    let stem = SearchSpec::name(&args.program, training);
    let namespace = &global.namespace;
    let mut name = stem.clone();

    let mut number = 1;
    let earlier = loop {
        let earlier = Earlier::fetch(client, namespace, &name).await?;
        let is_same_program = |earlier: &Earlier| {
            let options = JobOptions::of(&earlier.object);
            earlier.has_ended()
                && options.run == Some(&*training.run)
                && options.submit_dir == Some(&*training.directory)
        };
        let is_kept =
            args.program.name.is_none() && earlier.as_ref().is_some_and(Earlier::retains_jobs);
        let may_replace = earlier.as_ref().is_none_or(is_same_program);
        if may_replace && !is_kept {
            break earlier;
        }

        let taken = format!("the experiment {name} is still running, or is another program's");
        if args.program.name.is_some() {
            let advice = format!(
                "delete it with `muster delete experiment {name}`, or choose another --name"
            );
            return Err(Failure::refused(
                muster_model::ErrorCode::ALREADY_EXISTS,
                format!("{taken}; {advice}"),
            ));
        }

        if !may_replace {
            print_message(taken);
        } else if number == 1 {
            print_message(format!("the earlier search {name} is kept, with its trials' files"));
        }
        number += 1;
        name = format!("{stem}-{number}");
    };

    let manifest = Manifest::of(
        format!("the search {name}"),
        &search.manifest(&name, training),
        training.directory.clone().into(),
    );

    if let Some(earlier) = earlier {
        let options = ApplyOptions { dry_run: true, ..ApplyOptions::default() };
        let mut refusals = submit(client, &manifest, namespace, options).await?.refused;
        refusals.retain(is_bad_manifest);
        if !refusals.is_empty() {
            return Err(refused(&manifest, &with_flags(refusals)));
        }
        earlier.replace(client, global).await?;
    }

    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    let reply = submit(client, &manifest, namespace, options).await?;
    drop(lock);
    if !reply.refused.is_empty() {
        return Err(refused(&manifest, &with_flags(reply.refused)));
    }

    reply.applied.iter().for_each(show_warnings);
    let warned: Vec<String> = reply.applied.iter().flat_map(|it| it.warnings.clone()).collect();
    let created = reply.applied.into_iter().find_map(|applied| applied.r#ref).unwrap_or_default();
    attachments::create_or_delete_job(&training.attachments, client, &created).await?;

    print_message(format!("{name}: {}", search.describe()));

    Box::pin(experiment::follow_all(client, global, args, &[created], &warned)).await
}
