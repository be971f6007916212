//! `muster account`

use std::collections::BTreeSet;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use muster_client::Client;
use muster_model::annotations::RUN_AS;
use muster_model::{ISOLATION_LABEL, ObjectMeta};
use nix::unistd::User;
use serde_json::{Value, json};

use crate::args::{Format, Global, Output};
use crate::cluster::deletion::{DeleteOptions, delete};
use crate::cluster::isolation::{POLICIES, POLICY};
use crate::cluster::objects::{self, find, parse, report, request};
use crate::cluster::submit::ApplyOptions;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TableOptions, line, print_list, print_message};
use crate::target::Target;

const MAPPINGS: &str = "unixaccounts";

/// `muster account`
#[derive(Debug, Args)]
pub(crate) struct Account {
    #[command(subcommand)]
    pub(crate) command: AccountCommand,
}

/// The subcommands of `muster account`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Run a user's future jobs as a Unix account, on nodes that isolate users.
    Map {
        /// The name of the user.
        #[arg(value_parser = crate::args::stored_name)]
        user: String,
        /// The name of the account on the nodes. [default: the name of the user]
        #[arg(long, value_name = "ACCOUNT")]
        to: Option<String>,
        /// The uid that the account has on every node. [default: its uid on this machine]
        #[arg(long)]
        uid: Option<u32>,
        #[command(flatten)]
        output: Output,
    },
    /// Remove a user's mapping. Their running replicas continue, but cannot restart.
    Unmap {
        /// The name of the user.
        #[arg(value_parser = crate::args::stored_name)]
        user: String,
    },
    /// List the mappings.
    List(Output),
    /// Set which other accounts the jobs of a namespace may ask for.
    Allow {
        /// The namespace.
        #[arg(value_name = "NAMESPACE")]
        name: String,
        /// None (own-account), any but root (manifest-user), or any (root).
        #[arg(value_name = "ACCOUNTS", value_parser = ["own-account", "manifest-user", "root"])]
        run_as: String,
        #[command(flatten)]
        output: Output,
    },
    /// Start jobs only on nodes that isolate users.
    RequireIsolation {
        /// The namespaces whose jobs this applies to. [default: all]
        #[arg(value_name = "NAMESPACE")]
        names: Vec<String>,
        /// Lift the requirement.
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        output: Output,
    },
}

pub(super) async fn run(global: &Global, args: &Account) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    match &args.command {
        AccountCommand::Map { user, to, uid, output } => {
            map(&client, user, to.as_ref().unwrap_or(user), *uid, output.output).await?;
        }
        AccountCommand::Unmap { user } => {
            let target = Target { kind: MAPPINGS.into(), name: user.clone() };
            delete(&client, "", &target, DeleteOptions::default()).await?;
            line(format!("unixaccount/{user} deleted"));
            print_message(format!(
                "Running replicas of {user} go on, but their jobs cannot start or restart on nodes \
                 that isolate users."
            ));
        }
        AccountCommand::List(output) => {
            let mappings = objects::list(&client, MAPPINGS, "").await?;
            print_list(&mappings, TableOptions::of(output.output))?;
        }
        AccountCommand::Allow { name, run_as, output } => {
            allow(&client, name, run_as, output.output).await?;
        }
        AccountCommand::RequireIsolation { names, off, output } => {
            require_isolation(&client, names, !off, output.output).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn map(
    client: &Client,
    user: &str,
    account: &str,
    uid: Option<u32>,
    format: Format,
) -> Result<(), Failure> {
    let local_uid = || Some(User::from_name(account).ok()??.uid.as_raw());
    let uid = uid.or_else(local_uid).ok_or_else(|| {
        Failure::usage(format!(
            "this machine has no account {account}; pass the uid that it has on the nodes with \
             --uid"
        ))
    })?;
    let mapping = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "UnixAccount",
        "metadata": {"name": user},
        "spec": {"account": account, "uid": uid},
    });
    objects::write(client, &format!("user {user}"), &[mapping], ApplyOptions::default()).await?;
    let summary = format!("new jobs of {user} run as {account} (uid {uid})");
    report(client, request(MAPPINGS, user), &summary, format).await?;
    name_nodes_without_isolation(client, "ignore mappings").await
}

async fn allow(client: &Client, name: &str, run_as: &str, format: Format) -> Result<(), Failure> {
    // The permission must not wait for whoever later takes a mistyped name.
    let change = async || {
        let mut namespace = parse(&client.get(request("namespaces", name)).await?)?;
        namespace.set_annotation(RUN_AS, run_as);
        Ok::<_, Failure>(vec![namespace])
    };
    objects::update(client, &format!("namespace {name}"), change).await?;
    report(
        client,
        request("namespaces", name),
        &format!("namespace/{name} allows {run_as}"),
        format,
    )
    .await
}

async fn require_isolation(
    client: &Client,
    names: &[String],
    is_required: bool,
    format: Format,
) -> Result<(), Failure> {
    let change = async || {
        let mut policy = find(client, POLICIES, POLICY).await?.unwrap_or_else(|| {
            json!({
                "apiVersion": "muster.dev/v1",
                "kind": "IsolationPolicy",
                "metadata": {"name": POLICY},
            })
        });
        policy["spec"] = changed_policy(&policy["spec"], names, is_required)?;
        Ok::<_, Failure>(vec![policy])
    };
    objects::update(client, "the isolation policy", change).await?;
    let scope = if names.is_empty() { "all namespaces".to_owned() } else { names.join(", ") };
    let nodes = if is_required { "only on nodes that isolate users" } else { "on any node" };
    report(client, request(POLICIES, POLICY), &format!("jobs of {scope} start {nodes}"), format)
        .await?;
    if is_required {
        name_nodes_without_isolation(client, "get none of these jobs").await?;
    }
    Ok(())
}

fn changed_policy(spec: &Value, names: &[String], is_required: bool) -> Result<Value, Failure> {
    let is_everywhere = spec["allNamespaces"] == true;
    let listed = spec["namespaces"].as_array().into_iter().flatten();
    let mut listed: BTreeSet<&str> = listed.filter_map(Value::as_str).collect();
    match (names.is_empty(), is_required) {
        (true, true) => {}
        (true, false) => listed.clear(),
        (false, true) => listed.extend(names.iter().map(String::as_str)),
        (false, false) if is_everywhere => {
            return Err(Failure::usage(
                "isolation is required in all namespaces; lift that with `muster account \
                 require-isolation --off`, and then name those that need it",
            ));
        }
        (false, false) => listed.retain(|name| !names.iter().any(|lifted| lifted == name)),
    }
    let is_everywhere = if names.is_empty() { is_required } else { is_everywhere };
    Ok(json!({"allNamespaces": is_everywhere, "namespaces": listed}))
}

async fn name_nodes_without_isolation(client: &Client, consequence: &str) -> Result<(), Failure> {
    let nodes = objects::parse_all(&objects::list(client, "nodes", "").await?)?;
    let others = nodes.iter().filter(|node| node.label(ISOLATION_LABEL) != Some("true"));
    let count = others.count();
    if count > 0 {
        print_message(format!(
            "warning: nodes that do not isolate users {consequence}: {count} of {}; `muster nodes` \
             shows which",
            nodes.len()
        ));
    }
    Ok(())
}
