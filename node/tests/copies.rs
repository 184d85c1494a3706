//! Tests with real nodes whose data directories were copied: an operator restores a stale copy, a
//! copy runs alongside the original node, or two nodes have different histories.

use std::net::SocketAddr;

use monitoring::exposition::metric_value;

use crate::processes::{Process, Site};
use test_support::wait::blocking::until;

/// Writes `count` keys.
fn write(site: &Site, name: &str, count: usize) {
    for number in 0..count {
        until("a write", || site.set(&format!("{name}{number}")));
    }
}

/// Waits until each node in `ids` has executed a write. An ordinary write would not prove this,
/// because it only needs to reach a quorum.
fn write_at(site: &Site, ids: &[u32]) {
    for id in ids {
        until(&format!("a write on n{id}"), || site.replies_with(*id, "SET k v\r\n", "+OK"));
    }
}

/// Waits until node `to` receives new heartbeats from node `from`.
fn wait_for_heartbeats(site: &Site, from: u32, to: u32) {
    let labels = format!(r#"direction="in",peer="n{from}",type="heartbeat""#);
    let count = || {
        let metrics = String::from_utf8(site.run_command(to, &["get", "/metrics"]).stdout).unwrap();
        metric_value(&metrics, &format!("paxos_peer_messages_total{{{labels}}}"))
    };
    // The metrics are only refreshed periodically, so the first increase may count older
    // heartbeats.
    for _ in 0..2 {
        let before = count();
        until(&format!("a heartbeat from n{from} to n{to}"), || count() > before);
    }
}

fn assert_fenced(process: Process) {
    let (code, output) = process.wait_for_exit();
    assert_eq!(code, Some(74), "{output}");
    assert!(output.contains("n1 is fenced") && output.contains("member rebuild n1"), "{output}");
}

/// n1 is restarted on a stale copy of its data, and only n2 has the latest writes. n1 and n3 could
/// form a quorum that lacks these writes, so n2's rejection alone must fence n1.
#[test]
#[ignore = "slow"]
fn single_witness_fences_a_stale_disk_permanently() {
    let site = Site::format();
    let [one, two, three] = [1, 2, 3].map(|id| site.start(id, &[]));
    write_at(&site, &[1, 2, 3]);
    drop(three);
    let older = site.copy_of(&one, 1);
    write(&site, "key", 100);
    drop(one);
    let data_dir = &site.configs[0].data_dir;
    let right = data_dir.with_extension("right");
    std::fs::rename(data_dir, &right).unwrap();
    std::fs::rename(older.path().join("data"), data_dir).unwrap();

    let [one, _three] = [1, 3].map(|id| site.start(id, &[]));
    assert_fenced(one);
    until("all writes on n3", || site.replies_with(3, "DBSIZE\r\n", ":101"));
    drop(two);
    assert_fenced(site.start(1, &[]));

    std::fs::remove_dir_all(data_dir).unwrap();
    std::fs::rename(right, data_dir).unwrap();
    let _one = site.start(1, &[]);
    until("all writes on n1", || site.replies_with(1, "DBSIZE\r\n", ":101"));
}

/// Kills all processes, as in a power failure on all machines.
fn kill_all<const N: usize>(processes: [Process; N]) {
    drop(processes);
}

/// All nodes are killed right after the last write, and n1 is restarted on an earlier copy of its
/// data. Only the peers' journals record that n1 accepted more entries after the copy was made, so
/// the peers must detect the stale copy from their journals.
#[test]
#[ignore = "slow"]
fn stale_disk_is_rejected_after_all_nodes_were_killed() {
    let site = Site::format();
    let running = [1, 2, 3].map(|id| site.start(id, &[]));
    write(&site, "before", 20);
    write_at(&site, &[1, 2, 3]);
    let copy = site.copy_of(&running[0], 1);
    write(&site, "after", 100);
    // n1's heartbeats report its disk state. Each peer persists this state along with its next
    // journal write.
    write_at(&site, &[1]);
    wait_for_heartbeats(&site, 1, 2);
    wait_for_heartbeats(&site, 1, 3);
    write_at(&site, &[2, 3]);
    kill_all(running);

    site.restore_copy(&copy, 1);
    let older = site.start(1, &[]);
    let _others = [2, 3].map(|id| site.start(id, &[]));
    assert_fenced(older);
    until("a leader without the stale copy", || site.has("after99"));
}

/// An operator replaces n1's data with a stale copy. n3 still accepts n1, because only n2 knows
/// about the newer data, and n2 is down. As a result, n1 and n3 choose different values for some
/// slots. When n2 returns, it fences n1. n2 and n3 now have different histories, so an operator
/// must choose between the two.
#[test]
#[ignore = "slow"]
fn node_with_a_different_history_stops() {
    let site = Site::format();
    let [one, two, three] = [1, 2, 3].map(|id| site.start(id, &[]));
    write(&site, "before", 20);
    write_at(&site, &[1, 2, 3]);
    drop(three);
    let copy = site.copy_of(&one, 1);
    write(&site, "lost", 40);
    drop((one, two));

    site.restore_copy(&copy, 1);
    let [one, _three] = [1, 3].map(|id| site.start(id, &[]));
    write(&site, "again", 10);
    assert!(!site.has("lost39"), "the copy was not stale");

    let (code, output) = site.start(2, &[]).wait_for_exit();
    assert_eq!(code, Some(74), "{output}");
    for words in
        ["the nodes hold different data", "continued from a stale disk", "member replace n2"]
    {
        assert!(output.contains(words), "`{words}` is missing: {output}");
    }
    assert_fenced(one);
    // n2 has the only copy of the lost writes, so a snapshot from n3 must never replace its data.
    let (code, output) = site.start(2, &[]).wait_for_exit();
    assert!(code == Some(74) && output.contains("n1 ran on a stale disk"), "{output}");
    assert!(!site.run_command(2, &["backup", "survey"]).status.success());
    assert!(site.run_command(2, &["backup", "survey", "--even-if-outvoted"]).status.success());
}

/// These tests are timing-sensitive: if the original node sends no heartbeat for 300 ms, its peers
/// legitimately accept a clone in its place.
mod alone_on_machine {
    use super::*;

    /// A machine was cloned along with its address. n2 reaches the original, n3 reaches the copy,
    /// and n2 and n3 reach each other. The copy must be rejected, because it could become a second
    /// leader with its own vote and n3's.
    #[test]
    #[ignore = "needs an idle machine"]
    fn copy_of_a_running_node_is_rejected() {
        let site = Site::format();
        let [one, three] = [0, 2].map(|place| site.configs[place].listen.peer);
        let nowhere = SocketAddr::new(one.ip(), 1);
        site.redirect(1, three, nowhere);
        site.redirect(3, one, site.copy_addresses(1).peer);
        let running = [1, 2, 3].map(|id| site.start(id, &[]));
        write(&site, "before", 20);
        wait_for_heartbeats(&site, 1, 2);

        let copy = site.copy_of(&running[0], 1);
        // Copying paused the original n1. Before the copy starts, n3 must hear from n2 that the
        // original is running again.
        wait_for_heartbeats(&site, 1, 2);
        wait_for_heartbeats(&site, 2, 3);
        let copied = site.start_copy(&copy, 1);
        until("the copy to be rejected", || {
            let output = copied.stderr_log();
            output.contains("two processes claim to be") && output.contains("connected to n2")
        });
        write(&site, "after", 20);
        assert!(!copied.stderr_log().contains("this node leads"), "{}", copied.stderr_log());
    }
}
