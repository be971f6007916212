//! The users and groups in role bindings, for teams and for the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use derive_more::Display;
use muster_client::{Client, api};
use muster_kinds::teams::role_of_binding;
use muster_model::{ObjectMeta, PersonName, canonical_user_name, check_group_name};
use serde_json::{Value, json};

use crate::args::{Format, stored_name};
use crate::cluster::isolation::is_cluster_admin;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

/// The users and groups on a command line.
#[derive(Debug, Args)]
pub(crate) struct Subjects {
    /// The names of the users.
    #[arg(required_unless_present = "groups", value_name = "USER", value_parser = stored_name)]
    pub(crate) users: Vec<String>,
    /// A group of users. Can be repeated.
    #[arg(long = "group", value_name = "GROUP")]
    pub(crate) groups: Vec<String>,
}

impl Subjects {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Subject<'_>> {
        let users = self.users.iter().map(|name| Subject::User(name));
        users.chain(self.groups.iter().map(|name| Subject::Group(name)))
    }
}

/// A subject of a role binding, other than a service account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
pub(crate) enum Subject<'n> {
    #[display("user/{_0}")]
    User(&'n str),
    #[display("group/{_0}")]
    Group(&'n str),
}

impl<'n> Subject<'n> {
    fn of(subject: &'n Value) -> Option<Self> {
        let name = subject["name"].as_str()?;
        match subject["kind"].as_str()? {
            "User" => Some(Self::User(name)),
            "Group" => Some(Self::Group(name)),
            _ => None,
        }
    }

    /// Whether both mean the same user or group. A manifest may have capitals in an address.
    fn is_same(self, other: Subject<'_>) -> bool {
        match (self, other) {
            (Self::User(name), Subject::User(other)) => {
                canonical_user_name(name) == canonical_user_name(other)
            }
            _ => self == other,
        }
    }

    /// Returns this subject's roles, from the result of [`roles`].
    pub(crate) fn roles_in<'b>(
        self,
        roles: &BTreeMap<Subject<'b>, BTreeSet<&'b str>>,
    ) -> BTreeSet<&'b str> {
        let own = roles.iter().filter(|(subject, _)| self.is_same(**subject));
        own.flat_map(|(_, roles)| roles).copied().collect()
    }

    fn to_json(self) -> Value {
        match self {
            Self::User(name) => json!({"kind": "User", "name": name}),
            Self::Group(name) => json!({"kind": "Group", "name": name}),
        }
    }

    /// Says why nobody could sign in as this subject.
    pub(crate) fn name_problem(self) -> Option<String> {
        match self {
            Self::User(name) => PersonName::new(name).err().map(|rule| format!("{name:?}: {rule}")),
            Self::Group("system:authenticated") => None,
            Self::Group(name) => {
                check_group_name(name).err().map(|rule| format!("{name:?}: {rule}"))
            }
        }
    }
}

fn subjects_of(binding: &Value) -> impl Iterator<Item = Subject<'_>> {
    binding["subjects"].as_array().into_iter().flatten().filter_map(Subject::of)
}

/// Returns the roles that the bindings give to each user and group.
pub(crate) fn roles<'b>(
    bindings: impl IntoIterator<Item = &'b Value>,
) -> BTreeMap<Subject<'b>, BTreeSet<&'b str>> {
    let mut roles: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for binding in bindings {
        let role = role_of_binding(binding);
        for subject in subjects_of(binding) {
            roles.entry(subject).or_default().insert(role);
        }
    }
    roles
}

/// Returns the list of the users and groups of bindings with their roles.
pub(super) fn to_json(bindings: &[Value]) -> Value {
    let mut items = Vec::new();
    for (subject, roles) in roles(bindings) {
        let mut item = subject.to_json();
        item["roles"] = json!(roles);
        items.push(item);
    }
    json!({"items": items})
}

/// Prints the users and groups of bindings with their roles.
pub(crate) fn print(bindings: &[Value], format: Format) -> Result<(), Failure> {
    let roles = roles(bindings);
    match format {
        Format::Json | Format::Yaml => print_value(&to_json(bindings), format)?,
        Format::Name => {
            for subject in roles.keys() {
                line(subject.to_string());
            }
        }
        Format::Table | Format::Wide => {
            let mut rows = Vec::new();
            for (subject, roles) in roles {
                let name = match subject {
                    Subject::User(name) => name.to_owned(),
                    Subject::Group(_) => subject.to_string(),
                };
                rows.push(vec![name, Vec::from_iter(roles).join(",")]);
            }
            print_rows(&TextTable { header: vec!["USER", "ROLE"], rows });
        }
    }
    Ok(())
}

/// Fails with all `problems`, if there are any.
pub(crate) fn refuse(problems: &[String]) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!("{}\nnothing was changed", problems.join("\n"))))
}

/// Removes subjects from all bindings, and adds them to the one named `target`. Returns the
/// bindings that change.
pub(crate) fn rebind(
    mut bindings: Vec<Value>,
    named: &Subjects,
    target: Option<&str>,
) -> Vec<Value> {
    let named: BTreeSet<Subject<'_>> = named.iter().collect();
    let is_named = |subject: Subject<'_>| named.iter().any(|named| named.is_same(subject));
    let is_target = |binding: &Value| target.is_some_and(|name| binding.name() == name);
    bindings.retain(|binding| is_target(binding) || subjects_of(binding).any(is_named));
    for binding in &mut bindings {
        let mut subjects = binding["subjects"].as_array().cloned().unwrap_or_default();
        subjects.retain(|subject| Subject::of(subject).is_none_or(|known| !is_named(known)));
        if is_target(binding) {
            subjects.extend(named.iter().map(|subject| subject.to_json()));
        }
        binding["subjects"] = subjects.into();
    }
    bindings
}

/// Says which users cannot sign in yet and which groups are empty, if the caller may list users.
pub(crate) async fn explain_missing(client: &Client, named: &Subjects) {
    if !is_cluster_admin(client).await {
        return;
    }
    let Ok(people) = client.people(false).await else { return };

    for name in &named.users {
        let can_sign_in = |person: &api::PersonInfo| {
            person.name == *name
                && (person.credential_count > 0
                    || person.awaits_provider
                    || !person.issuer.is_empty())
        };
        if people.iter().any(can_sign_in) {
            continue;
        }
        let is_other_case = |person: &&api::PersonInfo| {
            person.name != *name && person.name.to_lowercase() == name.to_lowercase()
        };
        print_message(match people.iter().find(is_other_case) {
            Some(other) => format!(
                "warning: this role does not apply to the user {}, because names must match in case",
                other.name
            ),
            None => format!(
                "{name} has not logged in yet. With single sign-on, the role applies when they do; \
                 without it, they need `muster user invite {name}` or a token."
            ),
        });
    }
    for group in named.groups.iter().filter(|group| !group.starts_with("system:")) {
        if !people.iter().any(|person| is_in_group(person, group)) {
            print_message(format!(
                "Nobody is in the group {group} yet. Its members come from the provider when they \
                 sign in, or from `muster user update USER --add-group`."
            ));
        }
    }
}

fn is_in_group(person: &api::PersonInfo, group: &String) -> bool {
    person.groups.contains(group) || person.provider_groups.contains(group)
}

/// Warns of roles that users keep in a namespace, or in the whole cluster if it is empty, if the
/// caller may look at users.
pub(crate) async fn warn_of_remaining_roles(client: &Client, named: &Subjects, namespace: &str) {
    if !is_cluster_admin(client).await {
        return;
    }
    let applies = |grant: &&api::Grant| grant.namespace.is_empty() || grant.namespace == namespace;
    let tokens = match client.list_tokens().await {
        Ok(tokens) => tokens,
        Err(error) => {
            return print_message(format!(
                "warning: cannot check whether tokens or groups still grant a role there: {error}; \
                 `muster user describe USER` shows them"
            ));
        }
    };

    for name in &named.users {
        let mut has_warned = false;
        for token in &tokens {
            let is_own = token.user == *name || token.id == format!("user-{name}");
            if is_own && let Some(grant) = token.grants.iter().find(applies) {
                has_warned = true;
                print_message(format!(
                    "warning: the token {} still grants the role {} there; replace it with one \
                     that does not",
                    token.id, grant.role
                ));
            }
        }

        if !has_warned
            && let Ok(person) = client.person(name).await
            && let Some(grant) = person.grants.iter().find(applies)
        {
            print_message(format!(
                "warning: {name} still has the role {} there, through a group or a role in the \
                 whole cluster; `muster user describe {name}` shows their groups",
                grant.role
            ));
        }
    }
}
