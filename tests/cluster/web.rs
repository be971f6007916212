//! The web page in a real browser.

mod guard;
mod jobs;
pub(super) mod pages;
mod pipeline_editor;
mod proxy;
mod results;
mod runs;
mod services;
mod sign_in;
mod speed;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use muster_tests::{Browser, Instance, Job, Tab};
use serde_json::json;

/// The console error that the browser logs for a failed or rejected request.
const FAILED_REQUEST: &str = "Failed to load resource";

fn four_gpus() -> Instance {
    let instance = Instance::up_with(&["--node-name", "gpu-1", "--capacity", "nvidia.com/gpu=4"]);
    instance.wait_for_node();
    instance
}

fn with_gpus(job: Job, each: u32) -> Job {
    job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] =
            json!({"limits": {"nvidia.com/gpu": each}});
    })
}

fn manifest(instance: &Instance, job: Job) -> String {
    std::fs::read_to_string(job.write(instance.data())).expect("it was written")
}

fn apply(instance: &Instance, manifest: &str) {
    instance.apply("applied.yaml", manifest).ok();
}

fn submit(instance: &Instance, job: Job) {
    apply(instance, &manifest(instance, job));
}

fn link(instance: &Instance, arguments: &[&str]) -> String {
    let printed = instance.muster(&[&["web", "--no-open", "-o", "json"], arguments].concat()).ok();
    printed.json()["url"].as_str().expect("a link").to_owned()
}

pub(super) fn log_in<'b>(browser: &'b Browser, instance: &Instance) -> Tab<'b> {
    let tab = browser.open(&link(instance, &[]));
    tab.wait_for_text(".status", "live");
    tab
}

fn session(tab: &Tab<'_>) -> String {
    tab.run("localStorage.session").as_str().expect("a session").to_owned()
}

/// Returns the head of a request such as `GET /`, without the terminating empty line.
fn request(line: &str, bearer: &str) -> String {
    format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Bearer \
         {bearer}\r\n"
    )
}

/// Sends a request, and returns the status and a reader for the rest of the response.
fn send(instance: &Instance, head: &str) -> (u16, BufReader<TcpStream>) {
    let mut stream = TcpStream::connect(instance.http()).expect("it listens");
    stream.write_all(format!("{head}\r\n").as_bytes()).expect("it reads");
    let mut response = BufReader::new(stream);
    let mut line = String::new();
    response.read_line(&mut line).expect("it answers");
    (line.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status"), response)
}

#[test]
fn the_pages_hide_a_key_in_a_command() {
    let instance = Instance::up();
    submit(&instance, Job::shell("fit", 0, "true --api-key sesame"));
    let link = link(&instance, &[]);
    let code = link.split("/login/").nth(1).and_then(|rest| rest.split('/').next()).unwrap();
    let line_with = |line: &str, bearer: &str, text: &str| {
        let (status, response) = send(&instance, &request(line, bearer));
        assert_eq!(status, 200, "{line}");
        response.lines().map(Result::unwrap).find(|line| line.contains(text)).unwrap()
    };
    let login: serde_json::Value =
        line_with("POST /web/login", code, "\"session\"").parse().unwrap();

    for page in ["cluster", "jobs", "job&kind=PyTorchJob&namespace=default&name=fit"] {
        let line = format!("GET /web/stream?page={page}");
        let view = line_with(&line, login["session"].as_str().unwrap(), "\"command\"");
        assert!(view.contains("--api-key ***") && !view.contains("sesame"), "{view}");
    }
}
