//! What roles and their bindings give: the objects of `rbac.authorization.k8s.io`, as the state has them.
//!
//! A binding of a role that comes with Muster gives what `muster token create --grant` gives, over gRPC and HTTP. One of a role
//! of your own gives its rules over HTTP only, where there are resources and verbs. No rule gives the right to change roles,
//! bindings and tokens: who has it can take all others.

use std::collections::BTreeMap;

use muster_model::{AccessRole, Grant, Namespace, ObjectKey};
use muster_state::State;
use serde_json::Value;

/// The group of roles and bindings.
pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";
/// How the name of a service account as a user begins; namespace and name follow.
const ACCOUNT: &str = "system:serviceaccount:";

/// One rule of a role.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    verbs: Vec<String>,
    groups: Vec<String>,
    /// `pods`, `pods/log` and so on.
    resources: Vec<String>,
    /// Empty: all names.
    names: Vec<String>,
}

/// A rule, and where it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantedRule {
    /// None: everywhere.
    namespace: Option<Namespace>,
    rule: Rule,
}

/// What somebody wants to do, as rules name it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Action<'a> {
    pub(crate) verb: &'a str,
    pub(crate) group: &'a str,
    /// With the part, as in `pods/log`.
    pub(crate) resource: &'a str,
    /// Empty: none in particular.
    pub(crate) name: &'a str,
    /// None: everywhere, or with something that is in no namespace.
    pub(crate) namespace: Option<&'a Namespace>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Given {
    Role(AccessRole),
    Rules(Vec<Rule>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Binding {
    namespace: Option<Namespace>,
    /// Names of users, and of groups with a `@` before them.
    subjects: Vec<String>,
    given: Given,
}

/// See the module's documentation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Rbac {
    bindings: Vec<Binding>,
    /// The uids of service accounts, by the names that they have as users.
    accounts: BTreeMap<String, String>,
}

fn texts(value: &Value) -> Vec<String> {
    let texts = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    texts.map(ToOwned::to_owned).collect()
}

/// Whether a `LabelSelector` object selects these labels.
fn selects(selector: &Value, labels: &Value) -> bool {
    let mut equal = selector["matchLabels"].as_object().into_iter().flatten();
    let mut expressions = selector["matchExpressions"].as_array().into_iter().flatten();
    equal.all(|(name, value)| labels[name] == *value)
        && expressions.all(|one| {
            let value = &labels[one["key"].as_str().unwrap_or_default()];
            let is_listed = one["values"].as_array().is_some_and(|values| values.contains(value));
            match one["operator"].as_str() {
                Some("In") => is_listed,
                Some("NotIn") => !is_listed,
                Some("Exists") => value.is_string(),
                Some("DoesNotExist") => value.is_null(),
                _ => false,
            }
        })
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|one| one == "*" || one == wanted)
}

/// The role that one of the cluster roles gives that come with Muster. `None`: it is none of these.
pub(crate) fn shipped(name: &str, is_everywhere: bool) -> Option<AccessRole> {
    Some(match name {
        "cluster-admin" => AccessRole::Admin,
        // Everywhere, it does not give nodes, members and tokens, which an admin of the cluster has.
        "admin" if is_everywhere => AccessRole::Editor,
        "admin" => AccessRole::Admin,
        "edit" => AccessRole::Editor,
        "view" => AccessRole::Viewer,
        _ => return None,
    })
}

/// A service account's name as a user.
pub(crate) fn account_user(namespace: &str, name: &str) -> String {
    format!("{ACCOUNT}{namespace}:{name}")
}

/// What a service account's token is called: names have no dots, and each account can have many tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AccountToken {
    /// See [`account_user`].
    pub(crate) user: String,
    /// That of the account: another of the same name is another.
    pub(crate) uid: String,
}

impl AccountToken {
    /// The name of one more token.
    pub(crate) fn name(&self, random: &str) -> String {
        format!("{}:{}:{random}", self.user.replace('.', "/"), self.uid)
    }

    /// The account of a token's name; `None`: it is a user's.
    pub(crate) fn of_name(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(ACCOUNT)?.split(':');
        let (namespace, account, uid) = (parts.next()?, parts.next()?, parts.next()?);
        let user = account_user(namespace, &account.replace('/', "."));
        Some(Self { user, uid: uid.to_owned() })
    }
}

/// The groups that a user is in. As on Kubernetes, `named` ones take the place of a service account's.
pub(crate) fn groups_of(user: &str, named: &[String]) -> Vec<String> {
    let mut groups = named.to_vec();
    if named.is_empty()
        && let Some((namespace, _)) =
            user.strip_prefix(ACCOUNT).and_then(|rest| rest.split_once(':'))
    {
        groups.push("system:serviceaccounts".into());
        groups.push(format!("system:serviceaccounts:{namespace}"));
    }
    if !groups.iter().any(|one| one == "system:authenticated" || one == "system:unauthenticated") {
        groups.push("system:authenticated".into());
    }
    groups
}

impl Rbac {
    /// What the state says.
    pub(crate) fn of(state: &State) -> Self {
        let mut roles: BTreeMap<(&str, &str), Vec<Rule>> = BTreeMap::new();
        let (mut bindings, mut accounts) = (Vec::new(), BTreeMap::new());
        let mut objects = Vec::new();
        for (key, object) in state.tables().objects.iter() {
            if key.resource == "serviceaccounts" {
                accounts.insert(account_user(&key.namespace, &key.name), object.uid.0.clone());
            } else if key.resource.ends_with(GROUP)
                && let Ok(value) = serde_json::from_str::<Value>(&object.json)
            {
                objects.push((key, value));
            }
        }
        for (key, role) in &objects {
            let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array();
            let is_part = |one: &&(&ObjectKey, Value)| {
                let labels = &one.1["metadata"]["labels"];
                one.0.resource == key.resource
                    && one.0 != *key
                    && selectors.into_iter().flatten().any(|selector| selects(selector, labels))
            };
            let parts =
                objects.iter().filter(is_part).flat_map(|(_, part)| part["rules"].as_array());
            let own = role["rules"].as_array().filter(|_| selectors.is_none());
            if own.is_some() || selectors.is_some() {
                let rules = own.into_iter().chain(parts).flatten();
                let rule = |rule: &Value| Rule {
                    verbs: texts(&rule["verbs"]),
                    groups: texts(&rule["apiGroups"]),
                    resources: texts(&rule["resources"]),
                    names: texts(&rule["resourceNames"]),
                };
                roles.insert((&key.namespace, &key.name), rules.map(rule).collect());
            }
        }
        for (key, binding) in &objects {
            let namespace = Namespace::new(key.namespace.as_str()).ok();
            let (role, kind) = (&binding["roleRef"]["name"], &binding["roleRef"]["kind"]);
            let Some(role) = role.as_str() else { continue };
            let home = if kind == "ClusterRole" { "" } else { &key.namespace };
            let built_in = shipped(role, namespace.is_none()).filter(|_| home.is_empty());
            let given = match (built_in, roles.get(&(home, role))) {
                (Some(role), _) => Given::Role(role),
                (None, Some(rules)) => Given::Rules(rules.clone()),
                // A role that is not there gives nothing, until it is.
                (None, None) => continue,
            };
            let subject = |subject: &Value| {
                let name = subject["name"].as_str()?;
                Some(match subject["kind"].as_str()? {
                    "Group" => format!("@{name}"),
                    "ServiceAccount" => {
                        account_user(subject["namespace"].as_str().unwrap_or(&key.namespace), name)
                    }
                    _ => name.to_owned(),
                })
            };
            let subjects = binding["subjects"].as_array().into_iter().flatten();
            let subjects = subjects.filter_map(subject).collect();
            bindings.push(Binding { namespace, subjects, given });
        }
        Self { bindings, accounts }
    }

    fn of_user(&self, user: &str, groups: &[String]) -> impl Iterator<Item = &Binding> {
        let mut names = vec![user.to_owned()];
        names.extend(groups_of(user, groups).iter().map(|group| format!("@{group}")));
        self.bindings
            .iter()
            .filter(move |one| one.subjects.iter().any(|subject| names.contains(subject)))
    }

    /// The roles that somebody has by bindings.
    pub(crate) fn grants(&self, user: &str, groups: &[String]) -> Vec<Grant> {
        let grant = |binding: &Binding| match binding.given {
            Given::Role(role) => Some(Grant { namespace: binding.namespace.clone(), role }),
            Given::Rules(_) => None,
        };
        let masters = groups.iter().find(|group| *group == "system:masters");
        let everything = masters.map(|_| Grant { namespace: None, role: AccessRole::Admin });
        self.of_user(user, groups).filter_map(grant).chain(everything).collect()
    }

    /// The rules that somebody has by bindings.
    pub(crate) fn rules(&self, user: &str, groups: &[String]) -> Vec<GrantedRule> {
        let mut found = Vec::new();
        for binding in self.of_user(user, groups) {
            if let Given::Rules(rules) = &binding.given {
                let namespace = &binding.namespace;
                let given = rules.iter().cloned();
                found.extend(given.map(|rule| GrantedRule { namespace: namespace.clone(), rule }));
            }
        }
        found
    }

    /// The uid of a service account.
    pub(crate) fn account(&self, user: &str) -> Option<&str> {
        self.accounts.get(user).map(String::as_str)
    }
}

impl GrantedRule {
    /// Whether it allows something.
    pub(crate) fn allows(&self, action: Action<'_>) -> bool {
        let Rule { verbs, groups, resources, names } = &self.rule;
        let (_, part) = action.resource.split_once('/').unwrap_or((action.resource, ""));
        let is_here = self.namespace.is_none() || self.namespace.as_ref() == action.namespace;
        is_here
            && has(verbs, action.verb)
            && has(groups, action.group)
            && (has(resources, action.resource)
                || (!part.is_empty() && resources.contains(&format!("*/{part}"))))
            && (names.is_empty() || names.iter().any(|name| name == action.name))
    }

    /// As a `ResourceRule` of a review.
    pub(crate) fn shown(&self, namespace: Option<&Namespace>) -> Option<Value> {
        let is_here = self.namespace.is_none() || self.namespace.as_ref() == namespace;
        is_here.then(|| {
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
        for (place, (kind, namespace, name, value)) in objects.iter().enumerate() {
            let key = ObjectKey {
                resource: format!("{kind}.{GROUP}"),
                namespace: (*namespace).into(),
                name: (*name).into(),
            };
            let put = PutObject {
                key,
                based_on: None,
                uid: Uid("u".into()),
                json: value.to_string(),
                held: false,
                quota: None,
            };
            let command = Command { request: None, at: Timestamp(1), body: Body::PutObject(put) };
            let decision = decide(&state, &Policy::default(), &command);
            state.apply(Index(place as u64 + 1), &decision.changes);
        }
        Rbac::of(&state)
    }

    #[test]
    fn the_name_of_a_token_says_whose_it_is() {
        let token = AccountToken { user: account_user("team", "a.b"), uid: "u-1".into() };
        let name = token.name("x");
        assert!(!name.contains('.'));
        assert_eq!(AccountToken::of_name(&name), Some(token));
        assert_eq!(AccountToken::of_name("ada"), None);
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
