//! Volumes are mounted where a container expects them, and nowhere else.

use std::fs;
use std::path::Path;

use muster_model::{
    ContainerSpec, Content, Datum, EnvSource, EnvVar, ExitStatus, HostPathKind, KeyPath,
    LaunchSpec, Projection, SourceKind, SourceRef, StartFailure, Volume, VolumeMount, VolumeSource,
};
use muster_tests::skip;

use crate::lab::{Lab, until};
use crate::replica::{at_rank, replica, script};
use crate::traces;

fn empty_dir(name: &str) -> Volume {
    let source = VolumeSource::EmptyDir { memory: false, size_limit: None };
    Volume { name: name.into(), source }
}

fn memory(name: &str, size_limit: Option<u64>) -> Volume {
    Volume { name: name.into(), source: VolumeSource::EmptyDir { memory: true, size_limit } }
}

fn host(name: &str, path: &Path, kind: HostPathKind) -> Volume {
    let path = path.to_str().unwrap().to_owned();
    Volume { name: name.into(), source: VolumeSource::HostPath { path, kind } }
}

fn mount_at(volume: &str, path: &str) -> VolumeMount {
    VolumeMount {
        volume: volume.into(),
        path: path.into(),
        sub_path: String::new(),
        read_only: false,
        expands: false,
    }
}

fn mounted(mut container: ContainerSpec, mounts: Vec<VolumeMount>) -> ContainerSpec {
    container.mounts = mounts;
    container
}

fn with_volumes(lab: &Lab, main: ContainerSpec, volumes: Vec<Volume>) -> LaunchSpec {
    let mut spec = replica(&lab.job, main);
    spec.role.pod.volumes = volumes;
    spec
}

/// Whether this process can mount volumes. Reports a skip if it cannot.
fn can_mount(what: &str) -> bool {
    if !traces::is_root() {
        skip!(Machine, "{what} (needs root)");
    }
    traces::is_root()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn an_empty_directory_is_shared_by_the_containers_and_gone_afterwards() {
    if !can_mount("a volume at a path that does not exist") {
        return;
    }

    let lab = Lab::new();
    let mut node = lab.open().await;
    let root_before: Vec<_> =
        fs::read_dir("/").unwrap().map(|entry| entry.unwrap().file_name()).collect();

    // The volume is mounted deep below a missing top-level directory, and at a different path in
    // each container.
    let main = mounted(
        script(
            "main",
            "cat /no-such-root/deep/er/file; echo > /no-such-root/deep/er/more; ls /etc/passwd",
        ),
        vec![mount_at("shared", "/no-such-root/deep/er")],
    );

    let mut spec = with_volumes(&lab, main, vec![empty_dir("shared")]);
    spec.role.pod.init_containers = vec![mounted(
        script("init", "echo from init > /somewhere-else/file"),
        vec![mount_at("shared", "/somewhere-else")],
    )];
    assert!(node.run(&spec).await.is_success());
    assert_eq!(node.output(&spec).await, "from init\n/etc/passwd\n");
    assert!(!Path::new("/no-such-root").exists() && !Path::new("/somewhere-else").exists());

    let root_after: Vec<_> =
        fs::read_dir("/").unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(root_before, root_after);
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let ours = [lab.options.data.to_str().unwrap(), "/no-such-root", "/somewhere-else"];
    assert!(!ours.iter().any(|path| mounts.contains(path)), "{mounts}");

    let directory = node.directory(&spec);
    assert!(directory.join("volumes/0/more").exists());
    node.remove(&spec);
    until("the volume to go", || !directory.exists()).await;
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn what_is_beside_a_made_mount_point_stays_as_it_is() {
    if !can_mount("a volume below an existing directory") {
        return;
    }

    let lab = Lab::new();
    let mut node = lab.open().await;
    let parent = lab.path("parent");
    fs::create_dir_all(parent.join("dir/sub")).unwrap();
    fs::write(parent.join("file"), "content").unwrap();
    std::os::unix::fs::symlink("file", parent.join("link")).unwrap();

    let text = format!(
        "cd {}; ls; cat link; echo; echo changed > file; echo new > dir/new; echo v > made/here/x; \
         (echo lost > direct) 2>/dev/null || echo refused",
        parent.display()
    );

    let target = parent.join("made/here");
    let main = mounted(script("main", &text), vec![mount_at("v", target.to_str().unwrap())]);
    let spec = with_volumes(&lab, main, vec![empty_dir("v")]);
    assert!(node.run(&spec).await.is_success());

    let output = node.output(&spec).await;
    assert_eq!(output, "dir\nfile\nlink\nmade\ncontent\nrefused\n");
    // Writes to existing files reach the host. Other writes are refused, and a notice says so.
    assert_eq!(fs::read_to_string(parent.join("file")).unwrap(), "changed\n");
    assert_eq!(fs::read_to_string(parent.join("dir/new")).unwrap(), "new\n");
    assert!(!parent.join("made").exists() && !parent.join("direct").exists());

    let notice = node.notice(&spec).await;
    assert!(notice.contains("made/here does not exist on this node"), "{notice}");
    // A directory like /tmp stays writable.
    use std::os::unix::fs::PermissionsExt as _;
    fs::set_permissions(&parent, fs::Permissions::from_mode(0o1777)).unwrap();

    let spec = at_rank(spec, 2);
    assert!(node.run(&spec).await.is_success());
    assert!(!node.output(&spec).await.contains("refused"));
    assert!(!parent.join("direct").exists());
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn memory_is_limited_private_and_shared_within_the_replica() {
    if !can_mount("a volume in memory") {
        return;
    }

    let lab = Lab::new();
    let mut node = lab.open().await;
    let marker = format!("muster-test-{}", lab.job);
    let gate = lab.path("gate");
    let write = format!(
        "echo > /dev/shm/{marker}; head -c 3000000 /dev/zero > /dev/shm/big || echo full; echo > \
         {}; sleep 1000",
        gate.display()
    );

    let side = mounted(script("side", &write), vec![mount_at("shm", "/dev/shm")]);
    let text =
        format!("while [ ! -e {} ]; do sleep 0.01; done; ls /dev/shm /elsewhere", gate.display());
    let main = mounted(
        script("main", &text),
        vec![mount_at("shm", "/dev/shm"), mount_at("shm", "/elsewhere")],
    );
    let mut spec = with_volumes(&lab, main, vec![memory("shm", Some(2 << 20))]);
    spec.role.pod.containers.push(side);
    assert!(node.run(&spec).await.is_success());

    let entries = node.entries(&spec).await;
    let full = entries.iter().any(|entry| entry.container.is_some() && entry.text == b"full");
    assert!(full, "the limit of the memory is not enforced: {entries:?}");
    let output = node.output(&spec).await;
    assert_eq!(output.matches(&marker).count(), 2, "{output}");
    assert!(!Path::new("/dev/shm").join(&marker).exists());
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn paths_of_the_machine_are_checked_made_and_mounted() {
    if !can_mount("hostPath volumes") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let folder = lab.path("host");
    fs::create_dir_all(folder.join("data/sub")).unwrap();
    fs::write(folder.join("data/file"), "data").unwrap();
    fs::write(folder.join("config"), "config").unwrap();
    let text = "cat /data/file /config.txt; echo w > /data/written; (echo ro > /ro/x) 2>/dev/null \
                || echo refused; echo sub > /sub/s; ls -d /made";
    let read_only = VolumeMount { read_only: true, ..mount_at("data", "/ro") };
    let sub = VolumeMount { sub_path: "sub/new".into(), ..mount_at("data", "/sub") };
    let main = mounted(
        script("main", text),
        vec![
            mount_at("data", "/data"),
            mount_at("config", "/config.txt"),
            read_only,
            sub,
            mount_at("made", "/made"),
        ],
    );
    let volumes = vec![
        host("data", &folder.join("data"), HostPathKind::Directory),
        host("config", &folder.join("config"), HostPathKind::File),
        host("made", &folder.join("new/made"), HostPathKind::DirectoryOrCreate),
    ];
    let spec = with_volumes(&lab, main, volumes);
    assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
    assert_eq!(node.output(&spec).await, "dataconfigrefused\n/made\n");
    assert!(folder.join("data/written").exists() && folder.join("data/sub/new/s").exists());
    assert!(folder.join("new/made").is_dir());

    for (rank, volume, words) in [
        (11, host("v", &folder.join("none"), HostPathKind::Directory), "does not exist"),
        (12, host("v", &folder.join("none"), HostPathKind::Any), "does not exist"),
        (13, host("v", &folder.join("config"), HostPathKind::Directory), "is not a directory"),
        (14, host("v", &folder.join("data"), HostPathKind::File), "is not a file"),
    ] {
        let main = mounted(script("main", "true"), vec![mount_at("v", "/v")]);
        let spec = at_rank(with_volumes(&lab, main, vec![volume]), rank);
        let (why, permanent) = node.fail(&spec).await;
        assert!(why.contains(words) && why.contains("hostPath") && permanent, "{why}");
    }
    let missing = folder.join("none");
    let main = mounted(script("main", "true"), vec![mount_at("v", "/v")]);
    let spec = at_rank(with_volumes(&lab, main, vec![host("v", &missing, HostPathKind::Any)]), 15);
    let ExitStatus::StartFailed { cause, .. } = node.run(&spec).await else {
        panic!("it was started")
    };
    let path = missing.display().to_string();
    assert_eq!(cause, Some(StartFailure::HostPathMissing { volume: "v".into(), path }));
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn mounts_that_cannot_be_are_refused_with_a_sentence() {
    if !can_mount("mounts that are refused") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let escape = VolumeMount { sub_path: "../..".into(), ..mount_at("v", "/v") };
    let unknown = mount_at("other", "/v");
    for (rank, mount, words) in [
        (1, escape, "leads out of the volume"),
        (2, unknown, "does not have"),
        (3, mount_at("v", "relative"), "must be absolute"),
        (4, mount_at("v", "/a/../b"), "must not contain '..'"),
        (5, mount_at("v", "/"), "must not be / itself"),
        (6, mount_at("v", "/etc/passwd"), "there is a file"),
        (7, mount_at("v", "/etc/passwd/x"), "Not a directory"),
    ] {
        let main = mounted(script("main", "true"), vec![mount]);
        let spec = at_rank(with_volumes(&lab, main, vec![empty_dir("v")]), rank);
        let (why, _) = node.fail(&spec).await;
        assert!(why.contains(words), "{words:?} is not in {why:?}");
    }
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn volumes_can_lie_in_each_other_and_differ_between_containers() {
    if !can_mount("nested volumes") {
        return;
    }

    let lab = Lab::new();
    let mut node = lab.open().await;
    let folder = lab.path("host");
    fs::create_dir_all(&folder).unwrap();

    let text = "echo a > /one/a; echo b > /one/two/b; echo c > /one/two/three/c; ls /one /one/two";
    let main = mounted(
        script("main", text),
        vec![
            mount_at("inner", "/one/two"),
            mount_at("outer", "/one"),
            mount_at("host", "/one/two/three"),
        ],
    );

    let side = mounted(script("side", "ls /one; sleep 1000"), vec![mount_at("host", "/one")]);
    let mut spec = with_volumes(
        &lab,
        main,
        vec![
            empty_dir("outer"),
            empty_dir("inner"),
            host("host", &folder, HostPathKind::Directory),
        ],
    );
    spec.role.pod.containers.push(side);
    assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
    assert_eq!(fs::read_to_string(folder.join("c")).unwrap(), "c\n");
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "the machine's directory was touched");

    let output = node.output(&spec).await;
    assert!(
        output.contains("/one:\na\ntwo\n") && output.contains("/one/two:\nb\nthree\n"),
        "{output}"
    );
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_program_and_its_directory_may_lie_in_a_volume() {
    if !can_mount("a program in a volume") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut main = mounted(
        crate::replica::container("main", &["./tool"]),
        vec![mount_at("code", "/no-such-root/code")],
    );
    main.working_dir = Some("/no-such-root/code".into());
    let mut spec = with_volumes(&lab, main, vec![empty_dir("code")]);
    let make = "cd /code; printf '#!/bin/sh\\npwd' > tool; chmod +x tool";
    spec.role.pod.init_containers =
        vec![mounted(script("clone", make), vec![mount_at("code", "/code")])];
    assert!(node.run(&spec).await.is_success());
    assert_eq!(node.output(&spec).await, "/no-such-root/code\n");
    // Without the init container the program is missing, and the error names it.
    let mut spec = at_rank(spec, 2);
    spec.role.pod.init_containers.clear();
    let (why, _) = node.fail(&spec).await;
    assert!(why.contains("`./tool`"), "{why}");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_of_the_machine_is_the_same_at_its_own_place() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let folder = lab.path("host");
    fs::create_dir_all(&folder).unwrap();
    let path = folder.to_str().unwrap();
    let text = format!("echo x > {path}/x");
    let main = mounted(script("main", &text), vec![mount_at("host", path)]);
    let spec = with_volumes(&lab, main, vec![host("host", &folder, HostPathKind::Directory)]);
    assert!(node.run(&spec).await.is_success());
    assert!(folder.join("x").exists());
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn each_replica_has_a_tmp_of_its_own_with_what_it_names_there() {
    if !can_mount("a /tmp of its own") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let folder = lab.path("data");
    fs::create_dir_all(&folder).unwrap();
    let name = format!("muster-{}", std::process::id());
    let data = folder.display();
    let text = format!(
        "ls -A /tmp | grep -c {name}; echo x > /tmp/{name}; echo x > /dev/shm/{name}; cat \
         /tmp/{name}; echo y > {data}/y; stat -c %a /tmp"
    );
    for rank in 1..3 {
        let mut spec = at_rank(replica(&lab.job, script("main", &text)), rank);
        // Replicas of a gang share memory.
        spec.gang_size = 1;
        node.run(&spec).await;
        assert_eq!(node.output(&spec).await, "0\nx\n1777\n", "replica {rank}");
    }
    assert!(folder.join("y").exists());
    assert!(!Path::new("/tmp").join(&name).exists() && !Path::new("/dev/shm").join(&name).exists());
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn secrets_and_config_maps_are_files_and_variables() {
    if !can_mount("volumes of files") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let source = |kind| SourceRef { kind, name: "x".into() };
    let secret = source(SourceKind::Secret);
    let settings = source(SourceKind::ConfigMap);
    let files = |source: &SourceRef, items| Volume {
        name: source.kind.to_string(),
        source: VolumeSource::Projected {
            sources: vec![Projection::Object { source: source.clone(), items, optional: false }],
            mode: 0o640,
        },
    };
    let item = KeyPath { key: "key".into(), path: "deep/id".into(), mode: Some(0o400) };
    let volumes = vec![files(&secret, vec![item]), files(&settings, Vec::new())];
    let text = "stat -c %a /keys/deep/id /keys; cat /keys/deep/id /settings/a.json; echo $KEY; \
                (echo x > /settings/new) 2>/dev/null || echo refused; cat /etc/motd-of-muster";
    let single_file =
        VolumeMount { sub_path: "a.json".into(), ..mount_at("ConfigMap", "/etc/motd-of-muster") };
    let mounts = vec![mount_at("Secret", "/keys"), mount_at("ConfigMap", "/settings"), single_file];
    let mut main = mounted(script("main", text), mounts);
    let key = EnvSource::Key { source: secret.clone(), key: "key".into(), optional: false };
    main.env.push(EnvVar { name: "KEY".into(), source: key });
    let mut spec = with_volumes(&lab, main, volumes);
    let content = |source: SourceRef, key: &str, datum| Content {
        source,
        entries: [(key.to_owned(), datum)].into(),
    };
    spec.contents = vec![
        content(secret, "key", Datum::Base64("aHVudGVyMgo=".into())),
        content(settings, "a.json", Datum::Text("{}\n".into())),
    ];
    assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
    let expected = "400\n755\nhunter2\n{}\nhunter2\nrefused\n{}\n";
    assert_eq!(node.output(&spec).await, expected);
    // Other users of the machine cannot read the secrets.
    use std::os::unix::fs::PermissionsExt as _;
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let directory = node.directory(&spec);
    assert_eq!((mode(&directory), mode(&directory.join("launch.json"))), (0o700, 0o600));

    // A missing key is an error and does not become an empty directory.
    let mut spec = at_rank(spec, 2);
    spec.role.pod.containers[0].mounts[2].sub_path = "b.json".into();
    let (why, _) = node.fail(&spec).await;
    assert!(why.contains("b.json"), "{why}");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_claim_is_one_directory_for_all_and_outlives_them() {
    if !can_mount("claims") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let claim = |read_only| Volume {
        name: "v".into(),
        source: VolumeSource::Claim { name: "data".into(), read_only, of_job: false },
    };
    let write = mounted(script("main", "echo kept > /data/file"), vec![mount_at("v", "/data")]);
    let spec = with_volumes(&lab, write, vec![claim(false)]);
    assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
    let notice = node.notice(&spec).await;
    assert!(notice.contains("is not known to be shared"), "{notice}");
    node.remove(&spec);
    let text = "cat /data/file; (echo x > /data/file) 2>/dev/null || echo refused";
    let read = mounted(script("main", text), vec![mount_at("v", "/data")]);
    let spec = at_rank(with_volumes(&lab, read, vec![claim(true)]), 2);
    assert!(node.run(&spec).await.is_success());
    assert_eq!(node.output(&spec).await, "kept\nrefused\n");
    assert!(lab.options.data.join("claims/default/data/file").exists());
    // A missing claims root is treated as an unmounted file system.
    fs::rename(lab.options.data.join("claims"), lab.path("away")).unwrap();
    let (why, permanent) = node.fail(&at_rank(spec, 3)).await;
    assert!(why.contains("mount it") && !permanent, "{why}");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn replicas_share_a_volume_in_directories_that_their_variables_name() {
    if !can_mount("volumes") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let folder = lab.path("runs");
    fs::create_dir_all(&folder).unwrap();
    let own = VolumeMount {
        sub_path: "of/$(WHO)".into(),
        expands: true,
        ..mount_at("runs", "/no-such-root")
    };
    let mut main = mounted(script("main", "echo > /no-such-root/was-here"), vec![own]);
    let name = EnvSource::Field("metadata.name".into());
    main.env = vec![EnvVar { name: "WHO".into(), source: name }];
    let volumes = vec![host("runs", &folder, HostPathKind::Directory)];
    let mut spec = with_volumes(&lab, main, volumes);
    assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
    assert!(folder.join("of/test-worker-1/was-here").exists());
    spec.role.pod.containers[0].env.clear();
    let (why, permanent) = node.fail(&at_rank(spec, 2)).await;
    assert!(permanent && why.contains("names the variable WHO"), "{why}");
    node.finish(&lab).await;
}
