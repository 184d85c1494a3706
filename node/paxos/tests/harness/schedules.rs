//! The shortest schedules (sequences of events) that violate the protocol if one of its rules is
//! missing. They were found by exhaustive search before the protocol was implemented. Each schedule
//! has a script that shows it is safe with all rules in place. The tests in `mutants.rs` break the
//! rule and replay the same steps.

/// A schedule is a fixed sequence of events in a cluster: which messages arrive or are lost, which
/// nodes crash or start an election, and how much time passes. Each item holds the schedule's name,
/// the name of its script in `tests/scripts`, and the mutants under which it causes a violation. A
/// mutant is a broken replica rule, or a bug injected into the code around the replica
/// (`HarnessBug`). A schedule without mutants is only run with all rules in place.
pub const SCHEDULES: [(&str, &str, &[&str]); 36] = [
    (
        "w1",
        "w1_superseded_leader_gives_no_hint",
        &["SupersededLeaderStops", "ChosenBelowExcludesLearnedSlots"],
    ),
    (
        "w2",
        "w2_superseded_leader_and_learner",
        &["SupersededLeaderStops", "ChosenBelowExcludesLearnedSlots"],
    ),
    ("a", "a_configuration_outranks_the_round", &["ConfigurationOutranksRound"]),
    ("b", "b_chosen_in_order_under_a_pending_configuration", &["SlotsAreChosenInOrder"]),
    (
        "c-leader",
        "c_leader_discards_votes_of_the_old_configuration",
        &["ConfigurationEndsLeadership"],
    ),
    ("c-candidate", "c_candidate_of_the_old_configuration_stops", &["ConfigurationEndsCandidacy"]),
    (
        "d",
        "d_nothing_is_proposed_above_an_adopted_configuration",
        &["NothingAdoptedAboveConfiguration"],
    ),
    ("e", "e_configuration_waits_until_nothing_is_open", &["ConfigurationWaitsForLowerSlots"]),
    ("e2", "e2_nothing_is_proposed_above_a_configuration", &["NothingProposedAboveConfiguration"]),
    ("f", "f_ballot_is_never_reused", &["ReuseRounds"]),
    ("g", "g_hint_across_ballots_proves_nothing", &["ChosenBelowMarksOneBallot"]),
    ("h1", "h1_phase_1_by_the_new_configuration", &["BallotNeedsCurrentQuorum"]),
    ("h2", "h2_a_new_phase_1_after_a_change", &["ConfigurationEndsLeadership"]),
    ("l", "l_no_promise_in_an_unknown_configuration", &["NoPromiseInUnknownConfiguration"]),
    ("arr", "lease_measured_from_send_time", &["LeaseCountsFromSending"]),
    ("ownq", "lease_own_candidacy_waits", &["CandidacyWaitsForGrant"]),
    ("forget", "lease_restarted_granter_is_bound", &["GrantSurvivesRestart"]),
    ("chkread", "lease_checked_after_the_read", &["LeaseCheckedBeforeRead"]),
    ("drift", "lease_drift_at_the_bound", &["DriftIsSubtracted"]),
    ("relkeep, relrenew", "lease_ends_with_the_release", &["LeaseEndsWithBallot"]),
    ("relany", "lease_release_names_one_ballot", &["ReleaseEndsOneGrant"]),
    ("nonmem", "lease_learners_grants_do_not_count", &["OnlyVotersGrantLeases"]),
    ("oldq", "lease_by_a_quorum_of_the_new_configuration", &["LeaseNeedsCurrentQuorum"]),
    ("confkeep", "lease_ends_with_a_new_configuration", &["ConfigurationEndsLeadership"]),
    ("exc", "lease_exempts_its_own_node", &["GrantBlocksOtherNodes"]),
    ("begunkeep", "lease_ends_when_a_higher_ballot_starts", &["LeaseBelongsToOneBallot"]),
    ("oldnew", "lease_grant_names_its_heartbeat", &["GrantNamesItsHeartbeat"]),
    ("mix", "lease_limited_by_the_oldest_grant_in_the_quorum", &["SlowestGrantCounts"]),
    ("noadopt", "lease_read_waits_for_the_leaders_own_entry", &["LeasedReadWaitsForOwnEntry"]),
    ("noteafter", "lease_heartbeat_is_stamped_before_it_is_sent", &["HeartbeatStampedLate"]),
    ("stalenow", "lease_grant_is_stamped_after_the_heartbeat_arrives", &["GrantStampedEarly"]),
    ("grantany, durg", "lease_grant_waits_for_its_promise", &["GrantWaitsForSync"]),
    ("ilv", "lease_lost_and_won_again", &["LeaseOfAnyBallot"]),
    ("stuck", "lease_deadlock_is_resolved", &["PreemptedLeaderEndsBallot"]),
    (
        "stuck by an outbid leader",
        "lease_preempted_leader_starts_a_higher_ballot",
        &["PreemptedLeaderEndsBallot"],
    ),
    ("higher Accepts not queued", "lease_queues_a_higher_accept", &[]),
];
