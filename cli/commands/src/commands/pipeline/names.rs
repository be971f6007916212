//! Resolves the names of the runs in a command.

use super::args::PipelineCommand;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::resolve::{Family, Intent, name_in};

/// Replaces the ids and display names in a command with the names of their runs.
pub(super) async fn resolve(global: &Global, command: &mut PipelineCommand) -> Result<(), Failure> {
    use PipelineCommand::{Artifacts, Compare, Follow, Lineage, Logs, Retry, Stop};

    let intent = if matches!(command, Retry(_) | Stop(_)) { Intent::Use } else { Intent::Show };
    let runs = match command {
        Compare(args) => &mut args.runs[..],
        Follow(args) | Retry(args) | Stop(args) => std::slice::from_mut(&mut args.run),
        Logs(args) => std::slice::from_mut(&mut args.run),
        Artifacts(args) | Lineage(args) => std::slice::from_mut(&mut args.run),
        _ => return Ok(()),
    };

    let client = connect(global)?;
    for run in runs {
        *run = name_in(&client, global, run, intent, Family::Run).await?;
    }
    Ok(())
}
