//! A replica's exit is not lost when the disk is full.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_model::ExitStatus;
use muster_shim::record::{EXIT_FILE, EXIT_SPARE_FILE};
use muster_tests::skip;

use crate::lab::Lab;
use crate::replica::{at_rank, generation_context, replica, script};

struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Returns `None` if this process cannot mount file systems.
    fn mount(path: &Path) -> Option<Self> {
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"])
            .arg(path)
            .status();
        mounted.is_ok_and(|status| status.success()).then(|| Self(path.to_path_buf()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_replica_that_ends_on_a_full_disk_ended_as_it_did() {
    let mut lab = Lab::new();
    let folder = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(folder.path()) else {
        skip!(Machine, "a small file system cannot be mounted here (root is needed)");
        return;
    };
    lab.options.data = folder.path().join("data");
    let mut node = lab.open().await;
    let ballast = disk.0.join("ballast");
    let fill = format!(
        "echo before; dd if=/dev/zero of={} bs=64k 2> /dev/null; echo after; exit 3",
        ballast.display()
    );
    let spec = replica(&lab.job, script("main", &fill));
    assert_eq!(node.run(&spec).await, ExitStatus::Code(3));
    assert!(node.directory(&spec).join(EXIT_FILE).exists());
    node.remove(&spec);
    fs::remove_file(&ballast).expect("it is there");

    // A record that does not fit into its reserved space has to wait for room.
    let spec = at_rank(spec, 2);
    node.runtime.prepare(spec.clone());
    node.ready(&spec).await;
    let spare = node.directory(&spec).join(EXIT_SPARE_FILE);
    fs::File::create(spare).expect("it can be emptied");
    node.runtime.start(spec.id, spec.fence, generation_context(&spec));
    assert_eq!(node.exit(&spec).await.status, ExitStatus::Code(3));
    // The shim is still retrying to write the exit record when the next agent starts.
    node.close().await;
    fs::remove_file(&ballast).expect("it is there");
    let node = lab.open().await;
    node.remove(&spec);
    node.finish(&lab).await;
}
