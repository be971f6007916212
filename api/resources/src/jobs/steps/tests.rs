use super::StepState::{Active, Failed, Ready, Succeeded, Waiting};
use super::*;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::testing::yaml;

fn read(spec: &str) -> Result<Steps, String> {
    let mut findings = Findings::default();
    let steps = Steps::read(&JsonCursor::root(&yaml(spec)), &mut findings);
    steps.ok_or_else(|| {
        let errors = findings.finish().expect_err("invalid steps have errors");
        errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    })
}

#[test]
fn a_cycle_is_refused_with_its_steps() {
    let error = read(
        "
replicatedJobs:
- {name: outside, dependsOn: [{name: a, status: Ready}]}
- {name: a, dependsOn: [{name: free, status: Ready}, {name: b, status: Complete}]}
- {name: b, dependsOn: [{name: a, status: Ready}]}
- {name: free}
",
    );
    assert_eq!(
        error.unwrap_err(),
        "replicatedJobs[1].dependsOn: forbidden: the jobs wait for each other in a cycle \
         (a -> b -> a); remove one of these dependencies"
    );

    let own = read("replicatedJobs: [{name: a, dependsOn: [{name: a, status: Ready}]}]");
    assert!(own.unwrap_err().contains("(a -> a)"));
}

#[test]
fn unknown_and_duplicate_names_are_refused() {
    let error = read(
        "
successPolicy: {operator: Most, targetReplicatedJobs: [c]}
replicatedJobs:
- {name: a, dependsOn: [{name: b, status: Complete}, {name: a, status: Done}]}
- {name: a}
",
    );
    let error = error.unwrap_err();
    let paths: Vec<&str> = error.lines().filter_map(|line| line.split(':').next()).collect();
    let expected = [
        "replicatedJobs[1].name",
        "replicatedJobs[0].dependsOn[0].name",
        "replicatedJobs[0].dependsOn[1].status",
        "successPolicy.operator",
        "successPolicy.targetReplicatedJobs[0]",
    ];
    assert_eq!(paths, expected);
}

#[test]
fn in_order_startup_waits_for_the_previous_step() {
    let spec =
        "{startupPolicy: {startupPolicyOrder: InOrder}, replicatedJobs: [{name: a}, {name: b}]}";
    let steps = read(spec).unwrap().steps;
    assert_eq!(steps[0].depends_on, []);
    assert_eq!(steps[1].depends_on, [Dependency { step: 0, until: Until::Ready }]);
}

#[test]
fn the_outcome_follows_the_success_policy() {
    let with_policy = |policy: &str| {
        read(&format!("{{successPolicy: {policy}, replicatedJobs: [{{name: a}}, {{name: b}}]}}"))
            .unwrap()
    };
    let all = with_policy("null");
    assert_eq!(all.outcome(&[Succeeded, Ready]), None);
    assert_eq!(all.outcome(&[Succeeded, Succeeded]), Some(Outcome::Succeeded));
    assert_eq!(all.outcome(&[Succeeded, Failed]), Some(Outcome::Failed { step: 1 }));

    let any = with_policy("{operator: Any}");
    assert_eq!(any.outcome(&[Active, Succeeded]), Some(Outcome::Succeeded));

    let named = with_policy("{operator: All, targetReplicatedJobs: [a]}");
    assert_eq!(named.outcome(&[Active, Succeeded]), None);
    assert_eq!(named.outcome(&[Succeeded, Failed]), Some(Outcome::Succeeded));
}

#[test]
fn the_restart_limit_counts_the_attempts_of_pods_and_of_the_set() {
    let limit = |backoff: &str, policy: &str| {
        let job = format!("{{name: a, template: {{spec: {{backoffLimit: {backoff}}}}}}}");
        let steps = read(&format!("{{failurePolicy: {policy}, replicatedJobs: [{job}]}}"));
        steps.unwrap().steps[0].restart_limit
    };
    assert_eq!(limit("null", "null"), None);
    assert_eq!(limit("2", "null"), Some(2));
    assert_eq!(limit("null", "{maxRestarts: 5}"), Some(5));
    assert_eq!(limit("0", "{maxRestarts: 5}"), Some(5));
    assert_eq!(limit("2", "{maxRestarts: 1}"), Some(5));

    let with_rule = |rule: &str| limit("1", &format!("{{maxRestarts: 3, rules: [{rule}]}}"));
    assert_eq!(with_rule("{action: FailJobSet}"), Some(1));
    assert_eq!(with_rule("{action: FailJobSet, targetReplicatedJobs: [b]}"), Some(7));
    assert_eq!(with_rule("{action: FailJobSet, onJobFailureReasons: [PodFailurePolicy]}"), Some(7));
    assert_eq!(with_rule("{action: RestartJobSetAndIgnoreMaxRestarts}"), None);
}

#[test]
fn the_status_counts_the_jobs_of_every_step() {
    let steps = read("replicatedJobs: [{name: a}, {name: b, replicas: 3}, {name: c}]").unwrap();
    let nonzero = |states: &[StepState], activity: Activity| {
        let mut counts = Vec::new();
        for job in steps.jobs_status(states, activity).as_array().unwrap() {
            for (field, count) in job.as_object().unwrap() {
                if count.as_u64().is_some_and(|count| count > 0) {
                    counts.push(format!("{}.{field}={count}", job["name"].as_str().unwrap()));
                }
            }
        }
        counts.join(" ")
    };
    let states = [Succeeded, Ready, Waiting];
    assert_eq!(nonzero(&states, Activity::Live), "a.succeeded=1 b.ready=3 b.active=3");
    assert_eq!(nonzero(&states, Activity::Suspended), "a.succeeded=1 b.suspended=3 c.suspended=1");
    assert_eq!(nonzero(&[Failed, Active, Waiting], Activity::Ended), "a.failed=1");
}
