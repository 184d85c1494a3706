//! Tests how operators recover from corrupt and wiped disks.

use std::fs;

use test_support::wait::blocking::eventually;

use crate::lab_harness::{HEALTHY, KILL_FIRST, SMALL_FILES, Site};

/// Changes a byte in the checkpoint of the oldest segment.
const CORRUPT_JOURNAL: &str = "printf X | dd bs=1 seek=4096 conv=notrunc of=$(ls /var/lib/paxos/journal/segment-* | head -n 1)";

#[test]
#[ignore = "needs root"]
fn check_and_restart_let_idle_nodes_repair_their_journals() {
    let Some(site) = Site::new("scrub", 3) else { return };
    let inventory = site.open_inventory();
    let ctl = |words: &str| site.ctl(&inventory, &Vec::from_iter(words.split(' ')));
    ctl("up").expect(0);
    ctl("call SET k kept").expect(0);
    for host in ["n1", "n2", "n3"] {
        site.lab.output(host, CORRUPT_JOURNAL).unwrap();
    }
    ctl("check -n n1,n2").prints("n1, n2 (scrub): the node repaired 1 corrupt file");
    site.ctl(&inventory, &HEALTHY).expect(0).prints("n1 repaired 1 corrupt file");
    ctl("restart --yes").expect(0).prints("n3: the node repaired 1 corrupt file");
    ctl("call GET k").expect(0).prints("kept");
}

#[test]
#[ignore = "needs root"]
fn start_repairs_a_majority_and_status_suggests_a_fix_for_other_corruption() {
    let Some(site) = Site::new("repair", 3) else { return };
    let inventory = site.open_inventory();
    let ctl = |words: &str| site.ctl(&inventory, &Vec::from_iter(words.split(' ')));
    // Writes `value`, stops all nodes, and corrupts the value's journal entry on each of `hosts`.
    let write_and_corrupt = |value: &str, hosts: &[&str]| {
        ctl(&format!("call SET k {value}")).expect(0);
        let journal = "/var/lib/paxos/journal/segment-*";
        for host in hosts {
            // Wait until a journal marker follows the value. A marker is recognizable by the member
            // addresses that it contains.
            let last = format!("grep -aoh -e {value} -e :7380 {journal} | uniq | tail -n 2");
            let marked = format!("{value}\n:7380");
            eventually("a marker", || {
                site.lab.output(host, &last).ok().filter(|it| it.trim() == marked)
            });
        }
        ctl("stop --all --yes").expect(0);
        let change = format!(
            "grep -abHo {value} {journal} | while IFS=: read -r file at _; do \
             printf X | dd bs=1 seek=$at conv=notrunc of=$file; done"
        );
        for host in hosts {
            site.lab.output(host, &change).unwrap();
        }
    };
    ctl("up").expect(0);
    write_and_corrupt("first-value", &["n1", "n2"]);
    ctl("start").expect(0);
    site.until_status_shows(
        &inventory,
        0,
        &["n1 repaired 1 corrupt file", "n2 repaired 1 corrupt file"],
    );
    ctl("call -n n1 GET k").expect(0).prints("first-value");

    // A node cannot repair a truncated newest segment without an operator.
    ctl("stop -n n2 --yes").expect(0);
    let cut = "truncate -s 5000 $(ls /var/lib/paxos/journal/segment-* | tail -n 1)";
    site.lab.output("n2", cut).unwrap();
    ctl("start").prints("member rebuild n2");
    ctl("status").expect(12).prints("member rebuild n2").never_prints("start -n n2");
    ctl("member rebuild n2 --yes").expect(0).prints("redundancy restored");

    // The cluster does not guess a value that is lost on every disk.
    write_and_corrupt("second-value", &["n1", "n2", "n3"]);
    ctl("start --settle 3s");
    site.until_status_shows(&inventory, 5, &["no running node has them", "recover` merges"]);
    ctl("stop --all --yes").expect(0);
    for host in ["n1", "n2"] {
        site.lab.output(host, "mv /var/lib/paxos/starts /var/lib/paxos/starts.out").unwrap();
    }
    ctl("start --settle 1s");
    site.until_status_shows(
        &inventory,
        5,
        &["too few voters can start", "recover` starts a new cluster"],
    );
    ctl("stop --all --yes").expect(0);
    let output = ctl(&format!("recover --yes --accept-data-loss {}", site.lab.name())).expect(2);
    output.prints("permanently lost because of disk corruption").never_prints("all data");
}

const MOUNT_IMAGE: &str = "mount -o loop /var/lib/image /var/lib/paxos";

/// Flips one bit of the value of `key` in the disk image of a stopped node. btrfs then returns
/// `EIO` for that block.
fn flip_bit(site: &Site, host: &str, key: &str) {
    eventually("the disk is unmounted", || site.lab.output(host, "umount /var/lib/paxos").ok());
    // Search for the value's end mark if its begin mark is not found, because either may straddle a
    // block boundary. Change every match, because the image also contains old versions of the
    // block.
    let flip = format!(
        "cd /var/lib; find_mark() {{ LC_ALL=C grep -Fabo \"<{key}-$1>\" image; }}; \
         {{ find_mark begin || find_mark end; }} | while IFS=: read -r at _; do \
         printf = | dd bs=1 seek=$at conv=notrunc of=image; done; \
         {MOUNT_IMAGE} && ! cat paxos/journal/segment-* > /dev/null"
    );
    site.lab.output(host, &flip).unwrap();
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn rebuild_needs_a_quorum_and_finishes_after_each_interruption() {
        let Some(site) = Site::new("rebuild", 3) else { return };
        // A new node exits if its data directory is removed while it is still preallocating spare
        // journal segments. Use small segments, which are preallocated immediately.
        let inventory = site.open_inventory_with(SMALL_FILES);
        let ctl = |words: &str| site.ctl(&inventory, &Vec::from_iter(words.split(' ')));
        ctl("up").expect(0);
        ctl("call SET k kept").expect(0);
        let text = fs::read_to_string(&inventory).unwrap();

        // The leader loses its disk while another node is down.
        ctl("member lead n1").expect(0);
        ctl("stop -n n2 --yes").expect(0);
        site.lab.output("n1", "rm -r /var/lib/paxos/*").unwrap();
        site.until_status_shows(&inventory, 12, &["the data directory of n1 is gone"]);
        ctl("member rebuild n1 --yes").expect(7).prints("a quorum needs 2 other caught-up voters");
        ctl("start").expect(0);
        ctl("member rebuild n1").expect(2).prints("is mounted");
        ctl("member rebuild n1 --yes").expect(0).prints("redundancy restored");
        ctl("member rebuild n1 --yes").expect(0).prints("No changes");

        ctl("stop -n n2 --yes").expect(0);
        let identity = |host| site.disk(host).join("var/lib/paxos/identity");
        fs::write(identity("n2"), fs::read(identity("n3")).unwrap()).unwrap();
        ctl("member rebuild n2 --yes").expect(7).prints("belong to another node");
        site.lab.output("n2", "rm /var/lib/paxos/identity").unwrap();
        ctl("status").expect(12).prints("member rebuild n2").never_prints("start -n n2");
        site.interrupt_at_each_step(
            &inventory,
            &["member", "rebuild", "n2", "--yes"],
            KILL_FIRST,
            |_, _| (),
        )
        .expect(0);
        assert_eq!(fs::read_to_string(&inventory).unwrap(), text);
        site.lab.output("n2", "ls /var/lib/paxos/replaced-*/journal/segment-*").unwrap();
        site.ctl(&inventory, &HEALTHY).expect(0).prints("can lose 1 node");
        ctl("call -n n2 GET k").expect(0).prints("kept");
        ctl("up").expect(0).prints("No changes");
    }

    #[test]
    #[ignore = "long run"]
    fn unreadable_btrfs_blocks_lose_no_keys() {
        let Some(site) = Site::new("btrfs", 3) else { return };
        let format = format!(
            "mkdir /var/lib/paxos && truncate -s 96M /var/lib/image && \
             mkfs.btrfs -q --mixed /var/lib/image && {MOUNT_IMAGE}"
        );
        for host in ["n1", "n2", "n3"] {
            if let Err(error) = site.lab.output(host, &format) {
                return crate::skipped(&format!(
                    "cannot mount btrfs (Debian: btrfs-progs): {error}"
                ));
            }
        }
        let inventory = site.open_inventory_with(SMALL_FILES);
        let ctl = |words: &str| site.ctl(&inventory, &Vec::from_iter(words.split(' ')));
        ctl("check -n n1").prints("/var/lib/paxos is on a copy-on-write file system");
        ctl("up").expect(0);
        site.write_keys("n1", "a", 300);
        for host in ["n2", "n3"] {
            assert_eq!(site.key_count(&inventory, host), 300);
        }
        ctl("stop --all --yes").expect(0);
        for (host, key) in [("n1", "a50"), ("n2", "a150"), ("n3", "a250")] {
            flip_bit(&site, host, key);
        }
        let recover = format!("recover --yes --accept-data-loss {}", site.lab.name());
        let output =
            ctl(&format!("{recover} --out first.paxos")).expect(2).never_prints("all data");
        output
            .prints("(300 keys)")
            .prints("Unreadable on n2: ")
            .prints("segment-")
            .prints("--accept-damage");
        ctl(&format!("{recover} --accept-damage")).expect(0).prints("n1, n2, n3 is unreadable");
        assert_eq!(site.key_count(&inventory, "n1"), 300);

        // As long as one disk is intact, the other nodes repair themselves.
        site.write_keys("n3", "b", 300);
        for host in ["n1", "n2"] {
            assert_eq!(site.key_count(&inventory, host), 600);
        }
        ctl("stop --all --yes").expect(0);
        for host in ["n1", "n2"] {
            flip_bit(&site, host, "b50");
        }
        ctl("start").expect(0);
        site.until_status_shows(&inventory, 0, &["n1 repaired 1 corrupt file"]);
        assert_eq!(site.key_count(&inventory, "n1"), 600);
    }
}
