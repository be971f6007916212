use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::remote::{RECEIVE_SCRIPT, SEND_SCRIPT};
use super::*;

#[test]
fn a_source_names_job_rank_and_path() {
    let parsed = |text: &str| {
        Location::parse(text)
            .map(|source| [source.kind, source.job, source.replica, source.path].join("|"))
    };
    for (text, expected) in [
        ("train:out/model.pt", Some("|train||out/model.pt")),
        ("train/worker-1:a:b", Some("|train|worker-1|a:b")),
        ("pytorchjob/train/master-0:", Some("pytorchjob|train|master-0|.")),
        ("pytorchjob/train:x", Some("pytorchjob|train||x")),
        ("train", None),
        (":x", None),
        ("./a:b", None),
        ("/tmp/a:b", None),
    ] {
        assert_eq!(parsed(text).as_deref(), expected, "{text}");
    }
}

/// Runs a script as a replica would. Returns its output, or else its error.
fn run_script(script: &str, home: &Path, words: &[&str], input: &[u8]) -> Result<Vec<u8>, String> {
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]).args(words).current_dir(home).env("HOME", home);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A script that refuses does not read.
    let _ = child.stdin.take().unwrap().write_all(input);

    let output = child.wait_with_output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(output.stdout)
}

fn packed(source: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack::pack(source, &remote::present::Present::default(), &mut archive).unwrap();
    archive
}

fn receive(archive: &[u8], to: &Path) -> io::Result<()> {
    let staging = Counter::default().staging(to)?;
    staging.receiver().read_archive(archive)?;
    staging.merge().map(drop)
}

fn folder(files: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    folder
}

/// Lists the kind, mode, link target and checksum of everything in a directory.
fn describe(directory: &Path) -> String {
    let script = "find . -mindepth 1 -printf '%p %y %m %l\\n' -type f -exec cksum {} + | sort";
    String::from_utf8(run_script(script, directory, &[], b"").unwrap()).unwrap()
}

#[test]
fn a_tree_arrives_unchanged_after_a_copy_in_and_out() {
    let long_name = format!("{0}/{0}", "long".repeat(40));
    let names = ["-rf", "..hidden", ".env", "a b/$(c)*\n'", "empty/.keep", &long_name];
    let source = folder(&names.map(|name| (name, name)));
    fs::remove_file(source.path().join("empty/.keep")).unwrap();
    fs::set_permissions(source.path().join("-rf"), fs::Permissions::from_mode(0o750)).unwrap();
    symlink("/etc/passwd", source.path().join("outward")).unwrap();
    symlink("missing", source.path().join("dangling")).unwrap();
    let home = folder(&[]);
    let back = folder(&[]);

    // The second copy merges with the first.
    for to in ["-copy", "~/-copy"] {
        run_script(RECEIVE_SCRIPT, home.path(), &[to, "."], &packed(source.path())).unwrap();
        let archive = run_script(SEND_SCRIPT, home.path(), &[to], b"").unwrap();
        receive(&archive, &back.path().join("copy")).unwrap();

        assert_eq!(describe(&back.path().join("copy")), describe(source.path()));
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    assert_eq!(fs::read_dir(back.path()).unwrap().count(), 1);
}

#[test]
fn a_file_with_two_names_arrives_under_both() {
    let home = folder(&[("out/best", "weights")]);
    fs::hard_link(home.path().join("out/best"), home.path().join("out/last")).unwrap();
    let back = folder(&[]);

    receive(&run_script(SEND_SCRIPT, home.path(), &["out"], b"").unwrap(), back.path()).unwrap();
    assert_eq!(describe(back.path()), describe(&home.path().join("out")));
}

#[test]
fn a_copy_that_is_cut_off_changes_nothing() {
    let source = folder(&[("a", "new"), ("b", "new")]);
    let destination = folder(&[("copy/a", "old")]);
    let before = describe(destination.path());
    let archive = packed(source.path());

    // The last three blocks are the entry `complete` and the end of the archive.
    for length in (0..=archive.len() - 3 * 512).step_by(256) {
        let part = &archive[..length];
        assert!(run_script(RECEIVE_SCRIPT, destination.path(), &[".", "copy"], part).is_err());
        assert!(receive(part, &destination.path().join("copy")).is_err(), "{length}");
        assert_eq!(describe(destination.path()), before, "{length}");
    }
}

#[test]
fn no_copy_is_written_through_a_link() {
    let outside = folder(&[("file", "safe")]);
    let destination = folder(&[("copy/first", "old")]);
    symlink(outside.path(), destination.path().join("copy/link")).unwrap();
    let before = describe(destination.path());
    let source = folder(&[("first", "new"), ("link/file", "new")]);

    let archive = packed(source.path());
    let refused = run_script(RECEIVE_SCRIPT, destination.path(), &[".", "copy"], &archive);
    assert!(refused.unwrap_err().contains("copy/link is a file or a link"));
    let archive = run_script(SEND_SCRIPT, source.path(), &["."], b"").unwrap();
    let refused = receive(&archive, &destination.path().join("copy"));
    assert!(refused.unwrap_err().to_string().contains("copy/link is a file or a link"));
    assert_eq!(describe(destination.path()), before);

    // A file replaces the link itself.
    let archive = packed(&source.path().join("first"));
    run_script(RECEIVE_SCRIPT, destination.path(), &["copy", "link"], &archive).unwrap();
    assert_eq!(fs::read_to_string(destination.path().join("copy/link")).unwrap(), "new");
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(outside.path().join("file")).unwrap(), "safe");
}

#[test]
fn an_archive_cannot_reach_out_of_its_destination() {
    use tar::EntryType::{Directory, Link, Regular, Symlink};

    let outside = folder(&[("inner/file", "safe")]);
    let before = describe(outside.path());
    let inner = outside.path().join("inner").display().to_string();
    let file = format!("{inner}/file");
    let cases: [&[(tar::EntryType, &str, &str)]; 5] = [
        &[(Regular, "../inner/file", "")],
        &[(Directory, &inner, "")],
        &[(Symlink, "data", &inner), (Regular, "data/file", "")],
        &[(Symlink, "data", &inner), (Directory, "data", "")],
        &[(Link, "data", &file)],
    ];
    for entries in cases {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name, target) in entries {
            let mut header = tar::Header::new_old();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
            header.set_entry_type(*kind);
            header.set_size(0);
            header.set_mode(0o777);
            header.set_cksum();
            archive.append(&header, io::empty()).unwrap();
        }

        let received = receive(&archive.into_inner().unwrap(), &outside.path().join("copy"));
        assert!(received.is_err(), "{entries:?}");
        assert_eq!(describe(outside.path()), before, "{entries:?}");
    }
}

#[test]
fn an_archive_with_more_zeros_than_a_header_announces_is_refused() {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in [("data/growing", &[0; 4096][..]), ("data/model.pt", &[1; 512])] {
        let mut header = tar::Header::new_gnu();
        header.set_size(512);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, content).unwrap();
    }

    let target = folder(&[]);
    let copy = target.path().join("copy");
    let error = receive(&archive.into_inner().unwrap(), &copy).unwrap_err();
    assert!(error.to_string().contains("a file grew"), "{error}");
    assert!(!copy.exists());
}
