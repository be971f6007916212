//! Several pulls at once, and pulls that are killed.

use std::fs;
use std::process::{Command, Stdio};

use muster_tests::example_binary;
use serde_json::json;

use super::image::{Layer, Packed, TestImage, image};
use super::server::{Fault, Server};
use super::{open, pull};

fn large() -> TestImage {
    let layers = (0..3).map(|number| {
        let content = format!("{number}").repeat(1_000_000);
        Layer::new().file("file", &content).pack(Packed::Plain)
    });
    image(layers.collect(), json!({}))
}

#[tokio::test]
async fn pulls_of_one_image_do_the_work_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let test_image = large();
    let name = server.put("1", &test_image);
    let first = open(folder.path());
    let second = open(folder.path());
    let process = Command::new(example_binary("pull"))
        .arg(folder.path().join("store"))
        .arg(&name)
        .stdout(Stdio::piped())
        .spawn()
        .expect("cargo has built it");
    let (first, second) = tokio::join!(pull(&first, &name), pull(&second, &name));
    let first = first.expect("an image");
    let second = second.expect("an image");
    assert_eq!(first.layers, second.layers);
    let output = process.wait_with_output().expect("our child");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), first.digest.to_string());
    for layer in &test_image.layers {
        assert_eq!(server.requests(layer).len(), 1);
    }
}

#[tokio::test]
async fn what_a_killed_pull_has_fetched_is_not_fetched_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let test_image = large();
    let name = server.put("1", &test_image);
    for layer in &test_image.layers {
        server.fail(layer, [Fault::Silence(500_000)]);
    }
    let mut process = Command::new(example_binary("pull"))
        .arg(folder.path().join("store"))
        .arg(&name)
        .spawn()
        .expect("it runs");
    let parts = folder.path().join("store/parts");
    let arrived = || {
        let sizes = fs::read_dir(&parts).into_iter().flatten().flatten();
        sizes.filter(|part| part.metadata().is_ok_and(|part| part.len() == 500_000)).count()
    };
    while arrived() < 3 {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    process.kill().expect("our child");
    process.wait().expect("our child");
    let store = open(folder.path());
    assert_eq!(store.list().expect("a store").len(), 0);

    let image = pull(&store, &name).await.expect("an image");
    for (number, layer) in image.layers.iter().enumerate() {
        let content = fs::read_to_string(layer.join("file")).expect("a file");
        assert!(content == number.to_string().repeat(1_000_000));
    }
    for layer in &test_image.layers {
        let starts: Vec<_> = server.requests(layer).iter().map(|request| request.range).collect();
        assert_eq!(starts, [None, Some(500_000)]);
    }
    assert_eq!(fs::read_dir(parts).expect("a store").count(), 0);
}

#[tokio::test]
async fn a_pull_that_is_dropped_lets_the_next_one_go_on() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let test_image = large();
    let name = server.put("1", &test_image);
    server.fail(&test_image.layers[0], [Fault::Silence(10)]);
    let store = open(folder.path());
    let asked = async {
        let layer = test_image.layers[0].clone();
        tokio::task::spawn_blocking(move || {
            server.asked(&layer);
            server
        })
        .await
        .expect("it is asked")
    };
    let server = tokio::select! {
        _ = pull(&store, &name) => panic!("the server is silent"),
        server = asked => server,
    };
    pull(&store, &name).await.expect("an image");
    drop(server);
}
