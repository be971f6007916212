//! Nodes that have built the same environment on different days.

use std::fs;

use muster_tests::{Instance, Job, Role, released_binary, until};
use serde_json::json;

use super::{IMAGE, Site, tested};

/// Starts a node for each site, with room for one rank each.
fn start(sites: &[Site; 2]) -> [Instance; 2] {
    let [mut first, mut second] = [0, 1].map(|index| {
        let mut node = Instance::new();
        node.environment = sites[index].variables();
        node.flags = vec![format!("--node-name=n{index}"), "--capacity=example.com/slot=1".into()];
        node
    });
    first.start(Role::Up);
    first.wait_until_ready();
    second.servers = Some(first.server());
    second.token = Some(first.data().join("token"));
    second.start(Role::Agent);
    [first, second]
}

fn submit(cluster: &Instance, job: Job) {
    cluster.submit(job.image(IMAGE)).ok();
}

/// Waits until a job has printed `count` lines with "has", and returns what follows that word.
fn printed(cluster: &Instance, name: &str, count: usize) -> Vec<String> {
    until("the ranks have printed their versions", || {
        let log = cluster.muster(&["logs", name]).stdout;
        let found: Vec<_> =
            log.lines().filter_map(|line| Some(line.split_once("has ")?.1.to_owned())).collect();
        (found.len() == count).then_some(found)
    })
}

/// Returns the version of `zoo` that each rank gets, and the job's description.
fn run_gang(sites: &[Site; 2]) -> (Vec<String>, String) {
    let [cluster, _other] = &start(sites);
    let job = Job::new("gang", 1, &["python", "-c", "import zoo; print('has', zoo.VERSION)"]);
    let job = job.restart_policy("Never").each_template(|template| {
        template["metadata"]["annotations"]["muster.dev/packages"] = "zoo".into();
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"example.com/slot": 1}});
    });
    submit(cluster, job);
    (printed(cluster, "gang", 2), cluster.muster(&["describe", "gang"]).ok().stdout)
}

#[test]
#[ignore = "verify: downloads uv"]
fn all_nodes_of_a_gang_get_the_same_versions() {
    let sites = [Site::new(), Site::new()];
    sites[0].publish(&["zoo 1"]);
    sites[0].build("zoo", &[]);
    for site in &sites {
        site.publish(&["zoo 1", "zoo 2"]);
    }

    let (versions, description) = run_gang(&sites);
    assert_eq!(versions[0], versions[1], "{description}");
    assert!(!description.contains("PackagesDiffer"), "{description}");
}

#[test]
#[ignore = "verify: downloads uv"]
fn nodes_that_cannot_agree_run_with_a_warning() {
    let sites = [Site::new(), Site::new()];
    sites[0].publish(&["zoo 1"]);
    sites[1].publish(&["zoo 2"]);

    let (versions, description) = run_gang(&sites);
    assert_ne!(versions[0], versions[1]);
    assert!(description.contains("PackagesDiffer"), "{description}");
}

#[test]
#[ignore = "verify: downloads uv"]
fn a_gang_takes_the_torch_that_all_its_nodes_can_install() {
    let sites = [Site::new(), Site::new()];
    for site in &sites {
        site.publish(&["torch 0.1+cpu", "zoo 1 torch<1"]);
    }
    sites[0].publish(&["zoo 2"]);
    sites[0].build("zoo", &[]);

    let (versions, description) = run_gang(&sites);
    assert_eq!(versions, ["1", "1"], "{description}");
}

#[test]
#[ignore = "long: needs the released binary"]
fn a_job_of_the_last_release_restarts_in_its_environment() {
    let Some(released) = released_binary() else { return };
    let site = Site::new();
    site.publish_later_releases();
    let mut node = Instance::new();
    node.environment = site.variables();
    node.binary = Some(released);
    node.start(Role::Up);
    node.wait_until_ready();

    let print = "python -c 'import numpy; print(\"has\", numpy.VERSION)'";
    let [starts, crash] = ["starts", "crash"].map(|name| site.path(name));
    let script = format!("{print} >>{starts}; until rm {crash}; do sleep 0.1; done; exit 1");
    submit(&node, Job::shell("old", 0, &script).restart_policy("OnFailure"));
    let started = |count| fs::read_to_string(&starts).ok().filter(|it| it.lines().count() == count);
    let first = until("the job runs", || started(1));

    node.stop(Role::Up);
    node.binary = None;
    node.start(Role::Up);
    node.wait_until_ready();
    submit(&node, Job::shell("new", 0, print));
    assert_eq!(printed(&node, "new", 1), [tested("numpy")]);

    fs::write(crash, "").expect("a file");
    assert_eq!(until("the job has restarted", || started(2)), first.repeat(2));
}
