//! Follows the quick start of the manual and the example of the README with their own commands.

use std::fs;

use muster_tests::{Instance, Net, until};

use crate::readme::{self, Machines};

const PAGE: &str = "docs/getting-started/quick-start.md";

/// Returns the page's block that contains `text`. The page's first machine is machine 0.
fn block(text: &str) -> String {
    let commands = readme::block(PAGE, text).replace("10.0.0.1", &Net::address(0));
    // The machines share their cores, so their ranks must not each start a thread for every core.
    commands.replace("--nodes 2", "--nodes 2 --env OMP_NUM_THREADS=1")
}

/// Runs a block on the first machine, in the page's folder, and returns what it has printed.
fn follow(machines: &Machines, text: &str) -> String {
    let earlier = machines.output(0).len();
    machines.run(0, &format!("cd muster-examples/checkpoints\n{}", block(text)));
    machines.output(0).split_off(earlier)
}

/// Returns the word that follows the last `prefix` in `output`.
#[track_caller]
fn word_after<'a>(output: &'a str, prefix: &str) -> &'a str {
    let (_, rest) = output.rsplit_once(prefix).expect(output);
    rest.split_whitespace().next().expect(output)
}

#[test]
#[ignore = "long: needs root and torch"]
fn a_killed_training_and_one_on_two_nodes_end_with_the_loss_of_an_undisturbed_one() {
    let Some(mut machines) = Machines::new(2) else { return };
    // The machines reach no package index, so the environment is built outside.
    Instance::new().muster(&["env", "build", "pytorch/pytorch:latest"]).ok();
    machines.run(0, &block("muster examples"));
    let last_step = "step 2000: loss ";

    let undisturbed = follow(&machines, "muster run --nproc-per-node 2");
    let expected = word_after(&undisturbed, last_step);

    let killed = follow(&machines, "kill -9");
    let first_step: u32 = word_after(&killed, "starts at step ").parse().unwrap();
    assert!(first_step > 500, "{killed}");
    assert_eq!(word_after(&killed, last_step), expected, "{killed}");

    follow(&machines, "muster token create");
    fs::copy(machines.home(0).join("agent.token"), machines.home(1).join("agent.token")).unwrap();
    // The tests run as root, and their machines have the same host name.
    let agent = format!("{} --run-as root --node-name node-2", block("--join-token-file").trim());
    machines.start(1, &agent);
    until("both nodes are ready", || {
        (follow(&machines, "muster nodes").matches(" Ready ").count() == 2).then_some(())
    });

    let distributed = follow(&machines, "muster run --nodes 2");
    assert_eq!(word_after(&distributed, last_step), expected, "{distributed}");
    machines.run(0, "muster get pods -o wide | grep -w node-2");
    follow(&machines, "muster delete");
}

#[test]
#[ignore = "verify: needs root and torch, and runs alone, because one wait covers a whole training"]
fn the_example_of_the_readme_explains_resumes_and_compares() {
    let Some(mut machines) = Machines::new(1) else { return };
    let build = ["env", "build", "pytorch/pytorch:latest", "--packages", "lightning"];
    Instance::new().muster(&build).ok();
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../README.md")).unwrap();
    let commands: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("$ ")).collect();

    machines.start(0, &format!("cd examples/unmodified\n{}", commands[0]));
    until("the hang is explained", || machines.output(0).contains("train.py:30").then_some(()));
    machines.run(0, "muster suspend first");
    machines.run(0, &format!("cd examples/unmodified\n{}", commands[1..].join("\n")));

    let output = machines.output(0);
    let resumed_step: u32 = word_after(&output, "continues after step ").parse().unwrap();
    assert!(resumed_step > 0, "{output}");
    assert_eq!(word_after(&output, "restarts   0"), "1", "{output}");
    assert!(output.contains("+        if self.current_epoch % 5 == 4:"), "{output}");
}
