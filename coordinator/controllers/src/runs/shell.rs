//! The shell of steps for BusyBox and Alpine. Their `sh` has `[[` and `pipefail`, which that of a
//! node may lack when the step runs as one of its processes.

use muster_pipelines::Program;

/// Runs the shell that is most like BusyBox's. In the image itself, that is its `sh`.
const LAUNCHER_SCRIPT: &str = "command -v busybox >/dev/null && exec busybox sh \"$@\"; \
    command -v bash >/dev/null && exec bash --posix \"$@\"; \
    echo \"muster: the node has neither busybox nor bash, so its own sh runs this step\" >&2; \
    exec sh \"$@\"";

/// Makes a step that calls the `sh` of such an image get a shell with the same syntax.
pub(super) fn adapt(program: &mut Program) {
    let last_part = program.image.rsplit('/').next().unwrap_or_default();
    let name = last_part.split([':', '@']).next().unwrap_or_default();
    let is_shell = |word: &String| ["sh", "/bin/sh", "ash", "/bin/ash"].contains(&word.as_str());
    if ["busybox", "alpine"].contains(&name) && program.command.first().is_some_and(is_shell) {
        let launcher = ["sh", "-c", LAUNCHER_SCRIPT, "sh"].map(str::to_owned);
        program.command.splice(..1, launcher);
    }
}
