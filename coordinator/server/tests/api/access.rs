//! What roles, bindings and tokens allow.

use serde_json::{Value, json};

use crate::fixture::{RBAC, Server, User, config_map, role_binding, user_subject};

const BOT: &str = "system:serviceaccount:team:bot";
const TEAM: &str = "/api/v1/namespaces/team";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

/// Starts a cluster with the service account `bot`, and a role `reads` that is not bound yet.
fn start() -> (Server, User) {
    let server = Server::start();
    let team = server.owner.in_namespace("team");
    team.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "team"}}));
    team.apply(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "bot"}}));
    team.apply(json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": {"name": "reads"},
        "rules": [{"apiGroups": [""], "resources": ["pods", "pods/log"], "verbs": ["get", "list"]}],
    }));
    (server, team)
}

fn bot_binding() -> Value {
    let bot = json!({"kind": "ServiceAccount", "namespace": "team", "name": "bot"});
    role_binding("bots", "Role", "reads", &bot)
}

fn review_of_ada() -> Value {
    let attributes = json!({"namespace": "team", "verb": "delete", "resource": "pods"});
    json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {"user": "ada", "resourceAttributes": attributes},
    })
}

/// Asks whether the caller may do something to `RESOURCE[.GROUP][/SUBRESOURCE]` in `team`.
fn can(user: &User, verb: &str, resource: &str) -> bool {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {
            "namespace": "team", "verb": verb,
            "group": group, "resource": resource, "subresource": subresource,
        }},
    });
    let reply = user.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review);
    reply.ok()["status"]["allowed"].as_bool().expect("a decision")
}

#[test]
fn roles_and_bindings_decide_what_accounts_users_and_groups_may_do() {
    let (_server, team) = start();
    let bot = team.with_headers(&[("impersonate-user", BOT)]);
    assert!(!can(&bot, "get", "pods"));
    team.apply(bot_binding());
    assert!(can(&bot, "get", "pods") && can(&bot, "get", "pods/log"));
    assert!(!can(&bot, "delete", "pods") && !can(&bot, "get", "configmaps"));

    team.apply(role_binding("ada", "ClusterRole", "edit", &user_subject("ada")));
    let ada = team.with_headers(&[("impersonate-user", "ada")]);
    assert!(can(&ada, "create", "pytorchjobs.kubeflow.org"));
    assert!(!can(&ada, "create", &format!("rolebindings.{RBAC}")));
    assert_eq!(team.post(REVIEWS, &review_of_ada()).ok()["status"]["allowed"], true);

    team.apply(role_binding("staff", "Role", "reads", &json!({"kind": "Group", "name": "staff"})));
    let bob = ("impersonate-user", "bob");
    let guests = ("impersonate-group", "guests");
    let staff = ("impersonate-group", "staff");
    assert!(can(&team.with_headers(&[bob, guests, staff]), "get", "pods"));
    assert!(!can(&team.with_headers(&[bob, guests]), "get", "pods"));
    assert!(!can(&team.with_headers(&[bob, staff]), "delete", "pods"));
    assert!(can(&team, "*", "*"));

    let built_in = json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": "edit"},
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}],
    });
    team.post(&format!("/apis/{RBAC}/v1/clusterroles"), &built_in).refused(409, "AlreadyExists");
}

#[test]
fn the_token_of_a_service_account_has_its_roles_until_the_account_is_deleted() {
    let (_server, team) = start();
    team.apply(bot_binding());
    let request_token = |spec: Value| {
        let request =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        team.post(&format!("{TEAM}/serviceaccounts/bot/token"), &request)
    };
    let for_another = request_token(json!({"audiences": ["vault"]}));
    for_another.ok();
    assert!(for_another.headers["warning"].to_str().unwrap().contains("spec.audiences"));

    let issued = request_token(json!({"expirationSeconds": 600})).ok();
    let bot = team.with_token(issued["status"]["token"].as_str().expect("a token"));
    let who = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let who = bot.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &who).ok();
    assert_eq!(who["status"]["userInfo"]["username"], BOT);
    let pods = format!("{TEAM}/pods");
    bot.get(&pods).ok();

    let refused = bot.post(&format!("{TEAM}/configmaps"), &config_map("x", &json!({})));
    assert_eq!(refused.refused(403, "Forbidden")["kind"], "configmaps");
    // Programs match this sentence of kube-apiserver.
    let expected = format!(
        "User \"{BOT}\" cannot create resource \"configmaps\" in API group \"\" in the namespace \
         \"team\""
    );
    assert!(refused.json()["message"].as_str().unwrap().contains(&expected), "{}", refused.text());
    bot.post(REVIEWS, &review_of_ada()).refused(403, "Forbidden");
    bot.with_headers(&[("impersonate-user", "ada")]).get(&pods).refused(403, "Forbidden");
    let raised = [("impersonate-user", BOT), ("impersonate-group", "system:masters")];
    bot.with_headers(&raised).get(&pods).refused(403, "Forbidden");

    team.remove("rolebinding", "bots").unwrap();
    bot.get(&pods).refused(403, "Forbidden");
    team.remove("serviceaccount", "bot").unwrap();
    bot.get(&pods).refused(401, "Unauthorized");
}

#[test]
fn private_metrics_are_for_viewers_of_the_whole_cluster() {
    let server = Server::start_with(|config| config.metrics_require_token = true);
    let nobody = server.owner.with_token("");
    let in_the_clear = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let url = format!("http://{}/metrics", server.addresses.http);
    for reply in [nobody.get("/metrics"), nobody.send(in_the_clear.get(url))] {
        assert!(matches!(reply.code, 401 | 403) && !reply.text().contains("muster_"), "{reply:?}");
    }

    assert_eq!(server.user("ada", &["admin:default"]).get("/metrics").code, 403);
    let prometheus = server.user("prometheus", &["viewer"]);
    assert!(prometheus.get("/metrics").text().contains("muster_is_leader 1"));
}
