//! The encryption of Secrets, with a toy cipher.

use muster_model::{
    Demand, GangPhase, JobId, JobPhase, MissingRef, Namespace, ObjectKey, Rank, Reason, ReplicaId,
    SourceKind, SourceRef, Timestamp, Uid, Wait,
};
use muster_state::{
    Accepted, Body, Cipher, Encryption, EncryptionCommand, KeyId, Keys, Order, PutObject, State,
    UNREADABLE_TYPE,
};
use serde_json::{Value, json};

use crate::world::{Shape, World};

const VALUE: &str = "aHVudGVyMg==";

struct Toy(&'static [&'static str]);

impl Cipher for Toy {
    fn encrypt(&self, key: &KeyId, context: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let bytes = [key.0.as_bytes(), context, plain].concat();
        self.0.contains(&&*key.0).then(|| bytes.iter().map(|byte| !byte).collect())
    }

    fn decrypt(&self, key: &KeyId, context: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let bytes: Vec<u8> = encrypted.iter().map(|byte| !byte).collect();
        let plain = bytes.strip_prefix(key.0.as_bytes())?.strip_prefix(context)?;
        self.0.contains(&&*key.0).then(|| plain.to_vec())
    }
}

/// Restarts the members with these keys.
fn restart(world: &mut World, keys: &'static [&'static str]) {
    let digest = world.state.digest();
    world.state = State::import(world.state.applied(), world.state.export()).unwrap();
    world.state.set_keys(Keys::new(Toy(keys)));
    world.is_checked = false;
    world.follower = world.state.clone();
    assert_eq!(world.state.digest(), digest);
}

fn use_key(world: &mut World, key: &str, replaces: Option<&str>) -> Result<Accepted, Reason> {
    let replaces = replaces.map(|id| KeyId(id.into()));
    let command = EncryptionCommand::UseKey { key: KeyId(key.into()), replaces };
    world.command(Body::Encryption(command)).into_result()
}

fn rewrite(world: &mut World) -> usize {
    let mut commands = 0;
    while world.state.needs_rewrite() {
        world.command(Body::Encryption(EncryptionCommand::Rewrite)).into_result().unwrap();
        commands += 1;
    }
    commands
}

fn encrypting_world() -> World {
    let mut world = World::with_scheduler(&[8]);
    restart(&mut world, &["a", "b"]);
    use_key(&mut world, "a", None).unwrap();
    rewrite(&mut world);
    world
}

fn source(name: &str) -> SourceRef {
    SourceRef { kind: SourceKind::Secret, name: name.into() }
}

fn key(name: &str) -> ObjectKey {
    source(name).key(&Namespace::default_namespace())
}

fn manifest() -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "data": {"token": VALUE}, "typo": VALUE,
        "metadata": {"annotations": {"copy": VALUE}, "finalizers": ["a"]}})
}

fn put(world: &mut World, name: &str, manifest: &Value) -> Result<Accepted, Reason> {
    let put = PutObject {
        based_on: world.state.tables().objects.version(&key(name)),
        ..PutObject::new(key(name), Uid(name.into()), manifest.to_string())
    };
    world.command(Body::PutObject(put)).into_result()
}

fn read(state: &State, name: &str) -> Value {
    serde_json::from_str(&state.tables().objects.get(&key(name)).unwrap().json).unwrap()
}

/// Returns how many stored records hold the value.
fn plain_records(state: &State) -> usize {
    let values = state.export().filter_map(|(_, write)| write.value);
    values.filter(|bytes| String::from_utf8_lossy(bytes).contains(VALUE)).count()
}

/// Submits and places a job with an optional reference to the Secret `s`.
fn place(world: &mut World, shape: &Shape) -> JobId {
    let mut job = world.new_job("reads", shape);
    for role in &mut job.gang.roles {
        let from =
            muster_model::EnvFrom { source: source("s"), prefix: String::new(), optional: true };
        role.pod.containers[0].env_from.push(from);
    }
    let id = world.submit_job(job).unwrap();
    world.plan();
    id
}

fn is_given_the_value(state: &State, job: JobId) -> bool {
    match state.order(ReplicaId { job, rank: Rank(0) }).map(|(_, order)| order.order) {
        Some(Order::Prepare(spec)) => {
            assert!(serde_json::to_string(&spec.contents).unwrap().contains(VALUE));
            true
        }
        _ => false,
    }
}

#[test]
fn existing_records_are_rewritten_in_steps_and_a_retry_does_not_rotate_again() {
    let mut world = World::with_scheduler(&[8]);
    restart(&mut world, &["a", "b", "c"]);
    let mut large = manifest();
    large["data"]["padding"] = "x".repeat(600_000).into();
    for (name, manifest) in [("large", large), ("s", manifest())] {
        put(&mut world, name, &manifest).unwrap();
    }
    let job = place(&mut world, &Shape::ddp(1));
    assert_eq!(plain_records(&world.state), 3);

    use_key(&mut world, "a", None).unwrap();
    assert_eq!(world.state.purge_index(), None);
    assert_eq!(rewrite(&mut world), 3);
    assert_eq!(plain_records(&world.state), 0);
    assert_eq!(world.state.purge_index(), Some(world.state.applied()));

    use_key(&mut world, "b", Some("a")).unwrap();
    use_key(&mut world, "c", Some("a")).unwrap();
    rewrite(&mut world);
    restart(&mut world, &["b"]);
    assert_eq!(read(&world.state, "s").to_string(), manifest().to_string());
    assert!(is_given_the_value(&world.state, job));
}

#[test]
fn a_job_whose_key_is_lost_while_it_prepares_waits_until_the_key_is_back() {
    for shape in [Shape::ddp(1), Shape::array(3, 2)] {
        let mut world = encrypting_world();
        put(&mut world, "s", &manifest()).unwrap();
        let job = place(&mut world, &shape);
        assert!(is_given_the_value(&world.state, job));
        assert_eq!(plain_records(&world.state), 0);

        restart(&mut world, &[]);
        assert!(!is_given_the_value(&world.state, job));
        assert_eq!(world.state.jobs_with_unreadable_contents(), [job]);
        world.command(Body::Encryption(EncryptionCommand::EvictUnreadable));
        assert_eq!(world.state.jobs_with_unreadable_contents(), []);
        world.settle();
        let demand = world.state.job_view(job).unwrap().demand;
        let Demand::Blocked(Wait::MissingRefs { missing_refs }) = demand else {
            panic!("{demand:?}")
        };
        assert!(matches!(missing_refs[..], [MissingRef::Unreadable { .. }]));

        restart(&mut world, &["a"]);
        world.settle();
        assert_eq!(world.phase(job), Some(JobPhase::Running));
        assert_eq!(world.gang_phase(job), GangPhase::Running);
    }
}

#[test]
fn an_unreadable_secret_keeps_its_values_through_changes_of_its_metadata() {
    let mut world = encrypting_world();
    put(&mut world, "s", &manifest()).unwrap();
    restart(&mut world, &["b"]);
    assert!(matches!(put(&mut world, "t", &manifest()), Err(Reason::EncryptionKeyMissing { .. })));

    let mut shown = read(&world.state, "s");
    assert_eq!(shown["type"], UNREADABLE_TYPE);
    assert!(matches!(put(&mut world, "t", &shown), Err(Reason::CopyOfUnreadableSecret { .. })));
    shown["metadata"]["finalizers"] = json!([]);
    put(&mut world, "s", &shown).unwrap();

    use_key(&mut world, "b", Some("a")).unwrap();
    rewrite(&mut world);
    let first_purge = world.state.purge_index();
    restart(&mut world, &["a", "b"]);
    assert!(put(&mut world, "s", &shown).is_err(), "a stale copy must not replace the values");
    rewrite(&mut world);
    assert!(world.state.purge_index() > first_purge);

    restart(&mut world, &["b"]);
    let mut expected = manifest();
    expected["metadata"]["finalizers"] = json!([]);
    assert_eq!(read(&world.state, "s"), expected);
}

#[test]
fn a_backup_needs_no_key_and_is_encrypted_again_with_the_same_versions() {
    let mut world = encrypting_world();
    put(&mut world, "s", &manifest()).unwrap();
    let job = place(&mut world, &Shape::ddp(1));

    let backup = world.state.decrypted();
    let read_back = State::import(backup.applied(), backup.export()).unwrap();
    assert_eq!(read_back.digest(), backup.digest());
    assert_eq!(plain_records(&read_back), 2);

    let encryption = Encryption::initial(KeyId("new".into()), Timestamp(1));
    let version = world.state.tables().objects.version(&key("s"));
    world.state = read_back.encrypted_with(Keys::new(Toy(&["new"])), encryption).unwrap();
    world.is_checked = false;
    restart(&mut world, &["new"]);
    assert_eq!(plain_records(&world.state), 0);
    assert_eq!(world.state.tables().objects.version(&key("s")), version);
    assert_eq!(read(&world.state, "s"), manifest());
    assert!(is_given_the_value(&world.state, job));
}
