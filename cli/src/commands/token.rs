//! `muster token`

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use muster_client::api;
use serde_json::{Value, json};

use crate::args::duration::seconds;
use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

/// How long a join token is valid by default.
const JOIN_TTL: Duration = Duration::from_secs(3600);

/// `muster token`
#[derive(Debug, Args)]
pub(crate) struct Token {
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

/// The subcommands of `muster token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be shown again.
    Create(TokenCreate),
    /// List all tokens, without their secrets.
    List(Output),
    /// Remove tokens. Machines that have joined with them stay in the cluster; use `token revoke`
    /// for those.
    Remove {
        /// The ids of the tokens, as shown by `muster token list`.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Revoke the certificates of an agent, a member or a user. They can get new ones with a token.
    ///
    /// A member is also removed, because it issues its own certificates. If it is the last member,
    /// or too few others respond, it is only revoked: check `muster members`, and remove it with
    /// `muster members remove` once that is possible.
    Revoke {
        /// agent/NODE, member/ID or user/NAME; or agent/NODE/AGENT (see the agent's log) for a
        /// former agent of a node.
        #[arg(value_name = "SUBJECT")]
        subject: String,
    },
}

/// `muster token create`
#[derive(Debug, Args)]
pub(crate) struct TokenCreate {
    /// Create a join token for agents or members.
    #[arg(long, value_parser = ["agent", "member"], required_unless_present = "user")]
    pub(crate) role: Option<String>,
    /// How many machines can join with the token.
    #[arg(long, default_value_t = 1, conflicts_with = "user", value_name = "COUNT")]
    pub(crate) uses: u32,
    /// Create a token for this user.
    #[arg(long, conflicts_with = "role", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// The user's role: viewer, editor or admin, in all namespaces or in one. Can be repeated.
    /// Without it, the user has only the roles that teams and role bindings give.
    #[arg(long, value_name = "ROLE[:NAMESPACE]", requires = "user", conflicts_with = "role")]
    pub(crate) grant: Vec<String>,
    /// How long the token is valid: 30m, 12h, 7d. [default: 1h for join tokens, forever for users]
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    #[command(flatten)]
    pub(crate) output: Output,
}

pub(super) async fn run(global: &Global, args: &Token) -> Result<ExitCode, Failure> {
    match &args.command {
        TokenCommand::Create(create) => create_token(global, create).await?,
        TokenCommand::List(output) => {
            show(&connect(global)?.list_tokens().await?, output.output)?;
        }
        TokenCommand::Remove { ids } => {
            let client = connect(global)?;
            for id in ids {
                client.remove_token(id).await?;
                line(format!("token/{id} removed"));
            }
        }
        TokenCommand::Revoke { subject } => {
            let api::RevokeReply { known, subject } = connect(global)?.revoke(subject).await?;
            line(format!("the certificates of {subject} are revoked"));
            if !known {
                print_message(format!(
                    "there is no {subject} at the moment; `muster nodes`, `muster members` and \
                     `muster token list` show the names"
                ));
            } else if let Some(id) = subject.strip_prefix("member/") {
                print_message(format!(
                    "if `muster members` still lists member {id}, it can issue itself a new \
                     certificate; remove it with `muster members remove {id}`"
                ));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn create_token(global: &Global, create: &TokenCreate) -> Result<(), Failure> {
    use api::create_token_request::Purpose;
    let seconds = |ttl: Duration| ttl.as_secs();
    let (purpose, ttl_s) = match (&create.user, &create.role) {
        (Some(name), _) => {
            let grants = create.grant.iter().map(|text| {
                let (role, namespace) = text.split_once(':').unwrap_or((text, ""));
                api::Grant { role: role.to_owned(), namespace: namespace.to_owned() }
            });
            let user = api::UserPurpose { name: name.clone(), grants: grants.collect() };
            (Purpose::User(user), create.ttl.map_or(0, seconds))
        }
        (None, role) => {
            let role = role.clone().unwrap_or_default();
            let join = api::JoinPurpose { role, uses: create.uses };
            (Purpose::Join(join), seconds(create.ttl.unwrap_or(JOIN_TTL)))
        }
    };

    let client = connect(global)?;
    let request = api::CreateTokenRequest { ttl_s, purpose: Some(purpose), seed: Vec::new() };
    let created = client.create_token(request).await?;
    match create.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({ "id": created.id, "token": created.token }), format)
        }
        Format::Name => {
            line(format!("token/{}", created.id));
            Ok(())
        }
        Format::Table | Format::Wide => {
            line(&created.token);
            print_message(match (&create.user, create.role.as_deref()) {
                (Some(_), _) => {
                    let server = client.address();
                    format!(
                        "this token is not shown again; the user should save it in a file with \
                         mode 600 and run\n  muster --token-file FILE login {server}"
                    )
                }
                (None, Some("member")) => {
                    let server = client.address();
                    let server = server.rsplit('/').next().unwrap_or_default();
                    format!(
                        "this token is not shown again, and gives access to the cluster's key; \
                         save it in a file with mode 600 on the new machine and run\n  muster \
                         coordinator --listen ADDR --join {server} --join-token-file FILE"
                    )
                }
                _ => format!(
                    "this token is not shown again; save it in a file with mode 600 on the new \
                     node and run\n  muster --server {} agent --join-token-file FILE",
                    client.address()
                ),
            });

            Ok(())
        }
    }
}

fn show(tokens: &[api::TokenInfo], format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => {
            let items: Vec<Value> = tokens.iter().map(to_json).collect();
            print_value(&json!({ "items": items }), format)
        }
        Format::Name => {
            for token in tokens.iter() {
                line(format!("token/{}", token.id));
            }
            Ok(())
        }
        Format::Table | Format::Wide => {
            let rows = tokens.iter().map(|token| {
                let (roles, used) = if token.purpose == "join" {
                    (token.role.clone(), format!("{} of {}", token.used, token.uses))
                } else {
                    (token.grants.iter().map(grant).collect::<Vec<_>>().join(", "), "-".into())
                };
                let expires = token.expires.map_or_else(|| "never".into(), timestamp);
                vec![
                    token.id.clone(),
                    token.purpose.clone(),
                    roles,
                    used,
                    timestamp(token.created),
                    expires,
                ]
            });

            let header = vec!["ID", "PURPOSE", "ROLE", "USED", "CREATED", "EXPIRES"];
            print_rows(&TextTable { header, rows: rows.collect() });
            Ok(())
        }
    }
}

/// Formats Unix milliseconds as RFC 3339.
fn timestamp(millis: u64) -> String {
    let millis = i64::try_from(millis).unwrap_or(i64::MAX);
    let seconds = jiff::Timestamp::from_second(millis / 1000);
    seconds.map_or_else(|_| "-".into(), |at| at.to_string())
}

/// Formats a grant as on the command line.
pub(super) fn grant(grant: &api::Grant) -> String {
    match &*grant.namespace {
        "" => grant.role.clone(),
        namespace => format!("{}:{namespace}", grant.role),
    }
}

fn to_json(token: &api::TokenInfo) -> Value {
    json!({
        "id": token.id,
        "purpose": token.purpose,
        "role": token.role,
        "uses": token.uses,
        "used": token.used,
        "grants": token.grants.iter().map(grant).collect::<Vec<_>>(),
        "created": timestamp(token.created),
        "expires": token.expires.map(timestamp),
    })
}
