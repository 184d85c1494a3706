//! Elections under persistent faults. Within a few timeouts there must be a leader that can get
//! entries chosen, and after that the leader must not change (PITFALLS 19, 20, 59, 64, 103). The
//! test counts ballots.
//!
//! Each fault starts while n1 is leader, and runs both with and without leases. The scripts named
//! `partial_partition_…`, `leader_with_full_disk_transfers_leadership` and `lease_survives_a_paused_follower` show some of
//! these cases step by step.

use crate::harness::script::{parse, play};

/// How long the leader must stay unchanged at the end of each test.
const QUIET_MS: u64 = 10_000;

struct Scenario {
    name: &'static str,
    /// Options for the `cluster` script command. The test adds the leader and the lease length.
    cluster: &'static str,
    /// Script commands that start the fault.
    fault_commands: &'static str,
    /// Time from the start of the fault until leadership must be stable.
    settles_ms: u64,
    /// Maximum number of ballots until the cluster is stable again. 0 means that n1 stays leader.
    ballots_max: usize,
    /// Nodes that must not lead at the end of the test.
    non_leaders: &'static [&'static str],
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "quorum loss: all links are down except those of n3",
        cluster: "nodes=5",
        fault_commands: "cut 1-2 1-4 1-5 2-4 2-5 4-5",
        settles_ms: 1_000,
        ballots_max: 3,
        non_leaders: &["n1", "n2", "n4", "n5"],
    },
    Scenario {
        name: "constrained election: only n3 reaches a quorum, and its log is behind",
        cluster: "nodes=5",
        fault_commands: "cut 1-3\npropose 1 y\nrun 30ms\ncut 1-2 1-4 1-5 2-4 2-5 4-5",
        settles_ms: 1_000,
        ballots_max: 3,
        non_leaders: &["n1", "n2", "n4", "n5"],
    },
    Scenario {
        name: "chained: n1 and n3 cannot reach each other, but n2 reaches both",
        cluster: "nodes=3",
        fault_commands: "cut 1-3",
        settles_ms: 4_000,
        ballots_max: 1,
        non_leaders: &["n3"],
    },
    Scenario {
        name: "chain of five: only the middle nodes reach a quorum",
        cluster: "nodes=5",
        fault_commands: "cut 1-3 1-4 1-5 2-4 2-5 3-5",
        settles_ms: 1_000,
        ballots_max: 4,
        non_leaders: &["n1", "n5"],
    },
    Scenario {
        name: "a ring: each node reaches a quorum, but none reaches all",
        cluster: "nodes=5",
        fault_commands: "cut 1-3 1-4 2-4 2-5 3-5",
        settles_ms: 1_000,
        ballots_max: 0,
        non_leaders: &["n2", "n3", "n4", "n5"],
    },
    Scenario {
        name: "one way: no node hears the leader",
        cluster: "nodes=3",
        fault_commands: "cut 1>2 1>3",
        settles_ms: 1_000,
        ballots_max: 3,
        non_leaders: &["n1"],
    },
    Scenario {
        name: "one way: the leader hears no other node",
        cluster: "nodes=3",
        fault_commands: "cut 2>1 3>1",
        settles_ms: 1_000,
        ballots_max: 3,
        non_leaders: &["n1"],
    },
    Scenario {
        name: "one way: a follower does not hear the leader",
        cluster: "nodes=3",
        fault_commands: "cut 1>2",
        settles_ms: 4_000,
        ballots_max: 1,
        non_leaders: &["n2"],
    },
    Scenario {
        name: "one way: the leader does not hear a follower",
        cluster: "nodes=3",
        fault_commands: "cut 2>1",
        settles_ms: 4_000,
        ballots_max: 1,
        non_leaders: &["n2"],
    },
    Scenario {
        name: "one way: no node hears one follower",
        cluster: "nodes=3",
        fault_commands: "cut 2>1 2>3",
        settles_ms: 1_000,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "one way: one follower hears no other node",
        cluster: "nodes=3",
        fault_commands: "cut 1>2 3>2",
        settles_ms: 1_000,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "a follower is very slow",
        cluster: "nodes=3 slow=3:400",
        fault_commands: "",
        settles_ms: 4_000,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "the leader is very slow: it cannot hold a lease, and would block all other nodes",
        cluster: "nodes=3 slow=1:150",
        fault_commands: "",
        settles_ms: 5_000,
        ballots_max: 6,
        non_leaders: &[],
    },
    Scenario {
        name: "a follower is paused",
        cluster: "nodes=3",
        fault_commands: "pause 2",
        settles_ms: 500,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "the leader is paused",
        cluster: "nodes=3",
        fault_commands: "pause 1",
        settles_ms: 1_000,
        ballots_max: 3,
        non_leaders: &["n1"],
    },
    Scenario {
        name: "the leader's disk is full or slow",
        cluster: "nodes=3",
        fault_commands: "disable_accepts 1",
        settles_ms: 1_000,
        ballots_max: 3,
        non_leaders: &["n1"],
    },
    Scenario {
        name: "a follower's disk is full or slow",
        cluster: "nodes=3",
        fault_commands: "disable_accepts 2",
        settles_ms: 500,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "two of five disks are full, including the leader's",
        cluster: "nodes=5",
        fault_commands: "disable_accepts 1\ndisable_accepts 4",
        settles_ms: 1_000,
        ballots_max: 4,
        non_leaders: &["n1", "n4"],
    },
    Scenario {
        name: "200 ms round trips with the wan preset",
        cluster: "nodes=3 timing=wan delay=100",
        fault_commands: "",
        settles_ms: 4_000,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "200 ms round trips, and a follower restarts",
        cluster: "nodes=3 timing=wan delay=100",
        fault_commands: "crash 2\nstart 2",
        settles_ms: 4_000,
        ballots_max: 0,
        non_leaders: &["n2", "n3"],
    },
    Scenario {
        name: "200 ms round trips, and the leader crashes",
        cluster: "nodes=5 timing=wan delay=100",
        fault_commands: "crash 1",
        settles_ms: 10_000,
        ballots_max: 4,
        non_leaders: &["n1"],
    },
];

/// The strategy that decides which node leads.
#[derive(Clone, Copy, Debug)]
enum Strategy {
    Ballot {
        lease_ms: u64,
    },
    /// The node with the highest id leads. The test therefore reverses the node ids in the
    /// scenario, so that the last node takes the role of n1.
    HighestId,
}

/// Number of extra ballots allowed with the highest-id strategy. A node that has just been
/// partitioned may start an election before it notices that its messages are being lost. The other
/// nodes then have to hold a second election.
const HIGHEST_ID_EXTRA_BALLOTS: usize = 2;

#[test]
#[ignore = "slow"]
fn cluster_has_one_stable_leader_under_each_persistent_fault() {
    let mut failures = Vec::new();
    for scenario in SCENARIOS {
        let lease_ms = if scenario.cluster.contains("wan") { 600 } else { 100 };
        let leases = [0, lease_ms].map(|lease_ms| Strategy::Ballot { lease_ms });
        for strategy in leases.into_iter().chain([Strategy::HighestId]) {
            match outcome(scenario, strategy) {
                Ok((leader, ballots)) => {
                    println!("{}, {strategy:?}: {leader}, {ballots} ballots", scenario.name);
                }
                Err(text) => failures.push(format!("{}, {strategy:?}: {text}", scenario.name)),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Three links fail, each in one direction, so that each node hears only one of the other two and
/// no node can lead. The nodes must not keep starting new ballots, and must elect a leader once the
/// links are healed.
#[test]
fn nodes_start_no_ballots_if_no_node_can_lead() {
    for options in ["lease=0 leader=1", "lease=100 leader=1", "strategy=highest-id leader=3"] {
        let script = format!(
            "cluster nodes=3 {options}\nrun 100ms\ncut 1>2 2>3 3>1\nrun 3000ms\n---\n\n\
             run {QUIET_MS}ms\nstatus\n---\n\nheal\nrun 2000ms\nstatus\n---\n\n"
        );
        let outputs = run_script(&script).expect("no violation");
        let (meanwhile, healed) = (outputs[1].join("\n"), outputs[2].join("\n"));
        let busy = [" prepares ", " leads ", " stops "].iter().any(|word| meanwhile.contains(word));
        assert!(!busy, "{meanwhile}");
        assert!(healed.contains(" leads "), "{healed}");
        assert!(healed.matches(" prepares ").count() <= 2, "{healed}");
    }
}

/// While the cluster switches to another configuration preset one node at a time, only some nodes
/// use the highest-id strategy (PITFALLS 88). In each case, one node crashes and restarts, after
/// which leadership must be stable.
#[test]
#[ignore = "slow"]
fn nodes_with_different_strategies_keep_one_leader() {
    let mut failures = Vec::new();
    for highest_id in ["1", "2", "3", "1,2", "1,3", "2,3"] {
        for options in ["lease=0", "lease=100", "lease=600 timing=wan"] {
            for crashed in 1..=3 {
                let cluster = format!("cluster nodes=3 highest-id={highest_id} {options}");
                let script = format!(
                    "{cluster}\nrun 5000ms\ncrash {crashed}\nrun 5000ms\nstart {crashed}\n\
                     run 5000ms\n---\n\nrun {QUIET_MS}ms\nstatus\n---\n\n"
                );
                let quiet = run_script(&script).expect("no violation")[1].join("\n");
                let [ballots, leaders] =
                    [" prepares ", " leads "].map(|it| quiet.matches(it).count());
                if (ballots, leaders) != (0, 1) {
                    failures.push(format!("{cluster}, n{crashed} crashes: {ballots} ballots"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Mirrors the node ids in a script: 1 becomes the last node, 2 the one before it, and so on.
fn mirrored(text: &str, nodes: u32) -> String {
    let mirror = |word: &str| {
        if word.ends_with("ms") {
            return word.to_owned();
        }
        let (option, ids) = word.split_once('=').map_or(("", word), |(option, ids)| (option, ids));
        match option {
            "" => {}
            "slow" => {
                let (id, ms) = ids.split_once(':').expect("slow=node:ms");
                let id: u32 = id.parse().expect("a node id");
                return format!("slow={}:{ms}", nodes + 1 - id);
            }
            _ => return word.to_owned(),
        }
        let digit = |c: char| c.to_digit(10).and_then(|id| char::from_digit(nodes + 1 - id, 10));
        ids.chars().map(|c| digit(c).unwrap_or(c)).collect()
    };
    let line = |line: &str| line.split(' ').map(mirror).collect::<Vec<String>>().join(" ");
    text.lines().map(line).collect::<Vec<String>>().join("\n")
}

/// Simulates `scenario`. Returns the final leader and the number of ballots started, or an error
/// message.
fn outcome(scenario: &Scenario, strategy: Strategy) -> Result<(String, usize), String> {
    let Scenario { cluster, fault_commands, settles_ms, non_leaders, .. } = scenario;
    let nodes: u32 = if cluster.contains("nodes=5") { 5 } else { 3 };
    let (cluster, fault_commands, first, options) = match strategy {
        Strategy::Ballot { lease_ms } => {
            ((*cluster).to_owned(), (*fault_commands).to_owned(), 1, format!("lease={lease_ms}"))
        }
        Strategy::HighestId => (
            mirrored(cluster, nodes),
            mirrored(fault_commands, nodes),
            nodes,
            "strategy=highest-id".to_owned(),
        ),
    };
    let non_leaders: Vec<String> = match strategy {
        Strategy::Ballot { .. } => non_leaders.iter().map(|id| (*id).to_owned()).collect(),
        Strategy::HighestId => non_leaders.iter().map(|id| mirrored(id, nodes)).collect(),
    };
    let ballots_max = match strategy {
        Strategy::Ballot { .. } => scenario.ballots_max,
        Strategy::HighestId => scenario.ballots_max + HIGHEST_ID_EXTRA_BALLOTS,
    };
    let mut script = format!(
        "cluster {cluster} {options} leader={first}\nrun 100ms\n---\n\n{fault_commands}\n\
         run {settles_ms}ms\n---\n\nrun {QUIET_MS}ms\n---\n\nstatus\n---\n\n"
    );
    let outputs = run_script(&script)?;
    let count =
        |lines: &[String], word: &str| lines.iter().filter(|line| line.contains(word)).count();
    let ballots = count(&outputs[1], " prepares ");
    if ballots > ballots_max {
        return Err(format!(
            "{ballots} ballots, expected at most {ballots_max}:\n{}",
            outputs[1].join("\n")
        ));
    }
    for word in [" prepares ", " leads ", " stops "] {
        if count(&outputs[2], word) > 0 {
            return Err(format!("leadership is not stable:\n{}", outputs[2].join("\n")));
        }
    }
    let leaders: Vec<&str> = outputs[3]
        .iter()
        // Ignore a paused leader: it does not know yet that it was deposed.
        .filter(|line| line.contains(" leads "))
        .filter(|line| {
            let is_paused = fault_commands.contains(&format!("pause {first}"));
            !(is_paused && line.starts_with(&format!("n{first} ")))
        })
        .filter_map(|line| line.split(' ').next())
        .collect();
    let [leader] = leaders[..] else {
        return Err(format!("expected one leader, found {leaders:?}"));
    };
    if non_leaders.iter().any(|node| node == leader) {
        return Err(format!("{leader} must not be leader"));
    }
    // The leader must also be able to get an entry chosen.
    let place = leader.trim_start_matches('n');
    script.push_str(&format!("propose {place} z\nrun 1000ms\n---\n\n"));
    let outputs = run_script(&script)?;
    let applied = outputs[4]
        .iter()
        .any(|line| line.starts_with(&format!("{leader} applies")) && line.ends_with(":z"));
    if !applied {
        return Err(format!(
            "{leader} leads, but no new entry was chosen:\n{}",
            outputs[4].join("\n")
        ));
    }
    Ok((leader.to_owned(), ballots))
}

fn run_script(script: &str) -> Result<Vec<Vec<String>>, String> {
    match play(&parse(script), None) {
        (_, Some(violation)) => Err(violation),
        (blocks, None) => Ok(blocks.into_iter().map(|block| block.output).collect()),
    }
}
