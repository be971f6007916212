//! `muster nodes check`

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_model::{ErrorCode, Millis};
use serde_json::json;

use super::args::CheckNodes;
use crate::args::Format;
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::output::{Spinner, line, print_message, print_value};

pub(super) async fn run(client: &Client, args: &CheckNodes) -> Result<ExitCode, Failure> {
    let request = api::CheckNodesRequest {
        names: args.names.clone(),
        timeout_ms: args.timeout.map(|span| Millis::from(span).0),
        min_bandwidth: args.min_bandwidth.unwrap_or_default(),
    };
    let api::CheckNodesReply { nodes, bandwidth, bad, findings } =
        all_reduce(client, request).await?;
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let report = json!({
                "nodes": nodes,
                "passed": bandwidth.is_some(),
                "bandwidth": bandwidth,
                "bad": bad,
                "findings": findings,
            });
            print_value(&report, format)?;
        }
        Format::Name => bad.iter().for_each(line),
        Format::Table | Format::Wide => findings.iter().for_each(line),
    }
    if args.cordon {
        for name in &bad {
            client.cordon_node(name, true).await?;
            print_message(format!("node/{name} cordoned"));
        }
    } else {
        for name in &bad {
            print_message(format!("to keep new jobs off {name}, run `muster nodes cordon {name}`"));
        }
    }
    Ok(if bandwidth.is_some() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_JOB_FAILED) })
}

pub(super) async fn all_reduce(
    client: &Client,
    request: api::CheckNodesRequest,
) -> Result<api::CheckNodesReply, Failure> {
    let mut replies = client.check_nodes(request).await?;
    let reply = Spinner::show_during("running an all-reduce", replies.next()).await?;
    reply.ok_or_else(|| {
        Failure::unreachable(ErrorCode::NO_COORDINATOR, "the coordinator has stopped")
    })
}
