//! Debian's docker-registry: a real one, with a login and with TLS.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use muster_images::{Error, Login, Mirror, Progress, Registries, Source};
use muster_tests::skip;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::image::{Layer, Packed, TestImage, image};
use super::{open, pull, registries};

/// The user `muster` with the password `secret`.
const HTPASSWD_ENTRY: &str =
    "muster:$2y$04$BB56RNFzyBrjVJXvPqGKzeqwa3DawZrhRwob51vnom8VgHmJ6lOSW\n";

struct Registry {
    child: Child,
    address: String,
}

impl Registry {
    /// Starts a registry. Returns `None` if docker-registry is not installed.
    fn serve(folder: &Path, more: &Value) -> Option<Self> {
        let storage = json!({"filesystem": {"rootdirectory": folder.join("blobs")}});
        let mut config =
            json!({"version": 0.1, "storage": storage, "http": {"addr": "127.0.0.1:0"}});
        for (name, part) in more.as_object().expect("parts of a configuration") {
            config[name] = part.clone();
        }

        let file = folder.join("config.yml");
        fs::write(&file, config.to_string()).expect("the folder is the test's own");
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(file).stderr(Stdio::piped()).stdout(Stdio::null());

        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => {
                skip!(Package, "Debian's docker-registry: {error}");
                return None;
            }
        };

        let mut log = BufReader::new(child.stderr.take().expect("it is piped"));
        let mut address = None;
        while address.is_none() {
            let mut line = String::new();
            assert!(log.read_line(&mut line).expect("text") > 0, "the registry has ended");
            let listening = line.split_once("listening on ").map(|(_, rest)| rest);
            let rest = listening.and_then(|rest| rest.split(['"', ',']).next());
            address = rest.map(|address| address.trim().to_owned());
        }

        // Keep reading the log: the registry exits if it writes to a closed pipe.
        std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::sink()));
        Some(Self { child, address: address.expect("it was found") })
    }

    /// Pushes an image the way a container engine does.
    async fn push(&self, name: &str, test_image: &TestImage) {
        let client = reqwest::Client::builder().tls_backend_preconfigured(tls()).no_proxy();
        let client = client.build().expect("a client");
        let base = format!("http://{}/v2/{name}", self.address);
        for (digest, blob) in &test_image.blobs {
            let upload =
                client.post(format!("{base}/blobs/uploads/")).send().await.expect("an answer");
            let location = upload.headers()["location"].to_str().expect("an address");
            let put = client.put(format!("{location}&digest={digest}")).body(blob.clone());
            assert_eq!(put.send().await.expect("an answer").status(), 201);
        }
        let media = "application/vnd.oci.image.manifest.v1+json";
        let put = client.put(format!("{base}/manifests/1")).header("content-type", media);
        let answer = put.body(test_image.manifest.clone()).send().await.expect("an answer");
        assert_eq!(answer.status(), 201);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn tls() -> rustls::ClientConfig {
    muster_trust::external_client(rustls::RootCertStore::empty())
}

fn of_fifty_layers() -> TestImage {
    let layers = (0..50).map(|number| {
        let packed = [Packed::Plain, Packed::Gzip, Packed::Zstd][number % 3];
        let name = format!("layer-{number}");
        Layer::new().file(&name, &name.repeat(100)).file("last", &name).pack(packed)
    });
    let config = json!({
        "Entrypoint": ["/bin/sh", "/start.sh"], "Cmd": null, "Env": ["A=b=c"],
        "WorkingDir": "/work", "User": "1000:1000", "StopSignal": "SIGINT",
    });
    image(layers.collect(), config)
}

#[tokio::test]
#[ignore = "verify: needs Debian's docker-registry"]
async fn an_image_comes_with_all_its_layers_and_its_configuration() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(registry) = Registry::serve(folder.path(), &json!({})) else { return };
    let test_image = of_fifty_layers();
    registry.push("team/a", &test_image).await;
    let name = format!("{}/team/a:1", registry.address);
    let store = open(folder.path());
    let (progress, seen) = watch::channel(Progress::default());
    let source: Source = name.parse().expect("a reference");
    let image = store.pull(&source, &registries(), None, &progress).await.expect("an image");
    let total = test_image.layers.iter().map(|layer| test_image.blobs[layer].len() as u64).sum();
    assert_eq!(*seen.borrow(), Progress { done: total, total, retry_reason: None });

    assert_eq!(image.layers.len(), 50);
    for (number, layer) in image.layers.iter().enumerate() {
        let name = format!("layer-{number}");
        assert_eq!(fs::read_to_string(layer.join("last")).expect("a file"), name);
        assert_eq!(fs::read_to_string(layer.join(&name)).expect("a file"), name.repeat(100));
    }
    let configuration = &image.configuration;
    assert_eq!(configuration.entrypoint, ["/bin/sh", "/start.sh"]);
    assert!(configuration.command.is_empty());
    assert_eq!(configuration.environment, ["A=b=c"]);
    assert_eq!((&*configuration.working_directory, &*configuration.user), ("/work", "1000:1000"));
    assert_eq!(configuration.stop_signal.as_deref(), Some("SIGINT"));

    let by_digest = pull(&store, &format!("{}/team/a@{}", registry.address, image.digest)).await;
    assert_eq!(by_digest.expect("an image").layers, image.layers);
    let unknown = pull(&store, &format!("{}/team/a:2", registry.address)).await;
    assert!(matches!(unknown, Err(Error::Unknown { .. })), "{unknown:?}");

    drop(registry);
    let found = store.find(&source).expect("a store").expect("it is there");
    assert_eq!((found.digest, found.layers), (image.digest, image.layers));
}

#[tokio::test]
#[ignore = "verify: needs Debian's docker-registry"]
async fn a_login_is_shown_to_those_who_ask() {
    let folder = tempfile::tempdir().expect("a folder");
    let users = folder.path().join("users");
    fs::write(&users, HTPASSWD_ENTRY).expect("the folder is the test's own");
    let Some(anonymous) = Registry::serve(folder.path(), &json!({})) else { return };
    anonymous
        .push("a", &image(vec![Layer::new().file("a", "a").pack(Packed::Gzip)], json!({})))
        .await;
    let auth = json!({"auth": {"htpasswd": {"realm": "test", "path": users}}});
    let registry = Registry::serve(folder.path(), &auth).expect("it is installed");
    let source: Source = format!("{}/a:1", registry.address).parse().expect("a reference");
    let store = open(folder.path());
    let login =
        |password: &str| Login::Password { user: "muster".into(), password: password.into() };
    for (login, has_login) in [(None, false), (Some(login("wrong")), true)] {
        let pulled =
            store.pull(&source, &registries(), login.as_ref(), &watch::Sender::default()).await;
        assert!(
            matches!(&pulled, Err(Error::Login { has_login: reported, .. }) if *reported == has_login),
            "{pulled:?}"
        );
    }
    let login = login("secret");
    store
        .pull(&source, &registries(), Some(&login), &watch::Sender::default())
        .await
        .expect("an image");
    assert!(!format!("{login:?}").contains("secret"));

    // A mirror has a login of its own, and the registry's name does not matter then.
    let mirror = Mirror {
        registry: "r.invalid".into(),
        location: registry.address.clone(),
        login: Some(login),
    };
    let registries = Registries { mirrors: vec![mirror], ..registries() };
    let source: Source = "r.invalid/a:1".parse().expect("a reference");
    store.pull(&source, &registries, None, &watch::Sender::default()).await.expect("an image");
}

#[tokio::test]
#[ignore = "verify: needs Debian's docker-registry"]
async fn an_authority_has_to_be_known() {
    let folder = tempfile::tempdir().expect("a folder");
    let key = rcgen::KeyPair::generate().expect("a key");
    let names = vec!["127.0.0.1".to_owned()];
    let certificate = rcgen::CertificateParams::new(names).and_then(|new| new.self_signed(&key));
    let certificate = certificate.expect("a certificate").pem();
    let path = |name: &str| folder.path().join(name);
    fs::write(path("cert.pem"), certificate).expect("the folder is the test's own");
    fs::write(path("key.pem"), key.serialize_pem()).expect("the folder is the test's own");
    let Some(plain) = Registry::serve(folder.path(), &json!({})) else { return };
    plain.push("a", &image(vec![Layer::new().file("a", "a").pack(Packed::Gzip)], json!({}))).await;
    let tls = json!({"certificate": path("cert.pem"), "key": path("key.pem")});
    let http = json!({"http": {"addr": "127.0.0.1:0", "tls": tls}});
    let registry = Registry::serve(folder.path(), &http).expect("it is installed");

    let store = open(folder.path());
    let name = format!("{}/a:1", registry.address);
    let distrusted = pull(&store, &name).await;
    assert!(matches!(distrusted, Err(Error::Certificate { .. })), "{distrusted:?}");
    let source: Source = name.parse().expect("a reference");
    let with = |file: &str| Registries { authorities: vec![path(file)], ..registries() };
    let none = store.pull(&source, &with("key.pem"), None, &watch::Sender::default()).await;
    assert!(matches!(none, Err(Error::Authority { .. })), "{none:?}");
    store
        .pull(&source, &with("cert.pem"), None, &watch::Sender::default())
        .await
        .expect("an image");
}
