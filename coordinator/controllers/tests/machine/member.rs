//! An in-memory member that runs controllers.

use muster_controllers::{Answer, Controller, Expired, Manager, Task};
use muster_model::{MemberId, ObjectKey, Timestamp, Uid};
use muster_state::{
    AnnounceMember, Body, Command, DeleteObject, Expire, Index, Policy, PutObject, Reply, State,
    decide,
};
use serde_json::Value;

/// The only member of a cluster, without storage.
pub(crate) struct Member {
    pub(crate) state: State,
    pub(crate) manager: Manager,
    pub(crate) commands: usize,
    /// An offset of the clock in milliseconds. Otherwise the clock advances by one for each
    /// command.
    pub(crate) clock_offset: u64,
    /// The answer to every question.
    pub(crate) reply: Answer,
    /// Whether the nodes say that everything which has expired holds the last copy of a file.
    pub(crate) has_last_copies: bool,
}

pub(crate) fn key(resource: &str, namespace: &str, name: &str) -> ObjectKey {
    let resource = resource.into();
    let namespace = namespace.into();
    let name = name.into();
    ObjectKey { resource, namespace, name }
}

impl Member {
    pub(crate) fn new(controllers: Vec<Box<dyn Controller>>) -> Self {
        let mut member = Self {
            state: State::new(),
            manager: Manager::new(controllers),
            commands: 0,
            clock_offset: 0,
            reply: Answer::Unavailable("no service".into()),
            has_last_copies: false,
        };
        let version = env!("CARGO_PKG_VERSION").into();
        let announce = AnnounceMember { id: MemberId(1), address: "a:1".into(), version };
        member
            .command(Body::AnnounceMember(announce))
            .into_result()
            .expect("it is the only member");
        member
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.state.applied().0 + self.clock_offset)
    }

    pub(crate) fn command(&mut self, body: Body) -> Reply {
        let at = self.now();
        let command = Command { request: None, at, body };
        let decision = decide(&self.state, &Policy::default(), &command);
        self.state.apply(Index(self.state.applied().0 + 1), &decision.changes);
        decision.reply
    }

    pub(crate) fn put(&mut self, key: &ObjectKey, owners: &[&str], finalizers: &[&str]) {
        let kind = |uid: &&str| serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "uid": uid, "blockOwnerDeletion": true});
        let owners: Vec<_> = owners.iter().map(kind).collect();
        let metadata = serde_json::json!({"ownerReferences": owners, "finalizers": finalizers});
        let put = PutObject {
            key: key.clone(),
            based_on: None,
            uid: Uid(key.name.clone()),
            json: serde_json::json!({ "metadata": metadata }).to_string(),
            held: !finalizers.is_empty() || key.resource == "namespaces",
            quota: None,
            owner: None,
        };
        self.command(Body::PutObject(put)).into_result().expect("it is new");
    }

    /// Creates an object with this spec, or replaces its spec. Its uid is its name.
    pub(crate) fn apply(&mut self, key: &ObjectKey, spec: &Value) {
        let put = PutObject {
            key: key.clone(),
            based_on: self.state.tables().objects.version(key),
            uid: Uid(key.name.clone()),
            json: serde_json::json!({"metadata": {"name": key.name}, "spec": spec}).to_string(),
            held: false,
            quota: None,
            owner: None,
        };
        self.command(Body::PutObject(put)).into_result().expect("the version is current");
    }

    /// Returns the status of an object as it is stored.
    pub(crate) fn status(&self, key: &ObjectKey) -> Option<&str> {
        self.state.tables().objects.get(key).expect("the object exists").status.as_deref()
    }

    pub(crate) fn delete(&mut self, key: &ObjectKey) {
        let key = key.clone();
        let delete = DeleteObject { key, uid: None, unchanged_since: None, released: false };
        self.command(Body::DeleteObject(delete)).into_result().expect("it is there");
    }

    /// Performs the manager's tasks until there are none.
    pub(crate) fn settle(&mut self) {
        for _ in 0..1000 {
            let now = self.now();
            self.manager.observe(&self.state);
            let has_due_work = self.manager.has_due_work(&self.state, now);
            let tasks = self.manager.work(&self.state, now);
            assert!(has_due_work || tasks.is_empty(), "unannounced tasks: {tasks:?}");
            if tasks.is_empty() && !self.delete_expired() {
                return;
            }
            for task in tasks {
                match task {
                    Task::Submit { concern, body } => {
                        self.commands += 1;
                        let outcome = self.command(*body).into_result().map(drop).map_err(Some);
                        self.manager.done(concern, outcome, now);
                    }
                    Task::Ask { object, question } => {
                        self.manager.answered(object, question, self.reply.clone());
                    }
                }
            }
        }
        panic!("it does not come to an end");
    }

    /// Does what the leader does after it has asked the nodes. Returns whether that was
    /// anything.
    fn delete_expired(&mut self) -> bool {
        let expired = Expired::current(&self.state, self.now()).unless_with_outputs;
        let targets = Vec::from_iter(expired.into_keys());
        if self.has_last_copies || targets.is_empty() {
            return false;
        }
        self.command(Body::Expire(Expire { targets, unchanged_since: self.state.applied() }));
        true
    }

    pub(crate) fn object_names(&self) -> Vec<&str> {
        self.state.tables().objects.iter().map(|(key, _)| &*key.name).collect()
    }
}
