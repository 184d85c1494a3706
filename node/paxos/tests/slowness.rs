//! Simulates slow nodes and links, with random severity and timing. Each seed generates a script.

use crate::harness::chance::Chance;
use crate::harness::script::{parse, play};

const SEEDS: u64 = 24;

/// Starts a cluster led by n1, and runs the script commands that `write` generates. `write`
/// receives the cluster size.
fn simulate(write: impl Fn(&mut Chance, u64) -> String) {
    for seed in 0..SEEDS {
        let mut chance = Chance::new(seed);
        let nodes = *chance.pick(&[3, 3, 4, 5]);
        let healthy_ms = chance.between(3_000, 7_000);
        let script = format!(
            "cluster nodes={nodes} leader=1 lease=100 priority=1:5 speeds=1000000,930000,1070000
             run {healthy_ms}ms
             {}",
            write(&mut chance, nodes)
        );
        let (_, violation) = play(&parse(&script), None);
        assert_eq!(violation, None, "seed {seed}:\n{script}");
    }
}

/// Returns a command that makes `node` slow, but never silent for a full election timeout.
fn slowdown(chance: &mut Chance, node: u64) -> String {
    match chance.below(3) {
        0 => format!("slow {node} {}\n", chance.between(15, 30)),
        1 => format!("starve {node} {}\n", chance.between(85, 98)),
        _ => format!("lossy {node} {}\n", chance.between(50, 70)),
    }
}

/// Returns the commands for one write per second at n1.
fn writes(seconds: usize) -> String {
    "propose 1 x\nrun 1000ms\n".repeat(seconds)
}

#[test]
#[ignore = "slow"]
fn slow_leader_is_replaced_within_ten_seconds_and_does_not_return() {
    simulate(|chance, _| {
        slowdown(chance, 1)
            + &writes(10)
            + "expect follower 1\nheal\nrun 8000ms\nexpect follower 1\nexpect ballots 2"
    });
}

#[test]
#[ignore = "slow"]
fn slow_follower_causes_no_leader_change() {
    simulate(|chance, _| slowdown(chance, 2) + &writes(12) + "expect ballots 1");
}

#[test]
#[ignore = "slow"]
fn slowness_on_all_nodes_causes_no_leader_change() {
    simulate(|chance, nodes| {
        let mut script = String::new();
        for _ in 0..4 {
            for node in 1..=nodes {
                script += &format!("slow {node} {}\n", chance.between(8, 18));
            }
            let [slow_ms, healthy_ms] = [8_000, 2_000].map(|most| chance.between(500, most));
            script += &format!("run {slow_ms}ms\nheal\nrun {healthy_ms}ms\n");
        }
        script + "expect ballots 1"
    });
}

#[test]
#[ignore = "slow"]
fn nodes_that_are_slow_one_after_another_lead_at_most_once() {
    simulate(|chance, nodes| {
        let mut script = String::new();
        for round in 0..2 * nodes {
            script += &slowdown(chance, 1 + round % nodes);
            script += "run 8000ms\nheal\n";
        }
        script + &format!("expect ballots {nodes}")
    });
}
