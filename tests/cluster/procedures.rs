//! Runs the recovery procedures of docs/operations/backup-and-recovery.md as they are printed.

mod lab;

use std::fs;
use std::process::Command;

use muster_tests::{Instance, Job, Net, Outcome, Role, free_port, muster, until};

use self::lab::{Lab, NODES, SPARE, as_node, commands, listening_on, section};
use crate::clocks::{offset_from, set_clock, wait_for_offset, with_clock};
use crate::pipelines::Minio;

/// The exit code of a member that the cluster excludes.
const EXCLUDED: i32 = 6;
const REFUSED: i32 = 3;

/// Makes the clocks of the commands that are started later differ by `offset`.
fn shift_clocks(lab: &mut Lab, offset: &str) -> Option<tempfile::NamedTempFile> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, offset).unwrap();
    lab.machines.environment = offset_from(file.path())?;
    Some(file)
}

/// Follows "Restoring a backup" on machine 0, with another command in place of its `restore`.
fn restore_with(lab: &mut Lab, restore: &str) {
    let [copy_trust, _, start] = commands("Restoring a backup");
    lab.run(0, &copy_trust);
    lab.run(0, restore);
    lab.start(0, &start);
    lab.wait_for_voters(0, 1);
}

#[test]
fn every_procedure_of_the_manual_has_a_test() {
    let rows = section("Recovery").lines().filter_map(|row| row.split_once("| ["));
    let procedures: Vec<&str> = rows.filter_map(|(_, link)| link.split(']').next()).collect();
    assert!(procedures.len() > 5, "{procedures:?}");
    for heading in procedures {
        assert!(section(heading).contains("```sh"), "{heading} has no commands");
        let call = format!("commands({heading:?})");
        assert!(include_str!("procedures.rs").contains(&call), "no test runs {heading}");
    }
}

#[test]
#[ignore = "long: needs root and faketime"]
fn everything_starts_by_itself_after_a_month_without_power_except_a_revoked_node() {
    let Some(mut lab) = Lab::new() else { return };
    let Some(_clock) = shift_clocks(&mut lab, "-31d") else { return };
    lab.start_members(3);
    lab.add_node(NODES[0]);
    let signals = tempfile::tempdir().unwrap();
    let gate = signals.path().join("gate");
    lab.submit(0, "interrupted", &format!("until [ -e {} ]; do sleep 0.1; done", gate.display()));
    lab.wait_for_phase(0, "interrupted", "Running");
    lab.add_node(NODES[1]);
    lab.run(0, "muster --data-dir c token revoke agent/node-2");

    for machine in 0..=NODES[1] {
        lab.machines.power_off(machine);
    }
    lab.machines.environment.clear();
    fs::write(&gate, "").unwrap();

    let [member, agent, list] = commands("After a power cut");
    lab.start(NODES[0], &as_node(NODES[0], &agent));
    for machine in [2, 1, 0] {
        lab.start(machine, &listening_on(machine, &member));
    }
    lab.wait_for_voters(0, 3);
    lab.wait_for_phase(0, "interrupted", "Succeeded");
    lab.run(0, &list);
    lab.assert_fails(NODES[1], &as_node(NODES[1], &agent), REFUSED, "was revoked");
}

#[test]
#[ignore = "long: needs root"]
fn a_lost_member_is_replaced() {
    let Some(mut lab) = Lab::up(3) else { return };
    lab.lose(1);

    let [remove, create_token, join] = commands("Replacing a member");
    lab.run(0, &remove);
    lab.run(0, &create_token);
    lab.copy(0, SPARE, "member.token");
    lab.start(SPARE, &join);
    until("the new member is listed", || {
        lab.wait_for_voters(0, 3).iter().any(|member| member["id"] == 4).then_some(())
    });

    lab.lose(2);
    lab.run_job(0, "afterwards");
}

#[test]
#[ignore = "long: needs root"]
fn a_member_moves_from_a_machine_that_no_longer_responds() {
    let Some(mut lab) = Lab::up(3) else { return };
    lab.machines.power_off(2);
    lab.run(2, "ip link set eth0 down");
    lab.copy(2, SPARE, "c");

    let [start, list] = commands("Moving a member");
    lab.start(SPARE, &start);
    let address = format!("{}:7450", Net::address(SPARE));
    until("the member is listed at its new address", || {
        lab.wait_for_voters(0, 3).iter().any(|member| member["address"] == address).then_some(())
    });
    lab.run(0, &list);

    lab.lose(1);
    lab.run_job(0, "afterwards");
}

#[test]
#[ignore = "long: needs root"]
fn a_lost_node_is_removed_and_stays_out_and_its_job_runs_elsewhere() {
    let Some(mut lab) = Lab::up(1) else { return };
    let signals = tempfile::tempdir().unwrap();
    let gate = signals.path().join("gate");
    lab.submit(0, "moved", &format!("until [ -e {} ]; do sleep 0.1; done", gate.display()));
    lab.wait_for_phase(0, "moved", "Running");
    lab.add_node(NODES[1]);
    lab.machines.power_off(NODES[0]);
    fs::write(&gate, "").unwrap();

    let [revoke, remove] = commands("Removing a lost node");
    lab.run(0, &revoke);
    until("the node is unreachable", || {
        lab.machines.shell(0, &remove).status().unwrap().success().then_some(())
    });
    lab.wait_for_phase(0, "moved", "Succeeded");

    let [_, agent, _] = commands("After a power cut");
    lab.start(NODES[0], &as_node(NODES[0], &agent));
    lab.wait_for_output(NODES[0], "was revoked");
    assert_eq!(lab.query(0, "status").unwrap()["sessions"], 1);
}

#[test]
#[ignore = "long: needs root"]
fn a_backup_is_restored_only_once_the_members_are_down_and_the_old_ones_then_exit() {
    let Some(mut lab) = Lab::up(3) else { return };
    lab.run_job(0, "before");
    for command in commands::<2>("Backup") {
        lab.run(0, &command);
    }

    lab.lose(0);
    let [copy_trust, restore, _] = commands("Restoring a backup");
    lab.run(0, &copy_trust);
    lab.assert_fails(0, &restore, REFUSED, "still has member 2");
    assert!(!lab.machines.home(0).join("c/coordinator").exists());
    lab.run_job(1, "unharmed");

    lab.lose(0);
    lab.lose(1);
    lab.machines.power_off(2);
    restore_with(&mut lab, &restore);
    lab.wait_for_phase(0, "before", "Succeeded");
    lab.run_job(0, "afterwards");

    let [member, ..] = commands::<3>("After a power cut");
    lab.assert_fails(2, &listening_on(2, &member), EXCLUDED, "without this member");
}

#[test]
#[ignore = "long: needs root"]
fn the_newest_scheduled_backup_in_a_folder_is_restored() {
    let Some(mut lab) = Lab::up(1) else { return };
    let [_, save_trust] = commands("Backup");
    lab.run(0, &save_trust);
    lab.run_job(0, "before");
    lab.machines.power_off(0);

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_string_lossy();
    let [start, restore] =
        commands("Scheduled backups").map(|command| command.replace("/mnt/backups", &path));
    lab.start(0, &start);
    lab.wait_for_output(0, "wrote a backup");

    lab.lose(0);
    restore_with(&mut lab, &restore);
    lab.wait_for_phase(0, "before", "Succeeded");
    lab.run_job(0, "afterwards");
}

#[test]
#[ignore = "long: needs root and faketime"]
fn one_member_is_recovered_and_then_another_although_the_first_had_a_wrong_clock() {
    let Some(mut lab) = Lab::up(3) else { return };
    lab.run_job(0, "before");
    let [recover, start] = commands("Recovering from one member");
    lab.machines.power_off(0);
    lab.assert_fails(0, &recover, REFUSED, "has a majority");
    lab.machines.power_off(1);
    lab.lose(2);

    let Some(_clock) = shift_clocks(&mut lab, "+2h") else { return };
    lab.run(0, &recover);
    lab.machines.environment.clear();
    lab.start(0, &start);
    lab.wait_for_voters(0, 1);
    lab.join(2);
    lab.wait_for_voters(0, 2);
    lab.run_job(0, "between");

    // The other old member takes the first one's address, at which the agent looks for it.
    lab.lose(0);
    lab.lose(2);
    lab.copy(1, 0, "c");
    lab.run(0, &recover);
    lab.start(0, &start);
    lab.wait_for_output(NODES[0], "--after-epoch ");
    lab.machines.power_off(0);

    let output = lab.machines.output(NODES[0]);
    let epoch = output.split("--after-epoch ").nth(1).unwrap().split('`').next().unwrap();
    let [recover_again] = commands("Returning to another cluster");
    lab.run(0, &recover_again.replace("EPOCH", epoch));
    lab.start(0, &start);
    lab.wait_for_phase(0, "before", "Succeeded");
    lab.run_job(0, "afterwards");
}

#[test]
#[ignore = "verify: needs MinIO"]
fn backups_in_a_bucket_are_limited_in_number_and_the_newest_restores() {
    const SECRET: &str = "open-sesame";
    let folder = tempfile::tempdir().unwrap();
    let server = format!("127.0.0.1:{}", free_port());
    let Some(_minio) = Minio::start(folder.path(), &server) else { return };
    let variables = |secret: &str| {
        vec![
            ("AWS_ENDPOINT_URL".to_owned(), format!("http://{server}")),
            ("AWS_ACCESS_KEY_ID".to_owned(), "tester".to_owned()),
            ("AWS_SECRET_ACCESS_KEY".to_owned(), secret.to_owned()),
        ]
    };
    let [start, restore] =
        commands("Backups in a bucket").map(|command| command.replace("BUCKET", "runs"));

    let mut instance = Instance::new();
    let flags = start.split(' ').skip_while(|word| *word != "--backup-dir");
    let flags = flags.chain(["--backup-interval", "1s", "--backup-keep", "2"]);
    instance.coordinator_flags = flags.map(String::from).collect();
    instance.environment = variables("wrong-secret");
    instance.start(Role::Coordinator);
    until("it fails", || instance.logs().contains("cannot write a backup").then_some(()));
    assert!(instance.get_http("/metrics").unwrap().contains("backup_timestamp_seconds 0\n"));
    instance.stop(Role::Coordinator);

    instance.environment = variables(SECRET);
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    // MinIO has an entry for each object.
    let indexes = || -> Vec<u64> {
        let entries = fs::read_dir(folder.path().join("runs/muster")).into_iter().flatten();
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names
            .filter_map(|name| name.strip_suffix(".backup")?.rsplit('-').next()?.parse().ok())
            .collect()
    };
    for name in ["first", "second", "third"] {
        instance.submit(Job::shell(name, 0, "true")).ok();
        let (applied, _) = instance.applied().unwrap();
        until("a backup has the job", || indexes().into_iter().find(|index| *index >= applied));
    }
    until("two backups are left", || (indexes().len() == 2).then_some(()));
    assert!(!instance.get_http("/metrics").unwrap().contains("backup_timestamp_seconds 0\n"));
    instance.stop(Role::Coordinator);
    assert!(!instance.logs().contains(SECRET) && !instance.logs().contains("wrong-secret"));

    let home = tempfile::tempdir().unwrap();
    let run = |command: &str, secret: &str| {
        let mut muster = muster();
        muster.args(command.split(' ').skip(1)).args(["-o", "json"]);
        Outcome::of(muster.current_dir(home.path()).envs(variables(secret)).output().unwrap())
    };
    let with_password = restore.replace("s3://", &format!("s3://tester:{SECRET}@"));
    let absent = format!("{restore}/absent.backup");
    for refused in
        [run(&restore, "wrong-secret"), run(&with_password, SECRET), run(&absent, SECRET)]
    {
        assert!(refused.code == REFUSED && refused.stderr.contains("AWS_"), "{refused:?}");
        assert!(!refused.stderr.contains(SECRET), "{refused:?}");
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);

    let newest = run(&restore, SECRET).ok().json();
    assert_eq!(newest["jobs"], 3);
    let by_name = format!("muster --data-dir other restore {}", newest["source"].as_str().unwrap());
    assert_eq!(run(&by_name, SECRET).ok().json()["appliedIndex"], newest["appliedIndex"]);
}

#[test]
#[ignore = "long: needs faketime"]
fn a_revocation_after_a_reset_of_time_covers_the_certificates_from_the_future() {
    let Some(mut member) = with_clock("+2h") else { return };
    member.use_tls();
    member.coordinator_flags = vec!["--tls".into()];
    member.start(Role::Coordinator);
    member.wait_until_ready();

    let home = tempfile::tempdir().unwrap();
    let run = |mut command: Command| {
        Outcome::of(command.envs(member.environment.clone()).output().unwrap())
    };
    let as_ada = |arguments: &[&str]| {
        let mut command = muster();
        command.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME").args(arguments);
        run(command)
    };
    let token = run(member.command(&["token", "create", "--user", "ada", "--grant", "viewer"]));
    let token = crate::trust::write_private(&member.data().join("ada"), &token.ok().stdout);
    let login =
        ["login", &member.server(), "--token-file", token.to_str().unwrap(), "--certificate"];
    as_ada(&login).ok();
    as_ada(&["get"]).ok();

    set_clock(&member, "+0");
    wait_for_offset(&member, -2 * 3600);
    let [reset] = commands("Clocks");
    member.muster(&reset.split(' ').skip(1).collect::<Vec<_>>()).ok();
    wait_for_offset(&member, 0);
    member.muster(&["token", "revoke", "user/ada"]).ok();

    set_clock(&member, "+3h");
    wait_for_offset(&member, 3 * 3600);
    let refused = as_ada(&["get"]);
    assert!(refused.code == REFUSED && refused.stderr.contains("was revoked"), "{refused:#?}");

    until("the token gives a new certificate", || {
        (as_ada(&login).code == 0 && as_ada(&["get"]).code == 0).then_some(())
    });
}
