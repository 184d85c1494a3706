//! The table of accidents that prevent a node from starting.
//!
//! Two causes require a bug in the node itself, and have their own tests: divergence in
//! `scenarios/stale_disks.rs`, and a replay mismatch in `node/tests/lockout.rs`.

use std::fs;
use std::process::Command;

use super::{Cluster, HOSTS};
use crate::scenarios::backup::SNAPSHOT;

pub(super) const MOUNT_VOLUME: &str = "mount --bind /var/lib/volume /var/lib/paxos";

type Action = fn(&Cluster, &str);

pub(super) struct Case {
    pub(super) name: &'static str,
    /// Runs before the test writes its keys. It receives the names of the victims, the hosts whose
    /// nodes will fail.
    pub(super) prepare: fn(&Cluster, &[&str]),
    /// Causes the failure. Runs for each affected host after an operator has stopped its node.
    pub(super) accident: Action,
    /// The text that all commands use to report the cause.
    pub(super) cause: &'static str,
    /// The text that `status` prints instead of `cause`, if it differs, for example because the
    /// peers report the problem.
    pub(super) status_cause: Option<&'static str>,
    /// True if n3 must receive the writes too, because it will be the witness that fences a node,
    /// or will hold the only surviving copy.
    pub(super) needs_n3: bool,
    pub(super) guard: Option<Guard>,
    pub(super) repair: Repair,
}

/// How `member rebuild` and `recover` protect the data.
pub(super) enum Guard {
    /// Both `member rebuild` and `recover` require `--allow` with this risk name.
    NeedsAllow(&'static str),
    RecoverNeedsAllow(&'static str),
    /// Both `member rebuild` and `recover` fail and report the cause.
    Rejects,
}

pub(super) enum Repair {
    /// The `status` hint suggests no destructive command. The action performs the manual step that
    /// the hint describes.
    Lossless(Action),
    /// The `status` hint suggests moving the data back, which the action does. It offers a
    /// destructive command only as an alternative.
    MoveBack(Action),
    /// The data is lost, so the hint suggests `member rebuild`, or `recover` for a majority.
    Replace,
}

const DEFAULT: Case = Case {
    name: "",
    prepare: |_, _| (),
    accident: |_, _| (),
    cause: "",
    status_cause: None,
    needs_n3: false,
    guard: Some(Guard::Rejects),
    repair: Repair::Lossless(|_, _| ()),
};
const PERMISSIONS: Case = Case { cause: "wrong owner or mode", ..DEFAULT };
const UNMOUNTED: Case = Case {
    accident: |cluster, host| cluster.reboot(host),
    cause: "is not mounted at /var/lib/paxos",
    guard: Some(Guard::NeedsAllow("unmounted-volume")),
    repair: Repair::Lossless(|cluster, host| cluster.on(host, MOUNT_VOLUME)),
    ..DEFAULT
};
const LOST: Case = Case { needs_n3: true, guard: None, repair: Repair::Replace, ..DEFAULT };
const UNMOUNT: Repair = Repair::Lossless(|cluster, host| cluster.on(host, "umount /var/lib/paxos"));

pub(super) const CASES: &[Case] = &[
    Case { name: "volume not mounted after a reboot", ..UNMOUNTED },
    Case {
        name: "volume not mounted, and a stale copy below its mount point",
        prepare: |cluster, victims| {
            while_stopped(cluster, victims, "umount paxos && cp -a volume/. paxos && MOUNT");
        },
        ..UNMOUNTED
    },
    Case {
        name: "volume not mounted on a host that release 0.3 set up",
        accident: |cluster, host| {
            cluster.reboot(host);
            let path = cluster.site.disk(host).join("opt/paxos/state.json");
            let mut state: serde_json::Value =
                serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            state.as_object_mut().unwrap().remove("data_volume");
            fs::write(path, state.to_string()).unwrap();
        },
        cause: "the cause is unknown",
        guard: Some(Guard::NeedsAllow("missing-data")),
        ..UNMOUNTED
    },
    Case {
        name: "volume of /etc/fstab not mounted",
        accident: |cluster, host| {
            let line = "/var/lib/volume /var/lib/paxos none bind 0 0";
            let script = "mount --bind /run/fstab /etc/fstab && umount /var/lib/paxos";
            cluster.on(host, &format!("echo '{line}' > /run/fstab && {script}"));
        },
        cause: "where /etc/fstab expects it",
        ..DEFAULT
    },
    Case {
        name: "new volume mounted over the data",
        prepare: move_data_off_the_volume,
        accident: |cluster, host| {
            cluster.on(host, "mkdir /var/lib/new && mount --bind /var/lib/new /var/lib/paxos");
        },
        cause: "but the node last ran on the volume mounted at /var/lib",
        guard: Some(Guard::NeedsAllow("missing-data")),
        repair: UNMOUNT,
        ..DEFAULT
    },
    Case {
        name: "volume read-only",
        accident: |cluster, host| cluster.on(host, "mount -o remount,bind,ro /var/lib/paxos"),
        cause: "is read-only",
        ..DEFAULT
    },
    Case {
        name: "volume without free inodes",
        accident: |cluster, host| {
            let script = "mount -t tmpfs -o nr_inodes=100 none /var/lib/paxos && cd /var/lib/paxos && \
                          cp -a ../volume/. . && for n in $(seq 100); do touch filler$n || break; done";
            cluster.on(host, script);
        },
        cause: "its disk is full",
        guard: Some(Guard::NeedsAllow("intact-data")),
        repair: Repair::Lossless(|cluster, host| cluster.on(host, "rm /var/lib/paxos/filler*")),
        ..DEFAULT
    },
    Case {
        name: "directory renamed",
        prepare: move_data_off_the_volume,
        accident: |cluster, host| cluster.on(host, "mv /var/lib/paxos /var/lib/paxos.old"),
        cause: "/var/lib/paxos does not exist",
        guard: Some(Guard::RecoverNeedsAllow("missing-data")),
        repair: Repair::MoveBack(|cluster, host| {
            cluster.on(host, "mv /var/lib/paxos.old /var/lib/paxos");
        }),
        ..DEFAULT
    },
    Case {
        name: "directory copied into the existing one",
        accident: |cluster, host| {
            cluster.on(host, "cd /var/lib/paxos && set -- * && mkdir paxos && mv \"$@\" paxos");
        },
        cause: "but its subdirectory paxos does",
        guard: Some(Guard::NeedsAllow("missing-data")),
        repair: Repair::Lossless(|cluster, host| {
            cluster.on(host, "cd /var/lib/paxos && mv paxos/* . && rmdir paxos");
        }),
        ..DEFAULT
    },
    Case {
        name: "other data_dir in the inventory",
        accident: |cluster, host| edit_host(cluster, host, "", OTHER_DATA_DIR),
        cause: "its data is in /var/lib/paxos",
        repair: Repair::Lossless(|cluster, host| edit_host(cluster, host, OTHER_DATA_DIR, "")),
        ..DEFAULT
    },
    Case {
        name: "files owned by root",
        accident: |cluster, host| cluster.on(host, "chown -R root: /var/lib/paxos/*"),
        ..PERMISSIONS
    },
    Case {
        name: "directory restored by root, with its owner and default modes",
        accident: |cluster, host| {
            cluster.on(host, "chown -R root: /var/lib/paxos && chmod -R a+rX /var/lib/paxos");
        },
        ..PERMISSIONS
    },
    Case {
        name: "directory restored with the user id of another machine",
        accident: |cluster, host| cluster.on(host, "chown -R 999:999 /var/lib/paxos"),
        ..PERMISSIONS
    },
    Case {
        name: "journal segments owned by root",
        accident: |cluster, host| cluster.on(host, "chown root: /var/lib/paxos/journal/segment-*"),
        ..PERMISSIONS
    },
    Case {
        name: "snapshots owned by root",
        prepare: |cluster, victims| {
            for host in victims {
                cluster.on(host, SNAPSHOT);
            }
        },
        accident: |cluster, host| {
            cluster.on(host, "chown root: /var/lib/paxos/snapshots/snapshot-*");
        },
        ..PERMISSIONS
    },
    Case {
        name: "log files owned by root",
        accident: |cluster, host| cluster.on(host, "chown root: /var/lib/paxos/trace/*"),
        ..PERMISSIONS
    },
    Case {
        name: "key readable by all accounts",
        accident: |cluster, host| cluster.on(host, "chmod -R a+r /var/lib/paxos"),
        ..PERMISSIONS
    },
    Case {
        name: "port in use",
        accident: |cluster, host| {
            let listen = "$port = IO::Socket::INET->new(LocalPort => 6379, Listen => 1, Reuse => 1) \
                          or die; fork and exit; close STDOUT; close STDERR; sleep 900";
            cluster.on(host, &format!("perl -MIO::Socket::INET -e '{listen}'"));
        },
        cause: "a port is in use",
        guard: Some(Guard::NeedsAllow("intact-data")),
        repair: Repair::Lossless(|cluster, host| {
            assert_eq!(cluster.site.lab.kill_processes(host, "perl").unwrap(), 1);
        }),
        ..DEFAULT
    },
    Case {
        name: "file of a newer release",
        accident: |cluster, host| {
            let script = "printf '\\nversion 2\\n' > skipped && chown paxos: skipped";
            cluster.on(host, &format!("cd /var/lib/paxos && {script}"));
        },
        cause: "its data requires a different release",
        // There is no newer release to install, so remove the file that only such a release could
        // read.
        repair: Repair::Lossless(|cluster, host| cluster.on(host, "rm /var/lib/paxos/skipped")),
        ..DEFAULT
    },
    Case {
        name: "settings file missing",
        accident: |cluster, host| cluster.on(host, "rm /opt/paxos/access.toml"),
        cause: "access.toml was modified or deleted",
        status_cause: Some("access.toml on n1 was modified or deleted"),
        guard: None,
        ..DEFAULT
    },
    Case {
        name: "binary missing",
        accident: |cluster, host| cluster.on(host, "rm -r /opt/paxos/releases"),
        cause: "binary was modified or deleted",
        status_cause: Some("binary on n1 was modified or deleted"),
        guard: None,
        ..DEFAULT
    },
    Case {
        name: "volume of another node attached",
        accident: |cluster, host| {
            copy_from_n3(cluster, host, "var/lib/volume", "var/lib/other");
            cluster.on(host, "mount --bind /var/lib/other /var/lib/paxos");
        },
        cause: "belong to another node",
        repair: UNMOUNT,
        ..DEFAULT
    },
    Case {
        name: "host replaced by a clone of another host",
        prepare: |cluster, _| drop(cluster.ctl("member lead n1").expect(0)),
        accident: |cluster, host| {
            copy_from_n3(cluster, host, "var/lib/volume", "var/lib/other");
            copy_from_n3(cluster, host, "opt/paxos", "opt/other");
            let script =
                "mount --bind /var/lib/other /var/lib/paxos && mount --bind /opt/other /opt/paxos";
            cluster.on(host, script);
        },
        cause: "belong to another node, n3",
        repair: Repair::Lossless(|cluster, host| {
            cluster.on(host, "umount /var/lib/paxos /opt/paxos");
        }),
        ..DEFAULT
    },
    Case {
        name: "disk replaced by an empty one",
        accident: |cluster, host| {
            cluster.on(host, "cd /var/lib && umount paxos && mkdir new && mount --bind new paxos");
        },
        cause: "holds no data, although its volume is mounted",
        ..LOST
    },
    Case {
        name: "journal truncated",
        accident: |cluster, host| {
            cluster.on(host, "truncate -s 5000 $(ls /var/lib/paxos/journal/segment-* | tail -n 1)");
        },
        cause: "its data is corrupt",
        ..LOST
    },
    Case {
        name: "small file missing",
        accident: |cluster, host| cluster.on(host, "rm /var/lib/paxos/starts"),
        cause: "its data is corrupt",
        ..LOST
    },
    Case {
        name: "directory restored from a stale copy",
        prepare: |cluster, victims| while_stopped(cluster, victims, "cp -a volume stale"),
        accident: |cluster, host| {
            cluster.on(host, "cd /var/lib && rm -r paxos/* && cp -a stale/. paxos")
        },
        cause: "is fenced",
        status_cause: Some("cannot start: it is fenced"),
        ..LOST
    },
];

const OTHER_DATA_DIR: &str = "data_dir = \"/var/lib/other\"\n";

/// Replaces the lines `old` with `new` directly below a host's name in the inventory.
fn edit_host(cluster: &Cluster, host: &str, old: &str, new: &str) {
    let name = format!("name = \"{host}\"\n");
    let text = fs::read_to_string(&cluster.inventory).unwrap();
    let text = text.replace(&format!("{name}{old}"), &format!("{name}{new}"));
    fs::write(&cluster.inventory, text).unwrap();
}

/// Runs `script` in `/var/lib` of each host while the cluster is stopped.
fn while_stopped(cluster: &Cluster, hosts: &[&str], script: &str) {
    cluster.ctl("stop --all --yes").expect(0);
    for host in hosts {
        cluster.on(host, &format!("cd /var/lib && {}", script.replace("MOUNT", MOUNT_VOLUME)));
    }
    cluster.ctl("start").expect(0);
}

/// Moves the data from its volume to the parent file system, as an operator might do on purpose.
/// This must not require an `--allow` override.
fn move_data_off_the_volume(cluster: &Cluster, _: &[&str]) {
    while_stopped(cluster, &HOSTS, "umount paxos && rmdir paxos && mv volume paxos");
    cluster.ctl("up").expect(0).prints("No changes");
}

fn copy_from_n3(cluster: &Cluster, host: &str, from: &str, to: &str) {
    let (from, to) = (cluster.site.disk("n3").join(from), cluster.site.disk(host).join(to));
    // Retry, because n3 is running and may rename a file during the copy.
    test_support::wait::blocking::eventually("a copy", || {
        let copied = Command::new("cp").arg("-aT").arg(&from).arg(&to).status().unwrap();
        copied.success().then_some(())
    });
}
