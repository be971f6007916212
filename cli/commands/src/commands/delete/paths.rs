//! `muster delete JOB --path PATH`: removes outputs, so that the job resumes without them.

use std::process::ExitCode;

use muster_client::{GangStage, JobPhases as _, api};
use muster_disk::human_size;
use muster_folders::outputs::{Error, Output};
use muster_model::ErrorCode;

use super::args::Delete;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::outputs::{self, Outputs};
use crate::jobs::reopen;
use crate::output::{counted, line};
use crate::resolve;
use crate::target::Target;

pub(super) async fn run(global: &Global, args: &Delete) -> Result<ExitCode, Failure> {
    let Ok([target]) = <[Target; 1]>::try_from(Target::parse_all(&args.jobs)) else {
        return Err(Failure::usage("--path takes one job"));
    };
    let client = connect(global)?;
    let Target { kind, name } = resolve::job(&client, global, target).await?;
    let job = api::Ref { kind, namespace: global.namespace.clone(), name, ..api::Ref::default() };
    let name = &job.name;

    reopen::wait_until_stopped(&client, &job).await?;
    if reopen::summary(&client, &job).await?.gang_stage() != Some(GangStage::Released) {
        let message = format!("{name} is running; stop it with `muster suspend {name}` first");
        return Err(Failure::refused(ErrorCode::CONFLICT, message));
    }
    let Outputs { nodes, .. } = Outputs::find(&client, &job, "").await?;
    if !nodes.has_copies {
        return Err(Failure::usage(format!(
            "{name} has no private workspace whose files its nodes can list; delete the path in \
             the directory in which it ran"
        )));
    }

    // Nothing is deleted unless all nodes answer for all paths.
    let failed = |error| outputs::failure(&job, error);
    let mut listings = Vec::new();
    for path in &args.path {
        let listing = match nodes.list_path(path).await {
            Err(Error::NotFound(_)) if args.ignore_not_found => continue,
            listed => listed.map_err(failed)?,
        };
        listing.require_complete().map_err(failed)?;
        listings.push((path, listing));
    }
    for (path, listing) in listings {
        nodes.remove(path).await.map_err(failed)?;
        // A name such as `private-tmp` can be listed, but is no entry on a node.
        if nodes.list_path(path).await.is_ok_and(|left| left.files().next().is_some()) {
            let path = path.display();
            return Err(Failure::usage(format!("{name}:{path} is not deleted; name a path in it")));
        }
        let files = counted(listing.files().count(), "file");
        let size = human_size(listing.files().map(Output::size).sum());
        line(format!("{name}:{} deleted ({files}, {size})", path.display()));
    }
    Ok(ExitCode::SUCCESS)
}
