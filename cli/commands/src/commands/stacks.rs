//! `muster stacks`

use std::process::ExitCode;

use serde::Deserialize;

use crate::args::{Format, Global, NamedObject};
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::training::request;
use crate::json::decode;
use crate::output::{line, print_value};
use crate::resolve;

#[derive(Debug, Deserialize)]
struct Stacks {
    groups: Vec<Group>,
    missing: Vec<RankLocation>,
}

#[derive(Debug, Deserialize)]
struct Group {
    count: usize,
    ranks: Vec<RankLocation>,
    frames: Vec<String>,
    #[serde(default)]
    stopped: bool,
    error: Option<String>,
    #[serde(default)]
    workers: Vec<Workers>,
}

#[derive(Debug, Deserialize)]
struct Workers {
    count: usize,
    ranks: Vec<u32>,
    frames: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct RankLocation {
    #[serde(default)]
    rank: u32,
    replica: String,
    node: String,
}

pub(super) async fn run(global: &Global, args: &NamedObject) -> Result<ExitCode, Failure> {
    let target = args.target()?;
    let client = connect(global)?;
    let job = request(global, resolve::job(&client, global, target).await?);
    let json = client.stacks(job.clone()).await?.json;
    let Stacks { groups, missing } = decode(&json)?;
    if groups.is_empty() {
        let message = format!("{} runs no Python process, or its nodes do not answer", job.name);
        return Err(Failure::not_found(message));
    }

    if matches!(args.output.output, Format::Json | Format::Yaml) {
        print_value(&decode(&json)?, args.output.output)?;
        return Ok(ExitCode::SUCCESS);
    }

    for RankLocation { replica, node, .. } in missing {
        line(format!(
            "{replica} on {node}: it runs no Python process, or the node does not answer"
        ));
    }

    let total: usize = groups.iter().map(|group| group.count).sum();
    for Group { count, ranks, frames, stopped, error, workers } in groups {
        let named =
            ranks.iter().map(|rank| format!("{} ({} on {})", rank.rank, rank.replica, rank.node));
        let more = if count > ranks.len() { ", ..." } else { "" };
        line(format!("{count} of {total} ranks: {}{more}", named.collect::<Vec<_>>().join(", ")));
        if stopped {
            line("    no answer: a signal or a debugger has stopped it");
        }
        if let Some(error) = error {
            line(format!("    no answer: {error}"));
        } else if frames.is_empty() && !stopped {
            line("    no answer: stopped, or in native code that holds the interpreter lock");
        }
        for frame in frames {
            line(format!("    {frame}"));
        }

        for Workers { count, ranks, frames } in workers {
            let noun = if count == 1 { "worker" } else { "workers" };
            let owners = if ranks.len() == 1 { "rank" } else { "ranks" };
            let ranks: Vec<String> = ranks.iter().map(u32::to_string).collect();
            line(format!("    {count} {noun} of {owners} {}:", ranks.join(", ")));
            for frame in frames {
                line(format!("        {frame}"));
            }
        }
    }

    Ok(ExitCode::SUCCESS)
}
