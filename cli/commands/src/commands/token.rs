//! `muster token`

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use muster_client::{Client, api};
use serde_json::{Value, json};

use crate::args::duration::seconds;
use crate::args::{Format, Global, Output};
use crate::connect::{addresses_for_login, connect};
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

/// How long a join token is valid by default.
const JOIN_TTL: Duration = Duration::from_secs(3600);
/// How far this machine's clock may be ahead of the coordinator's.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(300);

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
    ///
    /// Without --user or --role it is a token of your own, with the roles of the credential that
    /// you use.
    Create(TokenCreate),
    /// List your tokens and sessions, or as an admin all tokens, without their secrets.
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
    #[arg(long, value_parser = ["agent", "member"])]
    pub(crate) role: Option<String>,
    /// How many machines can join with the token.
    #[arg(
        long,
        default_value_t = 1,
        conflicts_with = "user",
        requires = "role",
        value_name = "COUNT"
    )]
    pub(crate) uses: u32,
    /// Create a token for this user, who is added if necessary.
    #[arg(long, conflicts_with = "role", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// The user's role: viewer, editor or admin, in all namespaces or in one. Can be repeated.
    /// Without it, the user has only the roles that teams and role bindings give.
    #[arg(long, value_name = "ROLE[:NAMESPACE]", requires = "user", conflicts_with = "role")]
    pub(crate) grant: Vec<String>,
    /// A description of the token.
    #[arg(long, conflicts_with = "role", value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// How long the token is valid: 30m, 12h, 7d. [default: 1h for join tokens, forever with
    /// --user, 90d for your own]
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
            remove(&connect(global)?, ids).await?;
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

async fn remove(client: &Client, ids: &[String]) -> Result<(), Failure> {
    let tokens = client.list_tokens().await?;
    for id in ids {
        let was_listed = tokens.iter().any(|token| token.id == *id);
        match client.remove_token(id).await {
            // It has ended with an earlier token in the list, from which it descends.
            Err(error) if error.is_not_found() && was_listed => {}
            result => result?,
        }
        line(format!("token/{id} removed"));
    }

    // Whoever removes a user's token may expect that to end their access.
    let mut users = BTreeSet::new();
    for id in ids {
        match tokens.iter().find(|token| token.id == *id) {
            Some(token) if token.user.is_empty() => {}
            Some(token) => users.extend([token.user.as_str()]),
            // The user has replaced this token with others.
            None => users.extend(id.strip_prefix("user-")),
        }
    }
    let Ok(caller) = client.who_am_i().await else { return Ok(()) };
    for user in users.into_iter().filter(|user| *user != caller.who) {
        if let Ok(person) = client.person(user).await
            && (person.credential_count > 0 || !person.issuer.is_empty())
        {
            print_message(format!(
                "{user} can still sign in: `muster user describe {user}` shows how, and `muster \
                 user remove {user}` ends all access."
            ));
        }
    }
    Ok(())
}

async fn create_token(global: &Global, create: &TokenCreate) -> Result<(), Failure> {
    use api::create_token_request::Purpose;
    let seconds = |ttl: Duration| ttl.as_secs();
    if create.user.as_deref() == Some("") {
        return Err(Failure::usage("--user is empty; name a user, or leave it out for yourself"));
    }
    let (purpose, ttl_s) = match &create.role {
        None => {
            let grants = create.grant.iter().map(|text| {
                let (role, namespace) = parse_grant(text);
                api::Grant { role: role.to_owned(), namespace: namespace.to_owned() }
            });
            let user = api::UserPurpose {
                name: create.user.clone().unwrap_or_default(),
                grants: grants.collect(),
                description: create.description.clone().unwrap_or_default(),
            };
            (Purpose::User(user), create.ttl.map_or(0, seconds))
        }
        Some(role) => {
            let join = api::JoinPurpose { role: role.clone(), uses: create.uses };
            (Purpose::Join(join), seconds(create.ttl.unwrap_or(JOIN_TTL)))
        }
    };

    let client = connect(global)?;
    let request = api::CreateTokenRequest { ttl_s, purpose: Some(purpose), seed: Vec::new() };
    let created = client.create_token(request).await?;
    warn_of_early_expiry(&created, create.ttl);
    let expires = created.expires.map(timestamp);
    match create.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let mut value = json!({ "id": created.id, "token": created.token });
            if create.role.is_none() {
                value["expires"] = json!(expires);
            }
            print_value(&value, format)
        }
        Format::Name => {
            line(format!("token/{}", created.id));
            Ok(())
        }
        Format::Table | Format::Wide => {
            line(&created.token);
            print_message(match (&create.user, create.role.as_deref()) {
                (None, None) => format!(
                    "this token is not shown again; its id is {}, and it expires at {}",
                    created.id,
                    expires.unwrap_or_default()
                ),
                (Some(_), _) => {
                    let server = addresses_for_login(global, &client, &created.token);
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

/// Returns the role and the namespace of a `--grant`.
fn parse_grant(text: &str) -> (&str, &str) {
    text.split_once(':').unwrap_or((text, ""))
}

/// Warns if the credential with which a token was made has cut its life short.
fn warn_of_early_expiry(created: &api::CreateTokenReply, ttl: Option<Duration>) {
    let Some((expires, ttl)) = created.expires.zip(ttl) else { return };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    if Duration::from_millis(expires) + CLOCK_TOLERANCE < now.saturating_add(ttl) {
        print_message(format!(
            "warning: the token expires at {}, earlier than --ttl asks: it cannot outlast the token \
             that you use, or 90 days after a sign-in",
            timestamp(expires)
        ));
    }
}

pub(super) fn show(tokens: &[api::TokenInfo], format: Format) -> Result<(), Failure> {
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
            let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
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
                    or_dash(&token.user),
                    or_dash(&token.kind),
                    token.description.clone(),
                ]
            });

            let header = vec![
                "ID",
                "PURPOSE",
                "ROLE",
                "USED",
                "CREATED",
                "EXPIRES",
                "USER",
                "KIND",
                "DESCRIPTION",
            ];
            print_rows(&TextTable { header, rows: rows.collect() });
            Ok(())
        }
    }
}

/// Formats Unix milliseconds as RFC 3339.
pub(super) fn timestamp(millis: u64) -> String {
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

pub(super) fn to_json(token: &api::TokenInfo) -> Value {
    json!({
        "id": token.id,
        "purpose": token.purpose,
        "user": token.user,
        "kind": token.kind,
        "description": token.description,
        "role": token.role,
        "uses": token.uses,
        "used": token.used,
        "grants": token.grants.iter().map(grant).collect::<Vec<_>>(),
        "created": timestamp(token.created),
        "expires": token.expires.map(timestamp),
    })
}
