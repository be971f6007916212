//! Namespace deletion, garbage collection and questions.

use muster_controllers::{
    Answer, Controller, Manager, Namespaces, Outcome, Question, Reconciled, Reply, Task, View,
};
use muster_model::Uid;
use muster_state::{Body, DeleteObject, PutObject, Step};

use crate::member::{Member, key};

#[test]
fn a_namespace_goes_after_everything_in_it() {
    let mut member = Member::new(vec![Box::new(Namespaces)]);
    let team = key("namespaces", "", "team");
    member.put(&team, &[], &[]);
    for number in 0..1200 {
        member.put(&key("configmaps", "team", &format!("c{number}")), &[], &[]);
    }

    let held = key("secrets", "team", "held");
    member.put(&held, &[], &["mine/stays"]);
    member.put(&key("configmaps", "other", "stays"), &[], &[]);
    member.settle();
    assert_eq!(member.commands, 0, "nobody wants it to go");

    member.delete(&team);
    member.settle();
    assert_eq!(member.object_names(), ["stays", "team", "held"]);
    assert_eq!(member.commands, 4, "many go together, and then it says what holds it up");

    let status = member.state.tables().objects.get(&team).and_then(|object| object.status.clone());
    assert!(status.expect("it has one").contains("finalizers hold secrets/held"));
    assert_eq!(member.state.tables().object_events.len(), 1);
    let version = member.state.tables().objects.version(&held);
    let put =
        PutObject { based_on: version, ..PutObject::new(held, Uid("held".into()), "{}".into()) };
    member.command(Body::PutObject(put)).into_result().expect("a finalizer lets go");
    member.settle();
    assert_eq!(member.object_names(), ["stays"]);
}

#[test]
fn what_has_lost_its_last_owner_goes_also_at_a_new_leader() {
    let map = |name: &str| key("configmaps", "team", name);
    let mut member = Member::new(Vec::new());
    member.put(&map("a"), &[], &[]);
    member.put(&map("b"), &["a"], &[]);
    member.put(&map("c"), &["gone", "a"], &[]);
    member.put(&map("d"), &["b"], &[]);
    member.settle();
    assert_eq!(member.object_names(), ["a", "b", "c", "d"]);
    member.delete(&map("a"));
    // The leader dies before it has observed the deletion.
    member.manager = Manager::new(Vec::new());
    member.settle();
    assert_eq!(member.object_names(), [""; 0], "and what these have owned goes with them");
}

#[test]
fn orphans_are_not_forgotten_when_their_deletion_fails() {
    let mut member = Member::new(Vec::new());
    member.put(&key("configmaps", "team", "a"), &["gone"], &[]);
    let now = member.now();
    member.manager.observe(&member.state);
    let task = member.manager.work(&member.state, now).pop();
    let Some(Task::Submit { concern, .. }) = task else { panic!("it is not seen") };
    member.manager.done(concern, Err(None), now);
    member.settle();
    assert_eq!(member.object_names(), ["a"], "a full disk is not tried again at once");
    member.clock_offset += 1000;
    member.settle();
    assert_eq!(member.object_names(), [""; 0]);
}

#[test]
fn an_owner_that_goes_in_the_foreground_waits_for_what_it_owns() {
    let map = |name: &str| key("configmaps", "team", name);
    let mut member = Member::new(Vec::new());
    member.put(&map("a"), &[], &["foregroundDeletion"]);
    member.put(&map("b"), &["a"], &["mine/holds"]);
    member.put(&map("c"), &["a"], &[]);
    member.settle();
    member.delete(&map("a"));
    member.settle();
    assert_eq!(member.object_names(), ["a", "b"]);
    let delete = DeleteObject { key: map("b"), uid: None, unchanged_since: None, released: true };
    member.command(Body::DeleteObject(delete)).into_result().expect("it is there");
    member.settle();
    assert_eq!(member.object_names(), [""; 0]);
}

/// Returns an answer that carries a text.
fn answer(text: &str) -> Answer {
    Answer::Suggestions(Reply::Refused(text.into()))
}

fn text_of(answer: &Answer) -> Option<String> {
    let Answer::Suggestions(Reply::Refused(text)) = answer else { return None };
    Some(text.clone())
}

/// Asks a service for each next value and writes it into its status.
struct Asks;

impl Controller for Asks {
    fn resource(&self) -> &'static str {
        "asks"
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let status = view.object.status.clone().unwrap_or_default();
        if status.len() >= 3 {
            return Ok(Outcome::default());
        }
        let question = Question::Suggestions { started: 0 };
        Ok(match view.answers.get(&question).and_then(text_of) {
            Some(letter) => {
                let step = Step { status: Some(status + &letter), ..Step::default() };
                Outcome { step, ..Outcome::default() }
            }
            None => Outcome { questions: vec![question], ..Outcome::default() },
        })
    }
}

#[test]
fn questions_are_asked_once_for_each_step() {
    let mut member = Member::new(vec![Box::new(Asks)]);
    member.reply = answer("X");
    let object = key("asks", "team", "a");
    member.put(&object, &[], &[]);
    member.settle();
    let status =
        member.state.tables().objects.get(&object).and_then(|object| object.status.clone());
    assert_eq!((status.as_deref(), member.commands), (Some("XXX"), 3));
}

/// Writes the size of its object into the status, until a service's answer replaces it.
struct Sizes;

impl Controller for Sizes {
    fn resource(&self) -> &'static str {
        "sizes"
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        if view.object.status.as_ref().is_some_and(|status| status.parse::<usize>().is_err()) {
            return Ok(Outcome::default());
        }
        let question = Question::Suggestions { started: 0 };
        let answered_text = view.answers.get(&question).and_then(text_of);
        let status = answered_text.unwrap_or_else(|| view.object.json.len().to_string());
        let step = Step { status: Some(status), ..Step::default() };
        Ok(Outcome { step, questions: vec![question], ..Outcome::default() })
    }
}

#[test]
fn an_answer_that_comes_while_a_command_is_on_its_way_is_not_lost() {
    let mut member = Member::new(vec![Box::new(Sizes)]);
    let next = |member: &mut Member| {
        let now = member.now();
        member.manager.observe(&member.state);
        member.manager.work(&member.state, now).pop()
    };

    let at = key("sizes", "team", "a");
    member.put(&at, &[], &[]);
    let Some(Task::Submit { concern, body }) = next(&mut member) else { panic!("no size") };
    member.command(*body).into_result().expect("it fits");

    let now = member.now();
    member.manager.done(concern, Ok(()), now);
    let Some(Task::Ask { object, question }) = next(&mut member) else { panic!("no question") };
    let put = PutObject {
        based_on: member.state.tables().objects.version(&at),
        ..PutObject::new(at.clone(), Uid("a".into()), "{}".into())
    };
    member.command(Body::PutObject(put)).into_result().expect("it is there");

    let Some(Task::Submit { concern, body }) = next(&mut member) else { panic!("no new size") };
    member.manager.answered(object, question, answer("first"));
    member.command(*body).into_result().expect("it fits");
    member.manager.done(concern, Ok(()), now);
    member.reply = answer("second");
    member.settle();
    let status = member.state.tables().objects.get(&at).and_then(|object| object.status.clone());
    assert_eq!(status.as_deref(), Some("first"));
}
