//! `muster role`

use std::process::ExitCode;

use clap::{Args, Subcommand};
use muster_client::Client;
use muster_model::{AccessRole, ObjectMeta};
use serde_json::{Value, json};

use super::team::subjects::{self, Subjects};
use crate::args::{Format, Global, Output};
use crate::cluster::objects::{self, parse_all};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::line;

const ROLES: [AccessRole; 3] = [AccessRole::Viewer, AccessRole::Editor, AccessRole::Admin];

/// `muster role`
#[derive(Debug, Args)]
pub(crate) struct Role {
    #[command(subcommand)]
    pub(crate) command: RoleCommand,
}

/// The subcommands of `muster role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Grant users or groups a cluster-wide role, or change it.
    Add {
        /// Their role.
        #[arg(value_parser = ["viewer", "editor", "admin"])]
        role: String,
        #[command(flatten)]
        subjects: Subjects,
        #[command(flatten)]
        output: Output,
    },
    /// Remove users or groups from every ClusterRoleBinding. Their roles in teams stay.
    Remove {
        #[command(flatten)]
        subjects: Subjects,
        #[command(flatten)]
        output: Output,
    },
    /// List the users and groups that have a cluster-wide role.
    List(Output),
}

pub(super) async fn run(global: &Global, args: &Role) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    match &args.command {
        RoleCommand::Add { role, subjects, output } => {
            set_role(&client, subjects, AccessRole::named(role), output.output).await?;
        }
        RoleCommand::Remove { subjects, output } => {
            set_role(&client, subjects, None, output.output).await?;
        }
        RoleCommand::List(output) => subjects::print(&bindings(&client).await?, output.output)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn bindings(client: &Client) -> Result<Vec<Value>, Failure> {
    parse_all(&objects::list(client, "clusterrolebindings", "").await?)
}

fn binding_name(role: AccessRole) -> String {
    format!("muster-{role}s")
}

fn new_binding(role: AccessRole) -> Value {
    let cluster_role = match role {
        AccessRole::Viewer => "view",
        AccessRole::Editor => "edit",
        AccessRole::Admin => "cluster-admin",
    };
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": binding_name(role)},
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": cluster_role,
        },
    })
}

async fn set_role(
    client: &Client,
    named: &Subjects,
    role: Option<AccessRole>,
    format: Format,
) -> Result<(), Failure> {
    let change = async || changed_bindings(bindings(client).await?, named, role);
    objects::update(client, "the roles of the cluster", change).await?;

    if matches!(format, Format::Table | Format::Wide) {
        for subject in named.iter() {
            match role {
                Some(role) => line(format!("{subject} is {role} in the whole cluster")),
                None => line(format!("{subject} removed from the role bindings of the cluster")),
            }
        }
    } else {
        subjects::print(&bindings(client).await?, format)?;
    }
    match role {
        Some(_) => subjects::explain_missing(client, named).await,
        None => subjects::warn_of_remaining_roles(client, named, "").await,
    }
    Ok(())
}

fn changed_bindings(
    mut bindings: Vec<Value>,
    named: &Subjects,
    role: Option<AccessRole>,
) -> Result<Vec<Value>, Failure> {
    let roles = subjects::roles(&bindings);
    let mut problems = Vec::new();
    for subject in named.iter() {
        if role.is_some() {
            problems.extend(subject.name_problem());
        } else if subject.roles_in(&roles).is_empty() {
            problems.push(format!("{subject} has no such role; `muster role list` shows who has"));
        }
    }
    subjects::refuse(&problems)?;
    let Some(role) = role else { return Ok(subjects::rebind(bindings, named, None)) };

    // The bindings that admins have written themselves stay as they are.
    bindings.retain(|binding| ROLES.iter().any(|role| binding.name() == binding_name(*role)));
    let target = binding_name(role);
    let wanted = new_binding(role);
    match bindings.iter().find(|binding| binding.name() == target) {
        None => bindings.push(wanted),
        Some(binding) if binding["roleRef"]["name"] == wanted["roleRef"]["name"] => {}
        Some(_) => {
            return Err(Failure::usage(format!(
                "the ClusterRoleBinding {target} gives another role than {role}; rename it"
            )));
        }
    }
    Ok(subjects::rebind(bindings, named, Some(&target)))
}
