//! Changes the membership with `paxos-node admin member …` on the leader's host. The response can
//! be lost if the leader fails, so these functions check the configuration afterward.

use std::time::Duration;

use api::status::{Configuration, MemberRole};
use ctl::verification::faults::Fault;
use rand::Rng;

use super::faults::Evidence;
use super::fleet::{Fleet, SOON};
use test_support::wait::blocking::within;

/// The allowed number of voters.
const VOTERS: std::ops::RangeInclusive<usize> = 4..=6;

pub(crate) fn voters(configuration: &Configuration) -> Vec<u32> {
    let members = configuration.members.iter();
    members.filter(|member| member.role == MemberRole::Voter).map(|member| member.id).collect()
}

/// Returns the change that must be made before `change` to keep the number of voters within its
/// limits, or `None` if `change` is possible immediately.
fn prerequisite(change: Fault, voters: usize) -> Option<Fault> {
    match change {
        Fault::Grow if voters >= *VOTERS.end() => Some(Fault::Shrink),
        Fault::Shrink | Fault::RemoveLeader if voters <= *VOTERS.start() => Some(Fault::Grow),
        _ => None,
    }
}

impl Fleet {
    /// Changes the membership. Returns the changes that were made, in order.
    pub(crate) fn change_members(&mut self, change: Fault) -> (Vec<Fault>, Vec<Evidence>) {
        let voters = voters(&self.wait_for_leader().configuration).len();
        let (mut done, mut evidence) = (Vec::new(), Vec::new());
        for change in prerequisite(change, voters).into_iter().chain([change]) {
            let (what, seen) = match change {
                Fault::Grow => (change, self.grow()),
                Fault::Shrink => self.shrink(false),
                Fault::RemoveLeader => self.shrink(true),
                Fault::Replace => (change, self.replace()),
                other => unreachable!("{other:?} is not a membership change"),
            };
            done.push(what);
            evidence.extend(seen);
        }
        (done, evidence)
    }

    /// Adds a learner, waits until it has caught up, and promotes it to a voter.
    fn grow(&mut self) -> Vec<Evidence> {
        let before = self.wait_for_leader().configuration;
        let new = self.join();
        let (_, after) = self.change(&format!("promote n{new}"), |now| voters(now).contains(&new));
        vec![configuration_advanced(&before, &after, format!("n{new} joined as a voter"))]
    }

    /// Removes the leader or another voter. Returns `RemoveLeader` or `Shrink`, depending on
    /// whether the removed node was the leader when the request arrived.
    fn shrink(&mut self, leader_leaves: bool) -> (Fault, Vec<Evidence>) {
        let before = self.wait_for_leader().configuration;
        let (leader, others) = self.leader_and_voters();
        let old = if leader_leaves { leader } else { others[0] };
        let (led, after) = self.change(&format!("remove n{old}"), |now| !has(now, old));
        let (done, which) = match led == old {
            true => (Fault::RemoveLeader, "the leader"),
            false => (Fault::Shrink, "a follower"),
        };
        let removed =
            configuration_advanced(&before, &after, format!("n{old}, {which}, was removed"));
        (done, vec![removed, self.await_removal(old)])
    }

    /// Replaces a voter with a learner in one step.
    fn replace(&mut self) -> Vec<Evidence> {
        let before = self.wait_for_leader().configuration;
        let new = self.join();
        let (leader, others) = self.leader_and_voters();
        let old = if self.rng.random_bool(0.3) { leader } else { others[0] };
        let (_, after) = self.change(&format!("replace n{old} n{new}"), |now| {
            voters(now).contains(&new) && !has(now, old)
        });
        vec![
            configuration_advanced(&before, &after, format!("n{new} replaced n{old}")),
            self.await_removal(old),
        ]
    }

    /// Creates a new node on a free host and adds it as a learner.
    fn join(&mut self) -> u32 {
        let host = self.free_host();
        // An id is never used twice.
        let id = self.all.keys().next_back().expect("there are nodes") + 1;
        let new = self.format(id, &host);
        let newest = e2e::binaries::store_version();
        let words = format!(
            "add {id} n{id} {} {} {} {} {} --store-version-newest {newest}",
            new.incarnation, new.public_key, new.peer, new.client, new.http
        );
        self.change(&words, |now| has(now, id));
        let members = self.eventually("the exported member list", || {
            let leader = self.leader()?.id;
            let output = self.run_cli(leader, "admin member export").ok()?;
            let output: serde_json::Value = serde_json::from_str(&output).ok()?;
            output["members_toml"].as_str().map(str::to_owned)
        });
        self.write_members(id, &members);
        self.start(id);
        id
    }

    /// Retries a membership request on the leader until `is_done` accepts the configuration.
    /// Returns the node that was the leader at the first attempt, and the new configuration.
    fn change(
        &self,
        words: &str,
        is_done: impl Fn(&Configuration) -> bool,
    ) -> (u32, Configuration) {
        let mut output = String::new();
        let mut led = None;
        let done = within(SOON, || {
            let leader = self.leader()?;
            led.get_or_insert(leader.id);
            if is_done(&leader.configuration) {
                return Some(leader.configuration);
            }
            if let Err(error) = self.run_cli(leader.id, &format!("admin member {words}")) {
                output = error;
            }
            None
        });
        led.zip(done).unwrap_or_else(|| {
            panic!("timed out after {SOON:?}: member {words}: {output}\n{}", self.describe())
        })
    }

    /// Waits until a removed node has exited and left a tombstone, the file that prevents it from
    /// restarting. Then deletes its data.
    fn await_removal(&mut self, id: u32) -> Evidence {
        let node = self.all[&id].clone();
        let read_tombstone = format!("cat {}/tombstone", node.data_dir());
        let removed = within(SOON, || {
            let ended = self.process(id).is_none();
            let output =
                self.site.lab.run(&node.host, &read_tombstone).expect("check for a tombstone");
            (ended && output.status.success()).then_some(())
        });
        if removed.is_none() {
            return Evidence::of(false, format!("n{id} did not exit\n{}", self.describe()));
        }
        self.running.remove(&id);
        self.placed.remove(&id);
        self.shell(&node.host, &format!("rm -rf {}", node.data_dir()));
        Evidence::of(true, format!("n{id} exited and left a tombstone"))
    }

    /// Chooses a random host without a node. There is always one, because there are more hosts than
    /// voters.
    fn free_host(&mut self) -> String {
        let taken = |host: &String| self.placed.iter().any(|id| self.all[id].host == *host);
        let hosts = self.site.lab.host_names();
        let free: Vec<String> = hosts.into_iter().filter(|host| !taken(host)).collect();
        free[self.rng.random_range(0..free.len())].clone()
    }

    /// Transfers the leadership to another voter.
    pub(crate) fn transfer(&mut self) -> Vec<Evidence> {
        let mut output = String::new();
        for _ in 0..100 {
            let (leader, others) = self.leader_and_voters();
            let to = others[0];
            let before = self.wait_for_leader().ballot;
            match self.run_cli(leader, &format!("admin transfer {to}")) {
                Ok(response) => {
                    let after = within(SOON, || self.leader().filter(|now| now.ballot > before));
                    let leads = response.contains("took_us") && after.is_some();
                    return vec![Evidence::of(
                        leads,
                        format!("n{leader} transferred leadership to n{to}"),
                    )];
                }
                // The transfer failed, for example because the target lags or is unreachable, or
                // the leader changed. Retry.
                Err(error) => output = error,
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        vec![Evidence::of(false, format!("no leadership transfer succeeded: {output}"))]
    }
}

fn has(configuration: &Configuration, id: u32) -> bool {
    configuration.members.iter().any(|member| member.id == id)
}

fn configuration_advanced(before: &Configuration, after: &Configuration, what: String) -> Evidence {
    let (from, to) = (before.number, after.number);
    Evidence::of(to > from, format!("{what}: configuration {from} -> {to}"))
}

/// Checks every membership change with every allowed number of voters. The number of voters must
/// stay within its limits, both after the prerequisite change, if any, and after the change itself.
#[test]
#[ignore = "needs root"]
fn changes_keep_the_number_of_voters_within_its_limits() {
    let voters_after = |change: Fault, voters: usize| match change {
        Fault::Grow => voters + 1,
        Fault::Replace => voters,
        _ => voters - 1,
    };
    for change in [Fault::Grow, Fault::Shrink, Fault::RemoveLeader, Fault::Replace] {
        for before in VOTERS {
            let voters =
                prerequisite(change, before).map_or(before, |first| voters_after(first, before));
            let after = voters_after(change, voters);
            assert!(VOTERS.contains(&voters) && VOTERS.contains(&after), "{change:?} at {before}");
        }
    }
}
