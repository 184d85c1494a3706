//! Tests with real nodes whose data directories were copied. An operator puts an older copy back, a
//! copy runs beside the original node, or two nodes have different histories.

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

/// Waits until each of these nodes has executed a write. Other writes need only a quorum.
fn write_at(site: &Site, ids: &[u32]) {
    for id in ids {
        until(&format!("a write at n{id}"), || site.answers(*id, "SET k v\r\n", "+OK"));
    }
}

/// Waits until node `to` gets new heartbeats of node `from`.
fn wait_for_heartbeats(site: &Site, from: u32, to: u32) {
    let labels = format!(r#"direction="in",peer="n{from}",type="heartbeat""#);
    let count = || {
        let page = String::from_utf8(site.ask(to, &["get", "/metrics"]).stdout).unwrap();
        metric_value(&page, &format!("paxos_peer_messages_total{{{labels}}}"))
    };
    // The page is updated only from time to time, so its first change may count older heartbeats.
    for _ in 0..2 {
        let before = count();
        until(&format!("a heartbeat of n{from} at n{to}"), || count() > before);
    }
}

fn assert_fenced(process: Process) {
    let (code, said) = process.ended();
    assert_eq!(code, Some(74), "{said}");
    assert!(said.contains("n1 is fenced") && said.contains("member rebuild n1"), "{said}");
}

/// Only n2 knows of the newest writes. n1 and n3 would be a quorum without them.
#[test]
#[ignore = "slow"]
fn only_witness_fences_an_older_copy_for_good() {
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
    until("all writes at n3", || site.answers(3, "DBSIZE\r\n", ":101"));
    drop(two);
    assert_fenced(site.start(1, &[]));

    std::fs::remove_dir_all(data_dir).unwrap();
    std::fs::rename(right, data_dir).unwrap();
    let _one = site.start(1, &[]);
    until("all writes at n1", || site.answers(1, "DBSIZE\r\n", ":101"));
}

/// Kills all processes, like a power cut of all machines.
fn kill_all<const N: usize>(processes: [Process; N]) {
    drop(processes);
}

/// All nodes are killed right after the last write. So only the journals of the peers show what the
/// copied node has accepted since the copy was made. After the restart, the peers must recognize
/// the older copy from their journals.
#[test]
#[ignore = "slow"]
fn older_copy_is_refused_after_all_nodes_were_killed() {
    let site = Site::format();
    let running = [1, 2, 3].map(|id| site.start(id, &[]));
    write(&site, "before", 20);
    write_at(&site, &[1, 2, 3]);
    let copy = site.copy_of(&running[0], 1);
    write(&site, "after", 100);
    // The heartbeats of n1 report its disk. The peers store this report with their next records.
    write_at(&site, &[1]);
    wait_for_heartbeats(&site, 1, 2);
    wait_for_heartbeats(&site, 1, 3);
    write_at(&site, &[2, 3]);
    kill_all(running);

    site.put_back(&copy, 1);
    let older = site.start(1, &[]);
    let _others = [2, 3].map(|id| site.start(id, &[]));
    assert_fenced(older);
    until("a leader without the older copy", || site.has("after99"));
}

/// An operator replaces the data of n1 by an older copy. n3 still accepts n1, because only n2 knows
/// the newer data, and n2 is down. So n1 and n3 choose other values for some slots. When n2 comes
/// back, it fences n1. Its history differs from that of n3, so an operator must choose one.
#[test]
#[ignore = "slow"]
fn a_node_with_another_history_stops() {
    let site = Site::format();
    let [one, two, three] = [1, 2, 3].map(|id| site.start(id, &[]));
    write(&site, "before", 20);
    write_at(&site, &[1, 2, 3]);
    drop(three);
    let copy = site.copy_of(&one, 1);
    write(&site, "lost", 40);
    drop((one, two));

    site.put_back(&copy, 1);
    let [one, _three] = [1, 3].map(|id| site.start(id, &[]));
    write(&site, "again", 10);
    assert!(!site.has("lost39"), "the copy was not older");

    let (code, said) = site.start(2, &[]).ended();
    assert_eq!(code, Some(74), "{said}");
    for words in ["the nodes hold different data", "older copy of a disk", "member replace n2"] {
        assert!(said.contains(words), "`{words}` is missing: {said}");
    }
    assert_fenced(one);
    // n2 has the only copy of the lost writes, so no snapshot of n3 must replace its data.
    let (code, said) = site.start(2, &[]).ended();
    assert!(code == Some(74) && said.contains("n1 has run on an older copy"), "{said}");
    assert!(!site.ask(2, &["backup", "survey"]).status.success());
    assert!(site.ask(2, &["backup", "survey", "--even-if-outvoted"]).status.success());
}

/// If the original sends no heartbeat for 300 ms, the copy is rightly accepted.
mod alone_on_machine {
    use super::*;

    /// A machine was cloned with its address. n2 reaches the original, n3 reaches the copy, and n2 and
    /// n3 reach each other. The copy must be refused, because it could become a second leader with its
    /// own vote and the vote of n3.
    #[test]
    #[ignore = "needs an idle machine"]
    fn copy_of_a_running_node_is_refused() {
        let site = Site::format();
        let [one, three] = [0, 2].map(|place| site.configs[place].listen.peer);
        let nowhere = SocketAddr::new(one.ip(), 1);
        site.redirect(1, three, nowhere);
        site.redirect(3, one, site.copy_listens(1).peer);
        let running = [1, 2, 3].map(|id| site.start(id, &[]));
        write(&site, "before", 20);
        wait_for_heartbeats(&site, 1, 2);

        let copy = site.copy_of(&running[0], 1);
        // n3 must have learned from n2 that the original runs again after its pause.
        wait_for_heartbeats(&site, 1, 2);
        wait_for_heartbeats(&site, 2, 3);
        let copied = site.start_copy(&copy, 1);
        until("a refusal of the copy", || {
            let said = copied.said();
            said.contains("two processes claim to be") && said.contains("connected to n2")
        });
        write(&site, "after", 20);
        assert!(!copied.said().contains("this node leads"), "{}", copied.said());
    }
}
