//! Mounts an overlay on the directory that is its upper layer. What a job writes is thus always at
//! the same path, whether or not the overlay is there.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread;

use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sched::{CloneFlags, unshare};

/// Without `redirect_dir`, directories of the base could not be renamed. The other options keep
/// every file of the upper layer complete.
const OPTIONS: &str = "redirect_dir=on,metacopy=off,index=off";
/// The Python module takes the source `muster` for a mount that is deleted with its replica.
const SOURCE: &str = "muster-workspace";

pub(super) fn mount(layer: &Path, base: &Path, work: &Path) -> io::Result<()> {
    fs::create_dir_all(work)?;
    // Options cannot hold every path.
    let directories = [File::open(base)?, File::open(layer)?, File::open(work)?];
    let [lower, upper, work] =
        directories.each_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work},{OPTIONS}");
    let flags = MsFlags::empty();
    Ok(nix::mount::mount(Some(SOURCE), layer, Some("overlay"), flags, Some(options.as_str()))?)
}

pub(super) fn is_mounted(layer: &Path) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|found| found.dev());
    device(layer).is_some_and(|own| Some(own) != layer.parent().and_then(device))
}

/// Readers that have opened a file or directory of the overlay can go on using it.
pub(super) fn unmount(layer: &Path) -> io::Result<()> {
    if is_mounted(layer) {
        umount2(layer, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    }
    Ok(())
}

/// Runs `work` on a thread that sees the upper layer, while all others still see the overlay.
pub(super) fn beneath(
    layer: &Path,
    work: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<()> {
    if !is_mounted(layer) {
        return work();
    }
    let uncovered = || {
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        unmount(layer)?;
        work()
    };
    thread::scope(|scope| {
        let joined = scope.spawn(uncovered).join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Whether the machine's daemons see what this process mounts.
pub(super) fn is_seen_by_daemons() -> bool {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    namespace("1").is_some_and(|first| Some(first) == namespace("self"))
}
