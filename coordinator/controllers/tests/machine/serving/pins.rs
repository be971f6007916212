//! The content that a revision serves. The test reports for each replica what it has loaded.

use muster_model::{ModelPin, Rank, ReplicaId};

use super::*;

fn content(digest: &str) -> Vec<ModelPin> {
    vec![ModelPin { uri: "s3://models/a".into(), digest: digest.into(), ..ModelPin::default() }]
}

impl World {
    /// Starts replicas of the model `a`, which keep loading.
    fn start_loading(&mut self, replicas: u32) -> Vec<JobId> {
        self.slow.insert("a");
        self.apply(with(sklearn("a"), "minReplicas", replicas));
        self.jobs_of("a")
    }

    /// Sends the reports in one command, so that no controller runs between them.
    fn report(&mut self, changes: Vec<(JobId, Reported)>) {
        let mut reports = Vec::new();
        for (job, change) in changes {
            let id = ReplicaId { job, rank: Rank(0) };
            let fence = self.member.state.replica(id).unwrap().fence;
            reports.push(ReplicaReport { id, fence, change });
        }
        let body = Body::ReportReplicas(ReportReplicas { node: self.node, reports });
        self.member.command(body).into_result().unwrap();
    }

    fn has_loaded(&mut self, job: JobId, digest: &str) {
        self.report(vec![(job, Reported::ServingModels(content(digest)))]);
        self.run();
    }

    fn is_ready(&self, job: JobId) -> bool {
        self.member.state.ready_replica(job).is_some()
    }

    fn pins_of(&self, job: JobId) -> Vec<ModelPin> {
        self.member.state.service_replica(job).unwrap().spec.model_pins.clone()
    }

    fn pins_in_status(&self) -> Vec<ModelPin> {
        self.status().components[&Component::Predictor].revisions[0].pins.clone()
    }
}

#[test]
fn of_two_replicas_that_load_different_content_only_the_first_gets_requests() {
    scenario(|world| {
        let jobs = world.start_loading(2);
        let [first, second] = jobs[..] else { panic!("{jobs:?}") };
        world.report(vec![
            (second, Reported::ServingModels(content("old"))),
            (first, Reported::ServingModels(content("new"))),
        ]);
        assert!(world.is_ready(second) && !world.is_ready(first));

        world.run();
        assert_eq!(world.pins_of(first), content("old"));
        world.has_loaded(first, "old");
        assert!(world.is_ready(first) && world.is_ready(second));
        assert_eq!(world.pins_in_status(), content("old"));
    });
}

#[test]
fn a_pin_outlasts_all_replicas_and_ends_with_its_revision() {
    scenario(|world| {
        let first = world.start_loading(0)[0];
        world.has_loaded(first, "old");
        world.scale("iris-predictor-00001", 0);
        assert_eq!(world.replicas(), "");
        world.scale("iris-predictor-00001", 1);
        let second = world.jobs_of("a")[0];
        assert_eq!(world.pins_of(second), content("old"));

        world.has_loaded(second, "old");
        let annotations = json!({"serving.muster.dev/requested-at": "2"});
        world.apply_annotated(annotations, json!({"predictor": sklearn("a")}));
        let successor = world.jobs_of("a")[1];
        assert_eq!(world.pins_of(successor), []);
        world.has_loaded(successor, "new");
        assert_eq!(world.jobs_of("a"), [successor]);
        assert_eq!(world.pins_in_status(), content("new"));
    });
}

#[test]
fn replicas_of_an_older_agent_keep_running_when_their_revision_is_pinned() {
    scenario(|world| {
        let jobs = world.start_loading(2);
        let [old, new] = jobs[..] else { panic!("{jobs:?}") };
        world.report(vec![(old, Reported::Serving(true))]);
        world.run();
        assert_eq!(world.pins_in_status(), []);

        world.has_loaded(new, "old");
        assert_eq!(world.pins_in_status(), content("old"));
        assert_eq!(world.jobs_of("a"), jobs);
        assert!(world.is_ready(old) && world.is_ready(new));
        assert_eq!(world.pins_of(old), content("old"));
    });
}
