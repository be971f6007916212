//! Jobs survive the life of a machine with systemd.

use muster_tests::Guest;

/// Takes a moment to save at SIGTERM, and then fails, as torchrun does.
const TRAINING: &str = r#"
trap "sleep 2; echo saved >$1/state; exit 1" TERM
echo "$$ starts from $(cat $1/state)" >>$1/starts; sync $1/starts
sleep 100000 & wait"#;

const FUNCTIONS: &str = r#"
await() { for _ in $(seq 30); do eval "$1" && return; sleep 3; done; echo "never: $1"; false; }
train="run -d --cpus 0.1 --no-install""#;

#[track_caller]
fn step(guest: &Guest, user: &str, script: &str) -> String {
    eprintln!("{user}: {script}");
    guest.shell(user, &format!("{FUNCTIONS}\n{script}")).ok().stdout
}

#[test]
#[ignore = "long: boots an emulated machine three times"]
fn jobs_survive_a_logout_an_upgrade_a_reboot_and_a_loss_of_power() {
    let Some(mut guest) = Guest::boot() else { return };
    step(&guest, "root", &format!("echo '{TRAINING}' >/srv/train.sh"));
    let setup = "mount /dev/vdb /mnt; dpkg -i /mnt/muster.deb
        echo MUSTER_LISTEN=10.0.2.15:7450 >/etc/muster/coordinator.env
        echo MUSTER_OPTIONS=--gateway-listen 10.0.2.15:443 >>/etc/muster/coordinator.env
        systemctl enable --now muster-coordinator; umask 077
        owner='setpriv --reuid muster muster --data-dir /var/lib/muster'
        await '$owner token create --user boss --grant admin >token'
        muster login https://10.0.2.15:7450 --token-file token";
    step(&guest, "root", setup);

    enforce_limits_from_a_login(&guest);
    outlive_a_logout(&guest);
    add_a_node_without_sudo(&guest);

    let job = "mkdir -m 1777 /export/claims
        echo '10.0.2.15:/ /nfs nfs4 x-systemd.requires=nfs-server.service' >>/etc/fstab
        systemctl daemon-reload; systemctl start nfs.mount
        muster nodes add 10.0.2.15 | grep Joined
        cd /srv; muster $train --name train --volume /nfs:/nfs -- sh train.sh /nfs
        await 'test -s /nfs/starts'";
    step(&guest, "root", job);
    let upgrade = "dpkg -i /mnt/muster.deb; await 'muster exec train -- true'
        muster nodes add 10.0.2.15 | grep -q Unchanged; wc -l </export/starts";
    assert!(step(&guest, "root", upgrade).ends_with("\n1\n"));

    // systemd reads this at the next boot, after which the file system comes late.
    step(&guest, "root", "sed -i 's/nfs4 /nfs4 noauto,/' /etc/fstab");
    guest.reboot();
    let late = "await 'muster explain train | grep \"waiting until /nfs is mounted\"'
        test ! -e /nfs/starts; sed -i s/noauto,// /etc/fstab; sync /etc /etc/fstab
        systemctl start nfs.mount; await 'grep saved /export/starts'
        await 'grep saved /home/ada/work/starts'; sync /export/starts /home/ada/work/starts";
    step(&guest, "root", late);

    name_the_setting_that_hides_a_claim(&guest);
    guest.cut_power();
    guest.power_on();
    for folder in ["/export", "/home/ada/work"] {
        step(&guest, "root", &format!("await 'test $(wc -l <{folder}/starts) = 3'"));
    }
    step(&guest, "root", "await 'test -e /export/claims/default/data/written'");
}

fn enforce_limits_from_a_login(guest: &Guest) {
    let start = "mkdir limits; cd limits
        muster $train --name big --max-restarts 0 --memory 20M -- \
            dd if=/dev/zero of=/dev/null bs=40M count=1
        await 'muster explain big | grep -i \"out of memory\"'";
    step(guest, "ada", start);
    let check = "await 'loginctl show-user ada | grep -x State=lingering'; pgrep -u ada -x muster";
    step(guest, "root", check);
    step(guest, "ada", "muster down; loginctl disable-linger");
}

/// Debian's server replaces the groups of a mapped account with those that it knows itself. It
/// reads the corrected setting at the next boot.
fn name_the_setting_that_hides_a_claim(guest: &Guest) {
    let script = "cd /srv; muster nodes add 10.0.2.15 -- --claims-dir /nfs/claims
        muster $train --name first --volume data:/data -- touch /data/first
        await 'test -e /export/claims/default/data/first'; muster account map boss --to ada
        muster $train --name mapped --volume data:/data -- touch /data/written
        await 'muster explain mapped | grep manage-gids=n'
        sed -i s/^manage-gids=y/manage-gids=n/ /etc/nfs.conf; sync /etc /etc/nfs.conf";
    step(guest, "root", script);
}

/// The coordinator of the system already has one of the default ports.
fn outlive_a_logout(guest: &Guest) {
    let start = "systemctl --user enable --now muster; await 'muster nodes | grep -w Ready'
        test -e .local/share/muster/port-7451.taken
        mkdir work; cd work; muster $train -- sh /srv/train.sh $PWD; await 'test -s starts'";
    step(guest, "ada", start);
    let check = "await 'loginctl show-user ada | grep -x State=lingering'
        kill -0 $(cut -d ' ' -f 1 /home/ada/work/starts)";
    step(guest, "root", check);
}

fn add_a_node_without_sudo(guest: &Guest) {
    let add = "muster nodes add ada@10.0.2.15 -o json -- --node-name own";
    assert!(step(guest, "root", add).contains("userUnit"));

    let update = "cd /srv; muster $train --name own -- sleep 100000
        await 'muster exec own -- true'
        muster nodes add ada@10.0.2.15 -- --node-name own --log-limit 1GB | grep Updated
        await 'muster exec own -- true'; muster explain own -o json | grep 'restarts.: 0'
        muster delete own; muster nodes cordon own";
    step(guest, "root", update);
    step(guest, "ada", "systemctl --user disable --now muster-agent");
}
