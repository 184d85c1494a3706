//! Decides which problems to show, in which order, and which advice can work now.

use api::messages::{Verb, message};

use super::problem::{Problem, Relation, Severity};
use super::view::View;
use crate::sample::{Failure, Sample};

/// Returns `problems` with the root causes first and without their consequences. Advice whose
/// command would refuse to run is withheld until the problems before it are resolved.
pub(super) fn triage(view: &View<'_>, mut problems: Vec<Problem>) -> Vec<Problem> {
    let has_leader = view.acknowledged_leader().is_some();
    let diagnosed: Vec<String> = problems
        .iter()
        .filter(|problem| problem.relation == Relation::Diagnosis)
        .filter_map(|problem| problem.host().map(str::to_owned))
        .collect();
    let has_root_cause =
        problems.iter().any(|problem| problem.relation != Relation::Echo && !problem.is_warning());
    problems.retain(|problem| match problem.relation {
        Relation::Symptom => diagnosed.iter().all(|name| problem.host() != Some(name)),
        Relation::NeedsLeader => has_leader,
        Relation::Echo => !has_root_cause,
        Relation::Independent | Relation::Blocker | Relation::Diagnosis => true,
    });
    problems.sort_by_key(|it| {
        (it.severity != Severity::Safety, it.relation != Relation::Blocker, it.severity)
    });

    let has_blocker = problems.iter().any(|problem| problem.relation == Relation::Blocker);
    let mut shown: Vec<Problem> = Vec::new();
    for mut problem in problems {
        if (has_blocker && is_blocked(&problem)) || view.would_refuse(&problem, has_leader) {
            problem.withhold_advice();
        }
        if shown.iter().all(|earlier| earlier.cause.to_string() != problem.cause.to_string()) {
            shown.push(view.replace_guarded_restart(problem));
        }
    }
    shown
}

/// Returns whether the advice has to wait for a [`Relation::Blocker`]. The problem itself is still
/// shown, so that a compromised host cannot hide it by reporting an unfinished command.
fn is_blocked(problem: &Problem) -> bool {
    let Some(command) = problem.next_command() else { return false };
    match (problem.relation, command.verb) {
        (Relation::Blocker, _) => false,
        // Repairing a node whose data is intact never makes things worse.
        (Relation::Diagnosis, Verb::Start) => false,
        (_, verb) => verb == Verb::Start || deploys(verb) || changes_members(verb),
    }
}

fn deploys(verb: Verb) -> bool {
    matches!(verb, Verb::Up | Verb::UpNoRestart | Verb::UpFinish)
}

fn changes_members(verb: Verb) -> bool {
    use Verb::{MemberAdd, MemberPromote, MemberRebuild, MemberRemove, MemberReplace};
    matches!(verb, MemberAdd | MemberPromote | MemberRebuild | MemberRemove | MemberReplace)
}

impl View<'_> {
    /// Returns whether the problem's command needs a leader or a spare voter that the cluster does
    /// not have.
    fn would_refuse(&self, problem: &Problem, has_leader: bool) -> bool {
        let Some(command) = problem.next_command() else { return false };
        let needs_leader = changes_members(command.verb)
            || matches!(command.verb, Verb::MemberLead | Verb::UpFinish | Verb::Backup);
        if needs_leader && !has_leader {
            return true;
        }
        // Advice about a voter that is already failing is what repairs the cluster.
        let is_repair = matches!(problem.relation, Relation::Blocker | Relation::Diagnosis)
            || self.failing_voters().any(|voter| problem.host() == Some(&voter.name));
        if !deploys(command.verb) || is_repair {
            return false;
        }
        match &command.hosts[..] {
            [] => self.failing_voters().next().is_some(),
            names => command.verb == Verb::Up && names.iter().any(|it| self.is_needed_voter(it)),
        }
    }

    /// The quorum guard rejects `restart` unless the other voters form a healthy quorum. In that
    /// case, advises stopping the node, which `status` then follows with `start`.
    fn replace_guarded_restart(&self, problem: Problem) -> Problem {
        let (Some(name), Some(command)) = (problem.host(), problem.next_command()) else {
            return problem;
        };
        if command.verb != Verb::Restart || !self.is_needed_voter(name) {
            return problem;
        }
        // Stop all frozen nodes at once, because `start` waits for every running node.
        let is_frozen = |it: &&Sample| matches!(it.outcome, Err(Failure::Frozen(_)));
        let mut names =
            Vec::from_iter(self.samples.iter().filter(is_frozen).map(|it| &*it.target.node));
        if !names.contains(&name) {
            names.push(name);
        }
        let stop = Verb::Stop.with("--accept-quorum-loss").on_all(&names);
        problem.advise(message!("if it stays frozen, kill it with ", stop, ". Then start it again"))
    }

    /// Returns whether `name` is a voter that the quorum guard does not allow to restart. A cluster
    /// with one or two voters has no quorum to protect during a restart.
    fn is_needed_voter(&self, name: &str) -> bool {
        let Some(voter) = self.configuration.voters().find(|voter| voter.name == name) else {
            // Without any status, the members are unknown and no node is known to be healthy.
            return self.statuses.is_empty()
                && self.samples.iter().any(|it| it.target.node == name);
        };
        let healthy_others = self.healthy.iter().filter(|id| **id != voter.id).count();
        self.configuration.voters().count() > 2 && healthy_others < self.quorum
    }
}
