//! People, their credentials, and their removal.

use muster_model::{
    CredentialKind, Grant, Identity, JobId, Millis, ObjectKey, PersonFault, PersonId, PersonName,
    ProviderIdentity, Rank, Reason, ReplicaId, Timestamp, TokenId, Uid,
};
use muster_state::{
    Basis, Body, IssueCredential, Order, Person, PersonChange, PersonCommand, ProviderClaims,
    PutObject, RemoveToken, Restore, Token,
};
use serde_json::{Value, json};

use crate::world::{Shape, World};

use CredentialKind::{Api, Invitation, Login, Session};

const DAY: Millis = Millis(86_400_000);
const BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";
const MAPPINGS: &str = "unixaccounts.muster.dev";

fn world() -> World {
    World::with_scheduler(&[64])
}

fn name(text: &str) -> PersonName {
    PersonName::new(text).unwrap()
}

fn id(text: &str) -> TokenId {
    TokenId::of_user_token(text)
}

fn run(world: &mut World, command: PersonCommand) -> Result<(), PersonFault> {
    match world.command(Body::Person(Box::new(command))).into_result() {
        Ok(_) => Ok(()),
        Err(Reason::Person { fault }) => Err(fault),
        Err(other) => panic!("{other}"),
    }
}

fn change(user: &str, awaits_provider: bool) -> PersonChange {
    let name = name(user);
    PersonChange { name, add_groups: Vec::new(), remove_groups: Vec::new(), awaits_provider }
}

fn add(world: &mut World, user: &str) -> Result<(), PersonFault> {
    run(world, PersonCommand::Add(change(user, false)))
}

fn remove(world: &mut World, user: &str) -> Result<(), PersonFault> {
    run(world, PersonCommand::Remove(name(user)))
}

fn issue(
    world: &mut World,
    token: &str,
    kind: CredentialKind,
    days: u64,
    basis: Basis,
) -> Result<(), PersonFault> {
    let ttl = Some(Millis(days * DAY.0));
    let description = String::new();
    let issue = IssueCredential { id: id(token), hash: [1; 32], kind, ttl, description, basis };
    run(world, PersonCommand::Issue(issue))
}

fn by_admin(user: &str) -> Basis {
    Basis::Admin { name: name(user), grants: vec![Grant::everything()] }
}

fn with(token: &str) -> Basis {
    Basis::Credential(id(token))
}

fn claims(subject: &str, user: &str, is_name_verified: bool, groups: &[&str]) -> Basis {
    Basis::Provider(ProviderClaims {
        identity: ProviderIdentity { issuer: "https://sso".into(), subject: subject.into() },
        name: name(user),
        is_name_verified,
        groups: groups.iter().map(ToString::to_string).collect(),
    })
}

fn person(world: &World, user: &str) -> (PersonId, Person) {
    let people = world.state.people();
    let (id, person) = people.named(user).expect("the person exists");
    (id, person.clone())
}

fn token<'w>(world: &'w World, token: &str) -> &'w Token {
    world.state.tables().tokens.get(&id(token)).expect("the token exists")
}

fn token_names(world: &World) -> Vec<&str> {
    world.state.tables().tokens.iter().filter_map(|(id, _)| id.user_token_name()).collect()
}

fn put(world: &mut World, resource: &str, name: &str, manifest: &Value) -> ObjectKey {
    let key = ObjectKey { resource: resource.into(), namespace: String::new(), name: name.into() };
    let put = PutObject {
        owner: Some(world.state.people().owner_name("ada")),
        ..PutObject::new(key.clone(), Uid(format!("uid of {key}")), manifest.to_string())
    };
    world.command(Body::PutObject(put)).into_result().unwrap();
    key
}

fn stored(world: &World, key: &ObjectKey) -> Value {
    serde_json::from_str(&world.state.tables().objects.get(key).unwrap().json).unwrap()
}

fn submit_as_ada(world: &mut World, job: &str) -> JobId {
    let mut create = world.new_job(job, &Shape::ddp(1));
    create.owner = Some(person(world, "ada").1.owner);
    let id = world.submit_job(create).unwrap();
    world.plan();
    id
}

fn identity(world: &World, job: JobId) -> Identity {
    let (_, order) = world.state.order(ReplicaId { job, rank: Rank(0) }).expect("it is placed");
    let Order::Prepare(launch) = order.order else { panic!("{order:?}") };
    launch.account.expect("the namespace has an account").identity
}

#[test]
fn a_name_is_free_only_if_no_other_looks_like_it() {
    let mut world = world();
    add(&mut world, "ada").unwrap();
    assert!(matches!(add(&mut world, "ada"), Err(PersonFault::Exists { .. })));
    for similar in ["Ada", "\u{430}da"] {
        assert!(matches!(add(&mut world, similar), Err(PersonFault::Resembles { .. })));
    }
    remove(&mut world, "ada").unwrap();
    add(&mut world, "Ada").unwrap();
}

#[test]
fn a_credential_gives_no_more_than_the_one_that_it_was_made_with() {
    let mut world = world();
    issue(&mut world, "first", Api, 7, by_admin("ada")).unwrap();
    issue(&mut world, "second", Api, 365, with("first")).unwrap();
    assert_eq!(token(&world, "second").expires, token(&world, "first").expires);
    assert_eq!(token(&world, "second").grants(), [Grant::everything()]);

    issue(&mut world, "session", Session, 1, with("first")).unwrap();
    for kind in [Api, Login, Invitation] {
        let refused = issue(&mut world, "more", kind, 1, with("session"));
        assert_eq!(refused, Err(PersonFault::WrongKind { from: Session, to: kind }));
    }

    issue(&mut world, "login", Login, 1, claims("1", "bob", false, &[])).unwrap();
    issue(&mut world, "long", Api, 365, with("login")).unwrap();
    assert_eq!(token(&world, "long").expires, Some(world.now.plus(Millis(90 * DAY.0))));
    assert_eq!(token(&world, "long").grants(), []);
}

#[test]
fn a_session_ends_with_its_token_and_a_replacement_does_not() {
    let mut world = world();
    issue(&mut world, "old", Api, 7, by_admin("ada")).unwrap();
    issue(&mut world, "new", Api, 7, with("old")).unwrap();
    issue(&mut world, "session", Session, 1, with("old")).unwrap();
    issue(&mut world, "nested", Session, 1, with("session")).unwrap();
    run(&mut world, PersonCommand::Retire(id("old"))).unwrap();
    assert_eq!(token_names(&world), ["new"]);
}

#[test]
fn an_admin_removes_a_token_with_everything_that_descends_from_it() {
    let retirements: [&[&str]; 4] = [&[], &["child"], &["ada", "child"], &["child", "ada"]];
    for retired in retirements {
        let mut world = world();
        issue(&mut world, "ada", Api, 7, by_admin("ada")).unwrap();
        issue(&mut world, "unrelated", Api, 7, by_admin("ada")).unwrap();
        issue(&mut world, "child", Api, 7, with("ada")).unwrap();
        issue(&mut world, "grandchild", Api, 7, with("child")).unwrap();
        issue(&mut world, "session", Session, 1, with("grandchild")).unwrap();
        for token in retired {
            run(&mut world, PersonCommand::Retire(id(token))).unwrap();
        }
        assert_eq!(token_names(&world).len(), 5 - retired.len());

        let removal = Body::RemoveToken(RemoveToken { id: id("ada") });
        world.command(removal.clone()).into_result().unwrap();
        assert_eq!(token_names(&world), ["unrelated"], "{retired:?}");
        let again = world.command(removal).into_result();
        assert!(matches!(again, Err(Reason::TokenNotFound { .. })));
    }
}

#[test]
fn an_api_token_outlasts_a_login_that_gives_way() {
    let mut world = world();
    issue(&mut world, "first", Login, 1, claims("1", "ada", false, &[])).unwrap();
    issue(&mut world, "api", Api, 7, with("first")).unwrap();
    for number in 0..Login.limit() {
        world.now = world.now.plus(Millis(1));
        let login = format!("login{number}");
        issue(&mut world, &login, Login, 1, claims("1", "ada", false, &[])).unwrap();
    }
    assert!(!token_names(&world).contains(&"first"));
    assert!(token_names(&world).contains(&"api"));
}

#[test]
fn an_invitation_works_once() {
    let mut world = world();
    issue(&mut world, "replaced", Invitation, 7, by_admin("ada")).unwrap();
    issue(&mut world, "invitation", Invitation, 7, by_admin("ada")).unwrap();
    issue(&mut world, "token", Api, 7, by_admin("ada")).unwrap();
    let redeeming = |token, hash| Basis::Invitation { id: id(token), hash: [hash; 32] };
    for wrong in [redeeming("replaced", 1), redeeming("invitation", 2), redeeming("token", 1)] {
        assert_eq!(issue(&mut world, "a", Login, 1, wrong), Err(PersonFault::InvitationInvalid));
    }

    issue(&mut world, "a", Login, 1, redeeming("invitation", 1)).unwrap();
    issue(&mut world, "a", Login, 1, redeeming("invitation", 1)).expect("the reply was lost");
    let again = issue(&mut world, "b", Login, 1, redeeming("invitation", 1));
    assert_eq!(again, Err(PersonFault::InvitationInvalid));
}

#[test]
fn credentials_have_limits_and_expired_ones_are_cleaned_up() {
    let mut world = world();
    for number in 0..Api.limit() {
        issue(&mut world, &format!("api{number}"), Api, 1, by_admin("ada")).unwrap();
    }
    let refused = issue(&mut world, "more", Api, 1, by_admin("ada"));
    assert!(matches!(refused, Err(PersonFault::TooManyTokens { .. })));

    for number in 0..=Session.limit() {
        world.now = world.now.plus(Millis(1));
        issue(&mut world, &format!("session{number}"), Session, 1, with("api0")).unwrap();
    }
    assert_eq!(token_names(&world).len(), Api.limit() + Session.limit());
    assert!(!token_names(&world).contains(&"session0"));

    world.now = world.now.plus(DAY);
    issue(&mut world, "bob1", Api, 1, by_admin("bob")).unwrap();
    issue(&mut world, "bob2", Api, 1, by_admin("bob")).unwrap();
    assert_eq!(token_names(&world), ["bob1", "bob2"]);
}

#[test]
fn a_sign_in_replaces_the_groups_of_the_provider_and_leaves_the_bindings_alone() {
    let mut world = world();
    let digest = world.state.access_digest();
    issue(&mut world, "a", Login, 1, claims("1", "ada", false, &["ml", "system:masters"])).unwrap();
    let groups = |world: &World| person(world, "ada").1.all_groups().cloned().collect::<Vec<_>>();
    assert_eq!(groups(&world), ["ml"]);

    let update = PersonChange { add_groups: vec!["ops".into()], ..change("ada", false) };
    run(&mut world, PersonCommand::Update(update)).unwrap();
    issue(&mut world, "b", Login, 1, claims("1", "renamed", false, &["vision"])).unwrap();
    assert_eq!(groups(&world), ["ops", "vision"]);
    assert_eq!(world.state.access_digest(), digest);

    put(&mut world, BINDINGS, "a", &json!({}));
    assert_ne!(world.state.access_digest(), digest);
}

#[test]
fn an_account_at_the_provider_takes_over_nobody() {
    let mut world = world();
    add(&mut world, "ada").unwrap();
    let not_linked = Err(PersonFault::NotLinked { name: name("ada") });
    assert_eq!(issue(&mut world, "a", Login, 1, claims("1", "ada", false, &[])), not_linked);
    issue(&mut world, "a", Login, 1, claims("1", "ada", true, &[])).unwrap();
    assert_eq!(issue(&mut world, "b", Login, 1, claims("2", "ada", true, &[])), not_linked);

    run(&mut world, PersonCommand::Update(change("ada", true))).unwrap();
    issue(&mut world, "b", Login, 1, claims("2", "ada", false, &[])).unwrap();
    assert_eq!(issue(&mut world, "c", Login, 1, claims("1", "ada", true, &[])), not_linked);
}

#[test]
fn a_removed_person_returns_only_if_an_admin_allows_it() {
    let mut world = world();
    issue(&mut world, "a", Login, 1, claims("1", "ada", true, &["ml"])).unwrap();
    remove(&mut world, "ada").unwrap();
    for (subject, user) in [("1", "ada"), ("1", "renamed"), ("2", "ada"), ("2", "Ada")] {
        let refused = issue(&mut world, "b", Login, 1, claims(subject, user, true, &["ml"]));
        assert_eq!(refused, Err(PersonFault::Removed { name: name(user) }));
    }

    add(&mut world, "ada").unwrap();
    let refused = issue(&mut world, "b", Login, 1, claims("1", "ada", true, &[]));
    assert!(matches!(refused, Err(PersonFault::NotLinked { .. })), "this ada is somebody else");
    run(&mut world, PersonCommand::Update(change("ada", true))).unwrap();
    issue(&mut world, "b", Login, 1, claims("1", "ada", true, &[])).unwrap();
}

#[test]
fn a_removal_takes_the_name_out_of_everything_that_gives_a_right() {
    let mut world = world();
    issue(&mut world, "token", Api, 1, by_admin("ada")).unwrap();
    let user = json!({"kind": "User", "name": "ada"});
    let others = [json!({"kind": "Group", "name": "ada"}), json!({"kind": "User", "name": "adam"})];
    let binding =
        put(&mut world, BINDINGS, "a", &json!({"subjects": [user, others[0], others[1]]}));
    let team = put(&mut world, "profiles.kubeflow.org", "a", &json!({"spec": {"owner": user}}));
    let mapping = put(&mut world, MAPPINGS, "ada", &json!({}));
    let schedule = put(&mut world, "recurringruns.muster.dev", "a", &json!({"spec": {}}));
    let reserved =
        |users| json!({"metadata": {"annotations": {"muster.dev/allowed-users": users}}});
    let own = put(&mut world, "priorityclasses.scheduling.k8s.io", "a", &reserved("ada"));
    let shared = put(&mut world, "priorityclasses.scheduling.k8s.io", "b", &reserved("adam, ada"));
    assert_eq!(world.state.mentions(&name("ada")).unwrap().len(), 6);

    remove(&mut world, "ada").unwrap();
    assert!(token_names(&world).is_empty());
    assert_eq!(stored(&world, &binding)["subjects"], json!(others));
    assert_eq!(stored(&world, &team)["spec"]["owner"]["name"], "operator");
    assert_eq!(world.state.tables().objects.get(&mapping), None);
    assert_eq!(stored(&world, &schedule)["spec"]["disabled"], true);
    assert_eq!(stored(&world, &own), reserved("operator"), "an empty list allows everybody");
    assert_eq!(stored(&world, &shared), reserved("adam"));
    assert!(matches!(remove(&mut world, "ada"), Err(PersonFault::NotFound { .. })));
}

#[test]
fn a_namesake_shares_neither_jobs_nor_the_unix_account() {
    let mut world = world();
    let mapping = |uid: u32| json!({"spec": {"account": "account", "uid": uid}});
    add(&mut world, "ada").unwrap();
    put(&mut world, MAPPINGS, "ada", &mapping(1001));
    let (first_id, first) = person(&world, "ada");
    let old_job = submit_as_ada(&mut world, "old");

    remove(&mut world, "ada").unwrap();
    add(&mut world, "ada").unwrap();
    put(&mut world, MAPPINGS, "ada", &mapping(1002));
    let (second_id, second) = person(&world, "ada");
    let new_job = submit_as_ada(&mut world, "new");

    assert!(second_id > first_id);
    assert_eq!(second.owner.0, "ada~2");
    assert_eq!(identity(&world, old_job), Identity::Unmapped { user: first.owner });
    assert!(matches!(identity(&world, new_job), Identity::User { uid: 1002, .. }));
    let allocations = world.state.tables().allocations.iter();
    let users: Vec<_> = allocations.map(|(_, allocation)| &allocation.record.user.0).collect();
    assert_eq!(users, ["ada", "ada~2"]);
}

#[test]
fn a_user_without_a_record_can_be_removed_with_what_they_left() {
    let mut world = world();
    put(&mut world, MAPPINGS, "ada", &json!({}));
    remove(&mut world, "ada").unwrap();
    add(&mut world, "ada").unwrap();
    assert_eq!(person(&world, "ada").1.owner.0, "ada~2");
}

#[test]
fn a_restore_reuses_no_id_even_with_a_clock_that_is_behind() {
    let mut original = world();
    original.now = Timestamp(1_000_000);
    add(&mut original, "ada").unwrap();

    // The backup was taken before that, and the cluster is known to have had this epoch.
    let mut restored = world();
    let restore = Restore { taken: restored.now, after_epoch: 500_000 };
    restored.command(Body::Restore(restore)).into_result().unwrap();
    restored.announce(crate::world::VERSION).unwrap();
    add(&mut restored, "bob").unwrap();
    assert!(person(&restored, "bob").0 > person(&original, "ada").0);
}
