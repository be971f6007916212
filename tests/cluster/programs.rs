//! Running programs inside replicas, with `muster exec` and with `mpirun`.

use std::io::Write as _;
use std::process::Stdio;

use muster_tests::{Instance, Job, Outcome, Role, until};

use crate::kinds::example;

/// Starts a job whose ranks sleep.
fn idle(instance: &Instance, name: &str) {
    instance.submit(Job::shell(name, 1, "sleep 600")).ok();
    instance.wait_for_ranks(name);
}

#[test]
fn a_program_in_a_replica_has_its_input_output_and_end() {
    let instance = Instance::up();
    idle(&instance, "idle");
    let result =
        instance.muster(&["exec", "idle", "worker-0", "--", "sh", "-c", "echo $RANK; exit 3"]);
    assert_eq!((result.code, &*result.stdout), (3, "1\n"), "{result:?}");
    let killed = instance.muster(&["exec", "idle", "--", "sh", "-c", "kill -9 $$"]);
    assert_eq!(killed.code, 137, "{killed:?}");

    // Send more data in both directions than any buffer on the way can hold.
    let payload = vec![b'x'; 3 << 20];
    let mut program = instance
        .command(&["exec", "-i", "idle", "--", "sh", "-c", "cat; echo end >&2"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("muster runs");
    let mut input = program.stdin.take().expect("it is piped");
    let writing = std::thread::spawn({
        let payload = payload.clone();
        move || input.write_all(&payload).expect("it reads everything")
    });
    let result = program.wait_with_output().expect("it ends");
    writing.join().expect("everything was written");
    assert!(
        result.stdout == payload,
        "{} of {} bytes came back",
        result.stdout.len(),
        payload.len()
    );
    assert_eq!((result.status.code(), &*result.stderr), (Some(0), &b"end\n"[..]));

    let refused = |arguments: &[&str], reason: &str| {
        let outcome = instance.muster(&[&["exec"], arguments].concat());
        assert_eq!(outcome.code, 3, "{outcome:?}");
        assert!(outcome.stderr.contains(reason), "{reason:?}: {outcome:?}");
    };
    refused(&["nope", "--", "true"], "not found");
    refused(&["idle", "worker-7", "--", "true"], "there are: master-0, worker-0");
    refused(&["idle", "--", "no-such-program"], "command not found");
    refused(&["idle", "-c", "side", "--", "true"], "container side");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_program_does_not_notice_that_coordinator_and_agent_are_replaced() {
    let mut instance = Instance::up_separately();
    idle(&instance, "idle");
    let started = instance.data().join("there");
    let file = instance.data().join("go");
    let script = format!(
        "echo first; touch {}; while [ ! -e {} ]; do sleep 0.1; done; read line; echo $line; exit \
         5",
        started.display(),
        file.display()
    );
    let mut program = instance
        .command(&["exec", "-i", "idle", "--", "sh", "-c", &script])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("muster runs");
    until("the program runs", || started.exists().then_some(()));
    instance.kill(Role::Coordinator);
    instance.kill(Role::Agent);
    program.stdin.take().expect("it is piped").write_all(b"second\n").expect("it is read");
    std::fs::write(&file, "").expect("the file system is writable");
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance.start(Role::Agent);
    let result = Outcome::of(program.wait_with_output().expect("it ends"));
    assert_eq!((result.code, &*result.stdout), (5, "first\nsecond\n"), "{result:?}");
}

/// Writes the MPIJob example adapted to MPICH, and returns its path.
fn for_mpich(instance: &Instance) -> String {
    let text = std::fs::read_to_string(example("mpijob/mpijob.yaml")).expect("it exists");
    let script = example("mpijob/pi.py");
    let text = text
        .replace("openmpi, mpi4py", "mpich, mpi4py")
        .replace("spec:\n  slots", "spec:\n  mpiImplementation: MPICH\n  slots")
        .replace(
            "[mpirun, -n, \"4\", python, pi.py]",
            &format!("[mpiexec, -n, \"4\", python, {script}]"),
        );
    assert!(text.contains("mpiexec") && text.contains("MPICH"), "the example has changed: {text}");
    let path = instance.data().join("mpich.yaml");
    std::fs::write(&path, text).expect("the file system is writable");
    path.to_string_lossy().into_owned()
}

/// Writes the MPIJob example with the options that most published manifests use, which were
/// written for Open MPI 4, in a shell command.
fn with_published_options(instance: &Instance, package: &str) -> String {
    let text = std::fs::read_to_string(example("mpijob/mpijob.yaml")).expect("it exists");
    let options = "-bind-to none -map-by slot -x PATH -mca pml ob1 -mca btl ^openib";
    let text = text.replace("openmpi, mpi4py", &format!("{package}, mpi4py")).replace(
        "[mpirun, -n, \"4\", python, pi.py]",
        &format!("[bash, -c, \"mpirun -np 4 {options} python {}\"]", example("mpijob/pi.py")),
    );
    assert!(text.contains(package) && text.contains(options), "the example has changed: {text}");
    let path = instance.data().join(format!("{package}.yaml"));
    std::fs::write(&path, text).expect("the file system is writable");
    path.to_string_lossy().into_owned()
}

const PI: &str = "pi is about 3.141592653590, say 4 ranks";

#[test]
#[ignore = "verify: needs MPI"]
fn mpirun_and_mpiexec_start_ranks_in_the_workers_of_an_mpijob() {
    let instance = Instance::up();
    for manifest in [
        example("mpijob/mpijob.yaml"),
        for_mpich(&instance),
        with_published_options(&instance, "openmpi"),
        with_published_options(&instance, "openmpi<5"),
    ] {
        // Each run replaces the previous job.
        let outcome = instance.muster(&["run", &manifest]).ok();
        assert!(outcome.stdout.contains(PI), "{outcome:?}");
    }
}
