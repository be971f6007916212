//! Commands on the login node, for the runs of jobs that run, have ended or were killed.

use muster_tests::{SlurmSite, until};

use super::contains;

const JOBS: &str = "~/.local/share/muster-slurm";
const PROGRAM: &str = r#"cat > fit.py <<'END'
import sys
print("step 1 loss", sys.argv[2])
open("model.txt", "w").write(sys.argv[2])
END"#;

/// Kills a command that waits for room in its output, and prints the mode of its reader's folder.
const KILL_WHILE_READING: &str = r#"python3 - <<'END'
import fcntl, glob, os, subprocess
_, output = os.pipe()
os.write(output, bytes(fcntl.fcntl(output, fcntl.F_GETPIPE_SZ)))
words = ["muster", "describe", "count@s1"]
command = subprocess.Popen(words, stdout=output, stderr=subprocess.PIPE)
assert b"outside of Slurm job 1" in command.stderr.readline()
print(*(oct(os.stat(folder).st_mode & 0o777) for folder in glob.glob("/tmp/muster-reader-*")))
command.kill()
END"#;

/// Returns the name and the result of each run, the newest first.
fn results(site: &SlurmSite) -> Vec<String> {
    let list = site.sh("muster get runs -o json").ok().json();
    let describe = |run: &serde_json::Value| {
        format!("{} {}", run["run"].as_str().unwrap(), run["phase"].as_str().unwrap())
    };
    list["items"].as_array().unwrap().iter().map(describe).collect()
}

/// Returns the name, size and time of everything in the directories of the jobs.
fn files(site: &SlurmSite) -> String {
    site.sh(&format!("find {JOBS} -printf '%p %s %T@\\n' | sort")).ok().stdout
}

#[test]
#[ignore = "long: starts Slurm"]
fn the_runs_of_ended_jobs_are_read_compared_and_deleted() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    site.sh(PROGRAM).ok();
    site.wait_for_end(&site.submit("-N2", "muster run --nodes all -- python3 fit.py --lr 0.5"));
    site.sh("echo '# edited' >> fit.py").ok();
    let script = "set -e; muster run -d -- python3 fit.py --lr 0.25; muster wait fit
        muster logs fit; muster run -- python3 fit.py --lr 0.125";
    contains(&site.wait_for_end(&site.submit("", script)), "loss 0.25");

    let before = files(&site);
    assert_eq!(results(&site), ["fit@s2.2 Succeeded", "fit@s2 Succeeded", "fit@s1 Succeeded"]);
    contains(&site.sh("muster logs fit").ok().stdout, "loss 0.125");
    contains(&site.sh("muster logs -f fit@s1").ok().stdout, "[worker-1] step 1 loss 0.5");
    contains(&site.sh("muster describe fit@s2").ok().stdout, "fit.py --lr 0.25");
    contains(&site.sh("muster curves fit@s2").ok().stdout, "0.25");
    assert_eq!(site.sh("muster cp fit@s2:model.txt copy && cat copy").ok().stdout, "0.25");
    contains(&site.sh("muster cp code://fit@s2.2 code && cat code/fit.py").ok().stdout, "edited");
    let comparison = site.sh("muster diff fit@s1 fit@s2.2").ok().stdout;
    contains(&comparison, "+# edited");
    contains(&comparison, "--lr 0.125");
    contains(&site.sh("muster disk").ok().stdout, "slurm-jobs");
    contains(&site.sh("muster stacks fit").stderr, "fit@s2.2 has ended");
    assert_eq!(files(&site), before);

    let size = site.sh(&format!("du -sk {JOBS}/*-1 | cut -f1")).ok().stdout;
    assert!(size.trim().parse::<u32>().unwrap() < 2000, "{before}");
    assert!(!before.contains(".py "), "{before}");

    // Only a name with its job deletes.
    site.sh("muster delete fit; muster delete --all");
    assert_eq!(files(&site), before);
    site.sh("muster delete fit@s2 fit@s1").ok();
    assert_eq!(results(&site), ["fit@s2.2 Succeeded"]);
    contains(&site.sh("muster logs fit").ok().stdout, "loss 0.125");
    assert_eq!(site.sh(&format!("muster delete fit@s2.2 >&2; ls {JOBS}")).ok().stdout, "");

    // Slurm kills the daemons of a task as soon as its command has exited.
    site.sh("srun muster run -- python3 fit.py --lr 1").ok();
    assert_eq!(results(&site), ["fit@s3-0-0 Succeeded"]);
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_job_is_reached_while_it_runs_and_starts_nothing_after_a_crash() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let job = site.submit("-w n1 --no-requeue", "muster run -- python3 count.py a");
    site.wait_for_starts("a", 1);
    until("the run is listed", || (results(&site) == ["count@s1 Running"]).then_some(()));
    site.wait_until_it_can_save("count");
    site.sh("muster checkpoints save count").ok();
    contains(&site.sh("srun --overlap --jobid 1 muster get").ok().stdout, "count@1");
    contains(&site.sh("muster delete count@s1").stderr, "scancel 1");

    site.sh("site crash n1; scancel 1; site boot n1").ok();
    site.wait_for_end(&job);
    let before = files(&site);
    assert_eq!(results(&site), ["count@s1 Interrupted"]);
    contains(&site.sh("muster describe count").ok().stdout, "Suspended");
    contains(&site.sh("muster checkpoints list count@s1").ok().stdout, "step");
    site.sh("muster logs -f count").ok();
    assert_eq!(site.read("a.starts").lines().count(), 1);
    assert_eq!(files(&site), before);

    assert_eq!(site.sh(KILL_WHILE_READING).ok().stdout, "0o700\n");
    until("the reader has ended", || {
        let left = site.sh("ls /tmp; site ps login").stdout;
        (!left.contains("-reader")).then_some(())
    });
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_job_finds_the_data_set_that_the_login_node_has_just_stored() {
    for options in [&[][..], &["--local-locks"]] {
        let Some(site) = SlurmSite::start(options) else { return };
        site.sh(PROGRAM).ok();
        site.wait_for_end(&site.submit("", "muster run -- python3 fit.py --lr 0.5"));
        site.sh("muster data add rates job://fit@s1/model.txt").ok();

        let script = "muster run --volume data://rates@1:/data -- cat /data/model.txt";
        contains(&site.wait_for_end(&site.submit("", script)), "[worker-0] 0.5");
    }
}
