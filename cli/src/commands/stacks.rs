//! `muster stacks`

use std::process::ExitCode;

use muster_model::ErrorCode;
use serde::Deserialize;

use super::training::{decode, request};
use crate::args::{Format, Global, Named};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_value};

#[derive(Debug, Deserialize)]
struct Stacks {
    groups: Vec<Group>,
    missing: Vec<Place>,
}

#[derive(Debug, Deserialize)]
struct Group {
    count: usize,
    ranks: Vec<Place>,
    frames: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Place {
    #[serde(default)]
    rank: u32,
    replica: String,
    node: String,
}

pub(super) async fn run(global: &Global, args: &Named) -> Result<ExitCode, Failure> {
    let job = request(global, args.target()?);
    let json = connect(global)?.stacks(job.clone()).await?.json;
    let Stacks { groups, missing } = decode(&json)?;
    if groups.is_empty() {
        let message = format!(
            "no running process of {} has called muster.init(), or its nodes do not answer",
            job.name
        );
        return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
    }
    if matches!(args.output.output, Format::Json | Format::Yaml) {
        print_value(&decode(&json)?, args.output.output)?;
        return Ok(ExitCode::SUCCESS);
    }
    for Place { replica, node, .. } in missing {
        line(format!(
            "{replica} on {node}: no process has called muster.init(), or the node does not answer"
        ));
    }
    let all: usize = groups.iter().map(|group| group.count).sum();
    for Group { count, ranks, frames } in groups {
        let named =
            ranks.iter().map(|one| format!("{} ({} on {})", one.rank, one.replica, one.node));
        let more = if count > ranks.len() { ", ..." } else { "" };
        line(format!("{count} of {all} ranks: {}{more}", named.collect::<Vec<_>>().join(", ")));
        if frames.is_empty() {
            line("    no answer: stopped, or in native code that holds the interpreter lock");
        }
        frames.iter().for_each(|frame| line(format!("    {frame}")));
    }
    Ok(ExitCode::SUCCESS)
}
