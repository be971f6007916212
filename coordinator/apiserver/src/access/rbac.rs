//! Evaluates the roles and role bindings (`rbac.authorization.k8s.io`) stored in the state.
//!
//! Binding a built-in role grants the same as `muster token create --grant`, over both gRPC and
//! HTTP. Binding a custom role grants its rules over HTTP only, because only that API has resources
//! and verbs. No rule can grant the right to change roles, bindings or tokens, since that right
//! leads to all others.

use std::collections::{BTreeMap, BTreeSet};

use muster_apimachinery::selects;
use muster_model::{AccessRole, Grant, MetaField, Namespace, ObjectKey, ObjectMeta};
use muster_state::{State, is_access_object};
use serde_json::Value;

/// The prefix of a service account's user name. Its namespace and name follow.
const ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// One rule of a role.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    verbs: Vec<String>,
    groups: Vec<String>,
    /// `pods`, `pods/log` and so on.
    resources: Vec<String>,
    /// The object names that the rule applies to. Empty for all names.
    names: Vec<String>,
}

/// A rule with the scope in which it was granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantedRule {
    /// `None` if the rule applies cluster-wide.
    namespace: Option<Namespace>,
    rule: Rule,
}

/// An operation in the terms that RBAC rules use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Action<'a> {
    pub(crate) verb: &'a str,
    pub(crate) group: &'a str,
    /// The resource including any subresource, as in `pods/log`.
    pub(crate) resource: &'a str,
    /// Empty if the operation is not about a single object.
    pub(crate) name: &'a str,
    /// `None` for all namespaces and for cluster-scoped resources.
    pub(crate) namespace: Option<&'a Namespace>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Permissions {
    Role(AccessRole),
    Rules(Vec<Rule>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Binding {
    namespace: Option<Namespace>,
    permissions: Permissions,
}

/// The role bindings and service accounts of one state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Rbac {
    bindings: Vec<Binding>,
    /// The positions in `bindings` that name each user or service account.
    by_user: BTreeMap<String, Vec<usize>>,
    /// The positions in `bindings` that name each group.
    by_group: BTreeMap<String, Vec<usize>>,
    /// The uid of each service account, by user name.
    accounts: BTreeMap<String, String>,
}

fn strings(value: &Value) -> Vec<String> {
    let strings = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    strings.map(ToOwned::to_owned).collect()
}

fn list_matches(list: &[String], wanted: &str) -> bool {
    list.iter().any(|entry| entry == "*" || entry == wanted)
}

/// Maps a built-in cluster role to the role that it grants. Returns `None` for other names.
pub(crate) fn built_in_role(name: &str, is_cluster_wide: bool) -> Option<AccessRole> {
    Some(match name {
        "cluster-admin" => AccessRole::Admin,
        // Bound cluster-wide, `admin` must not grant nodes, members and tokens, as
        // `AccessRole::Admin` would.
        "admin" if is_cluster_wide => AccessRole::Editor,
        "admin" => AccessRole::Admin,
        "edit" => AccessRole::Editor,
        "view" => AccessRole::Viewer,
        _ => return None,
    })
}

/// Returns the user name of a service account.
pub(crate) fn account_user(namespace: &str, name: &str) -> String {
    format!("{ACCOUNT_PREFIX}{namespace}:{name}")
}

/// The account that is encoded in the name of a service account's token. Token names cannot contain
/// dots, and an account can have many tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AccountToken {
    /// See [`account_user`].
    pub(crate) user: String,
    /// The uid of the account, so that a token does not work for a later account of the same name.
    pub(crate) uid: String,
}

impl AccountToken {
    /// Returns the name for a new token of this account.
    pub(crate) fn name(&self, random: &str) -> String {
        format!("{}:{}:{random}", self.user.replace('.', "/"), self.uid)
    }

    /// Parses a token name. Returns `None` for the token of an ordinary user.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(ACCOUNT_PREFIX)?.split(':');
        let namespace = parts.next()?;
        let account = parts.next()?;
        let uid = parts.next()?;
        let user = account_user(namespace, &account.replace('/', "."));
        Some(Self { user, uid: uid.to_owned() })
    }
}

/// Adds the groups of the system to those that a person has or an admin impersonates. As in
/// Kubernetes, impersonated groups replace those of a service account.
pub(crate) fn groups_of(user: &str, given: &[String]) -> Vec<String> {
    [given, &system_groups(user, given)].concat()
}

fn system_groups(user: &str, given: &[String]) -> Vec<String> {
    let mut groups = Vec::new();
    if given.is_empty()
        && let Some((namespace, _)) =
            user.strip_prefix(ACCOUNT_PREFIX).and_then(|rest| rest.split_once(':'))
    {
        groups.push("system:serviceaccounts".into());
        groups.push(format!("system:serviceaccounts:{namespace}"));
    }
    if !given
        .iter()
        .any(|group| group == "system:authenticated" || group == "system:unauthenticated")
    {
        groups.push("system:authenticated".into());
    }
    groups
}

impl Rbac {
    /// Collects the bindings and service accounts in `state`.
    pub(crate) fn from_state(state: &State) -> Self {
        let mut roles: BTreeMap<(&str, &str), Vec<Rule>> = BTreeMap::new();
        let mut bindings = Vec::new();
        let mut by_user: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        let mut by_group: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        let mut accounts = BTreeMap::new();
        let mut objects = Vec::new();
        for (key, object) in state.tables().objects.iter() {
            if key.resource == "serviceaccounts" {
                accounts.insert(account_user(&key.namespace, &key.name), object.uid.0.clone());
            } else if is_access_object(key)
                && let Ok(value) = serde_json::from_str::<Value>(&object.json)
            {
                objects.push((key, value));
            }
        }

        for (key, role) in &objects {
            let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array();
            let is_aggregated = |candidate: &&(&ObjectKey, Value)| {
                let labels = candidate.1.meta(MetaField::Labels);
                candidate.0.resource == key.resource
                    && candidate.0 != *key
                    && selectors.into_iter().flatten().any(|selector| selects(selector, labels))
            };

            let parts =
                objects.iter().filter(is_aggregated).flat_map(|(_, part)| part["rules"].as_array());
            let own = if selectors.is_none() { role["rules"].as_array() } else { None };
            if own.is_some() || selectors.is_some() {
                let rules = own.into_iter().chain(parts).flatten();
                let rule = |rule: &Value| Rule {
                    verbs: strings(&rule["verbs"]),
                    groups: strings(&rule["apiGroups"]),
                    resources: strings(&rule["resources"]),
                    names: strings(&rule["resourceNames"]),
                };
                roles.insert((&key.namespace, &key.name), rules.map(rule).collect());
            }
        }

        for (key, binding) in &objects {
            let namespace = Namespace::new(key.namespace.as_str()).ok();
            let role = &binding["roleRef"]["name"];
            let kind = &binding["roleRef"]["kind"];
            let Some(role) = role.as_str() else { continue };
            let role_namespace = if kind == "ClusterRole" { "" } else { &key.namespace };
            let built_in = if role_namespace.is_empty() {
                built_in_role(role, namespace.is_none())
            } else {
                None
            };

            let permissions = match (built_in, roles.get(&(role_namespace, role))) {
                (Some(role), _) => Permissions::Role(role),
                (None, Some(rules)) => Permissions::Rules(rules.clone()),
                (None, None) if role_namespace.is_empty() && role.starts_with("kubeflow-") => {
                    // The bindings of Kubeflow's contributors refer to `kubeflow-edit` and the
                    // like.
                    let name =
                        role.strip_prefix("kubeflow-").filter(|name| *name != "cluster-admin");
                    match name.and_then(|name| built_in_role(name, namespace.is_none())) {
                        Some(role) => Permissions::Role(role),
                        None => continue,
                    }
                }
                // A binding grants nothing while its role does not exist.
                (None, None) => continue,
            };

            for subject in binding["subjects"].as_array().into_iter().flatten() {
                let Some(name) = subject["name"].as_str() else { continue };
                let positions = match subject["kind"].as_str() {
                    None => continue,
                    Some("Group") => by_group.entry(name.to_owned()),
                    Some("ServiceAccount") => {
                        let namespace = subject["namespace"].as_str().unwrap_or(&key.namespace);
                        by_user.entry(account_user(namespace, name))
                    }
                    Some(_) => by_user.entry(name.to_owned()),
                };
                positions.or_default().push(bindings.len());
            }
            bindings.push(Binding { namespace, permissions });
        }

        Self { bindings, by_user, by_group, accounts }
    }

    fn bindings_of(&self, user: &str, groups: &[String]) -> impl Iterator<Item = &Binding> {
        let mut positions: BTreeSet<usize> = BTreeSet::new();
        positions.extend(self.by_user.get(user).into_iter().flatten());
        for group in groups.iter().chain(&system_groups(user, groups)) {
            positions.extend(self.by_group.get(group).into_iter().flatten());
        }
        positions.into_iter().map(|position| &self.bindings[position])
    }

    /// Returns the roles that bindings grant to a user.
    pub(crate) fn grants(&self, user: &str, groups: &[String]) -> Vec<Grant> {
        let grant = |binding: &Binding| match binding.permissions {
            Permissions::Role(role) => Some(Grant { namespace: binding.namespace.clone(), role }),
            Permissions::Rules(_) => None,
        };
        let masters = groups.iter().find(|group| *group == "system:masters");
        let everything = masters.map(|_| Grant { namespace: None, role: AccessRole::Admin });
        self.bindings_of(user, groups).filter_map(grant).chain(everything).collect()
    }

    /// Returns the rules that bindings grant to a user.
    pub(crate) fn rules(&self, user: &str, groups: &[String]) -> Vec<GrantedRule> {
        let mut granted = Vec::new();
        for binding in self.bindings_of(user, groups) {
            if let Permissions::Rules(rules) = &binding.permissions {
                let namespace = &binding.namespace;
                let rules = rules.iter().cloned();
                granted
                    .extend(rules.map(|rule| GrantedRule { namespace: namespace.clone(), rule }));
            }
        }
        granted
    }

    /// Returns those of a user's groups that a binding in this namespace names.
    pub(super) fn groups_bound_in(
        &self,
        namespace: &Namespace,
        user: &str,
        groups: &[String],
    ) -> Vec<String> {
        let is_here =
            |position: &usize| self.bindings[*position].namespace.as_ref() == Some(namespace);
        let mut groups = groups_of(user, groups);
        groups.retain(|group| self.by_group.get(group).into_iter().flatten().any(is_here));
        groups
    }

    /// Returns the uid of a service account.
    pub(crate) fn account(&self, user: &str) -> Option<&str> {
        self.accounts.get(user).map(String::as_str)
    }
}

impl GrantedRule {
    /// Returns whether the rule allows `action`.
    pub(crate) fn allows(&self, action: Action<'_>) -> bool {
        let Rule { verbs, groups, resources, names } = &self.rule;
        let (_, subresource) = action.resource.split_once('/').unwrap_or((action.resource, ""));
        let is_in_scope = self.namespace.is_none() || self.namespace.as_ref() == action.namespace;
        is_in_scope
            && list_matches(verbs, action.verb)
            && list_matches(groups, action.group)
            && (list_matches(resources, action.resource)
                || (!subresource.is_empty() && resources.contains(&format!("*/{subresource}"))))
            && (names.is_empty() || names.iter().any(|name| name == action.name))
    }

    /// Renders the rule as a `ResourceRule` of a rules review, if it applies in `namespace`.
    pub(crate) fn to_resource_rule(&self, namespace: Option<&Namespace>) -> Option<Value> {
        let is_in_scope = self.namespace.is_none() || self.namespace.as_ref() == namespace;
        is_in_scope.then(|| {
            serde_json::json!({
                "verbs": self.rule.verbs,
                "apiGroups": self.rule.groups,
                "resources": self.rule.resources,
                "resourceNames": self.rule.names,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{Timestamp, Uid};
    use muster_state::{Body, Command, Index, Policy, PutObject, decide};
    use serde_json::json;

    use super::*;

    fn rbac(objects: &[(&str, &str, &str, Value)]) -> Rbac {
        let mut state = State::default();
        for (index, (kind, namespace, name, value)) in objects.iter().enumerate() {
            let key = ObjectKey {
                resource: format!("{kind}.rbac.authorization.k8s.io"),
                namespace: (*namespace).into(),
                name: (*name).into(),
            };
            let put = PutObject::new(key, Uid("u".into()), value.to_string());
            let command = Command { request: None, at: Timestamp(1), body: Body::PutObject(put) };
            let decision = decide(&state, &Policy::default(), &command);
            state.apply(Index(index as u64 + 1), &decision.changes);
        }
        Rbac::from_state(&state)
    }

    #[test]
    fn the_name_of_a_token_says_whose_it_is() {
        let token = AccountToken { user: account_user("team", "a.b"), uid: "u-1".into() };
        let name = token.name("x");
        assert!(!name.contains('.'));
        assert_eq!(AccountToken::from_name(&name), Some(token));
        assert_eq!(AccountToken::from_name("ada"), None);
    }

    #[test]
    fn bindings_give_roles_and_rules_where_they_are() {
        let bind = |kind: &str, role: &str, subject: Value| json!({"roleRef": {"kind": kind, "name": role}, "subjects": [subject]});
        let ada = json!({"kind": "User", "name": "ada"});
        let account = json!({"kind": "ServiceAccount", "name": "bot", "namespace": "team"});
        let rules = json!({"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods/log", "configmaps"], "resourceNames": ["a"]}]});
        let rbac = rbac(&[
            ("rolebindings", "team", "one", bind("ClusterRole", "edit", ada.clone())),
            ("clusterrolebindings", "", "all", bind("ClusterRole", "admin", ada)),
            ("rolebindings", "team", "bots", bind("Role", "reads", account.clone())),
            ("rolebindings", "team", "later", bind("Role", "missing", account)),
            ("roles", "team", "reads", rules),
        ]);

        let team = Namespace::new("team").unwrap();
        let grants = rbac.grants("ada", &[]);
        assert_eq!(Grant::role_in(&grants, Some(&team)), Some(AccessRole::Editor));
        assert_eq!(Grant::role_in(&grants, None), Some(AccessRole::Editor), "not an admin");

        let bot = rbac.rules(&account_user("team", "bot"), &[]);
        let action = Action {
            verb: "get",
            group: "",
            resource: "pods/log",
            name: "a",
            namespace: Some(&team),
        };
        assert!(bot.len() == 1 && bot[0].allows(action));

        let others = [
            Action { verb: "delete", ..action },
            Action { resource: "pods", ..action },
            Action { name: "b", ..action },
            Action { namespace: None, ..action },
        ];
        assert!(!others.iter().any(|action| bot[0].allows(*action)));
        assert!(rbac.rules("ada", &[]).is_empty());
    }

    #[test]
    fn a_role_may_be_put_together_from_others() {
        let part = |label: &str, verb: &str| json!({"metadata": {"labels": {"into": label}}, "rules": [{"verbs": [verb], "apiGroups": [""], "resources": ["pods"]}]});
        let whole = json!({"rules": null, "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"into": "ops"}}]}});
        let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "ops"}, "subjects": [{"kind": "User", "name": "ada"}]});
        let rbac = rbac(&[
            ("clusterroles", "", "ops", whole),
            ("clusterroles", "", "a", part("ops", "get")),
            ("clusterroles", "", "b", part("ops", "list")),
            ("clusterroles", "", "c", part("other", "delete")),
            ("clusterrolebindings", "", "ada", binding),
        ]);
        let action = Action { verb: "get", group: "", resource: "pods", name: "", namespace: None };
        let may =
            |verb| rbac.rules("ada", &[]).iter().any(|rule| rule.allows(Action { verb, ..action }));
        assert!(may("get") && may("list") && !may("delete"));
    }
}
