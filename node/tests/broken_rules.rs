//! Mutation tests, which prove that the node's tests can fail. A debug build can disable individual
//! rules in the node's code. For each rule, the test listed here must fail when the rule is broken.
//! `paxos/tests/mutants.rs` does the same for the protocol's rules.
//!
//! To print a table of the rules and the tests that catch them, run: `cargo test -p node --test
//! node mutant -- --ignored --nocapture`

#[cfg(debug_assertions)]
#[macro_use]
mod caught;

#[cfg(debug_assertions)]
use crate::exactly_once::tracking::caches;
#[cfg(debug_assertions)]
use crate::exactly_once::{
    self, abandoned_pops, blocks, chance, chunks, cold_start, delivery, dry_runs, early_pops,
    forwarding, full_disks, long_requests, lossy_paths, multicasts, neighbors, order, outages,
    reroutes, resuming, sessions, settings, shared_blocks, short_cuts, speculation, stalls,
    tentative_reads, throttling, time, tracking, upstreams, users, waiting,
};
#[cfg(debug_assertions)]
use crate::{
    follower_reads, peers::fencing, reverts, reverts::histories, rules, rules::last_copy,
    rules::owners, rules::repair, rules::replay, rules::shared_tables, surviving_disks,
};
#[cfg(debug_assertions)]
use gateway_core::Rule as GatewayRule;
#[cfg(debug_assertions)]
use node::{Rule, break_rules};
#[cfg(debug_assertions)]
use store::Rule as StoreRule;

#[cfg(debug_assertions)]
const CAUGHT_BY: &[caught::Case<Rule>] = caught_by!(Rule {
    LogTimeIsMonotonic: time::log_time_continues_after_all_clocks_were_set_back,
    LogTimeStopsWithoutLeader: time::lock_survives_a_leaderless_period,
    LogTimeNeverCatchesUp: time::ttl_set_after_a_leaderless_period_is_exact,
    LongPauseStopsLogTime: time::lock_survives_a_pause_of_all_nodes,
    MessagesFromBeforePauseAreIgnored: time::lock_survives_a_pause_of_all_nodes,
    MessagesFromBeforePauseAreIgnored:
        time::lock_keeps_its_ttl_if_a_paused_leader_is_deposed_and_reelected,
    PausedLeaderReportsNoClock: time::leader_does_not_report_the_time_of_its_pause,
    ObservedLogTimeOverridesWallClocks: time::lock_survives_a_clock_jump_during_an_election,
    OutageNeedsSynchronizedClock:
        cold_start::ttls_survive_wrong_clocks_that_were_never_synchronized,
    UnsynchronizedClockIsIgnored: cold_start::unsynchronized_clocks_expire_no_key_after_a_boot,
    LaggingWallTimeMeasuresNoOutage: cold_start::second_outage_does_not_count_the_first_one,
    RestoreCountsBackupAge: cold_start::restore_counts_the_whole_age_of_any_backup,
    ApplyUsesLogTime: time::keys_expire_only_by_log_time,
    HeartbeatIsStampedBeforeSending: time::heartbeat_gets_its_timestamp_before_it_is_sent,
    ReadWaitsForEarlierWrites: exactly_once::pipeline_sees_its_own_writes_and_gets_replies_in_order,
    RequestWaitsForQueuedSelect: exactly_once::request_after_a_queued_select_uses_the_new_database,
    ReadInBatchIsTracked: caches::caches_match_the_store_once_writes_and_faults_stop,
    ReadInWriteIsTracked: caches::caches_match_the_store_once_writes_and_faults_stop,
    OldReplyIsInvalidated: tracking::old_value_of_a_long_read_is_invalidated_after_its_reply,
    ExpiryIsNotOwnWrite: tracking::noloop_hides_only_own_writes_and_keeps_the_key,
    MessageFollowsEarlierReplies:
        tracking::invalidation_follows_the_replies_that_wait_behind_a_write,
    TrackerThatMissesWritesIsClosed:
        tracking::tracker_keeps_no_old_value_if_a_snapshot_covers_the_write,
    TrimStopsAtSecondSnapshot: rules::corrupt_newest_snapshot_loses_no_slot,
    LongReplayGetsSnapshot: rules::slow_entries_get_a_snapshot_that_keeps_the_log,
    ExtraSnapshotKeepsLog: rules::slow_entries_get_a_snapshot_that_keeps_the_log,
    OfferedChecksumIsVerified: rules::received_file_that_differs_from_the_offer_is_not_installed,
    FailedSyncIsReported: rules::data_of_a_failed_sync_is_never_reported_as_durable,
    KnownDisksSurviveRestart: rules::stale_disk_is_recognized_after_a_restart,
    PassedDeadlineGetsTimeMark: time::an_idle_cluster_expires_its_keys,
    OlderBallotIsVoid: order::entry_from_an_older_ballot_is_void_including_its_timestamp,
    ConfigurationEndsOlderBallots:
        order::entry_from_an_older_ballot_is_void_including_its_timestamp,
    BatchIsExecutedOnce: order::duplicate_batch_in_the_log_is_void,
    NoBatchIsSkipped: forwarding::writes_stay_in_order_if_only_the_second_batch_is_chosen,
    ProcessBeginsWithFirstBatch:
        forwarding::writes_stay_in_order_if_only_the_second_batch_is_chosen,
    EarlierProcessIsVoid: order::batches_of_an_earlier_process_are_void_after_a_new_one,
    SnapshotContainsOrder: order::order_survives_a_restart_from_a_snapshot,
    BatchesAreResent: forwarding::lost_batch_is_resent_after_a_timeout_or_a_reconnect,
    LeaderTakesOnlyNextBatch: forwarding::duplicated_and_reordered_batches_enter_the_log_once,
    FullLeaderRejectsCommands:
        full_disks::leader_with_full_disk_rejects_only_forwarded_commands_that_add_data,
    WritesWaitForSuccessorWithSpace:
        full_disks::no_write_is_rejected_while_a_leader_with_full_disk_transfers_leadership,
    FollowerIgnoresDiskOfLeavingLeader:
        full_disks::no_write_is_rejected_while_a_leader_with_full_disk_transfers_leadership,
    AbandonedBatchIsEmptied: forwarding::write_timeout_closes_clients_and_drops_their_writes,
    UnheardNodeDoesNotServe:
        forwarding::write_is_rejected_once_its_node_can_no_longer_reach_the_leader,
    RejectedBatchIsNotSent: stalls::batch_that_races_with_the_write_timeout_is_not_executed,
    LeaderWaitsForStores: stalls::leader_waits_for_lagging_stores,
    LeaseIsCheckedAfterArrival: stalls::lease_expires_while_still_in_the_mailbox,
    PausedClockStampsNoRead:
        tentative_reads::pause_of_the_leader_shortens_no_ttl_in_a_tentative_read,
    TentativeReadOvertakesNoRead:
        tentative_reads::tentative_read_does_not_overtake_one_that_waits_for_a_round,
    RoundsNameTheirCluster: tentative_reads::only_a_follower_of_this_cluster_confirms,
    WallTimeFollowsClocks: time::expireat_follows_a_correction_of_all_clocks,
    RestoreClearsOrder: order::restored_cluster_can_write,
    ReadIndexCarriesClock:
        follower_reads::follower_never_returns_a_key_that_has_expired_on_the_leader,
    WritersAreThrottledForPeer: throttling::throttled_writers_let_a_peer_catch_up_with_one_snapshot,
    DroppedReplyIsUnknown: neighbors::reply_too_large_to_retain_does_not_affect_the_neighbor,
    PostponedChunkDropsNeighbors:
        neighbors::neighbor_of_a_postponed_write_is_executed_once_without_settling,
    CachedRepliesBelongToOneNumber:
        chunks::node_that_installed_a_snapshot_has_the_session_but_not_its_replies,
    CachedRepliesUseFreeDataMemory:
        reroutes::no_large_job_is_lost_if_workers_pop_a_full_store_at_once,
    UpstreamWithoutMemoryIsSettled:
        chunks::upstream_without_memory_for_popped_jobs_is_closed_so_they_can_be_settled,
    LoneScriptIsPostponable: dry_runs::each_limit_rejects_a_postponed_write_without_a_log_entry,
    RequestWaitsBehindPostponable:
        dry_runs::requests_of_a_direct_client_wait_behind_its_postponed_script,
    DryRunNeedsVisibleClient:
        dry_runs::script_of_a_disconnected_client_never_overwrites_a_newer_write,
    PipelineOutlivesSocket:
        dry_runs::script_of_a_disconnected_client_never_overwrites_a_newer_write,
    VoidNumberEndsDryRun:
        dry_runs::dry_run_is_canceled_when_its_upstream_closes_or_its_chunk_is_settled,
    ScriptsLeaveOneThread: dry_runs::long_read_does_not_wait_for_endless_scripts,
    SecondPostponementIsRejected:
        dry_runs::write_that_becomes_endless_after_its_dry_run_gets_a_busy_error,
    PostponedWriteKeepsItsSeed: long_requests::long_random_branch_of_a_script_keeps_its_probability,
    ResentCommandKeepsItsSeed: chance::long_branch_keeps_its_probability_if_a_gateway_resends_it,
    LongReadKeepsItsSeed: chance::long_branch_of_a_read_keeps_its_probability,
    UpstreamWritesOnlyInChunks:
        chunks::write_outside_a_chunk_closes_the_upstream_after_the_earlier_replies,
    ChunkCarriesPrecomputedReplies: chunks::transaction_has_all_its_replies_at_every_node,
    ChunkEndsBeforeBlockingCommand:
        chunks::chunk_ends_before_a_command_that_needs_the_ordinary_path,
    TransactionWithSelectEndsChunk: chunks::transaction_has_all_its_replies_at_every_node,
    RejectedTransactionRetriesAlone:
        blocks::leader_with_full_disk_executes_a_deleting_transaction_followed_by_a_set,
    OnlyBlockedClientsTimeOut: delivery::pop_in_a_batch_gets_its_element_after_its_timeout,
    PopWithoutElementBlocksAgain: delivery::pop_that_finds_nothing_in_the_log_blocks_again,
    KeysAreCheckedWhenBlocking:
        delivery::woken_reader_keeps_waiting_while_the_leader_is_not_responding,
    KeysAreCheckedAfterSnapshot: waiting::waiter_survives_a_snapshot_but_a_subscriber_is_closed,
    EarlyPopLeavesOtherNodesTheirTurn: early_pops::client_of_another_node_gets_its_turn,
    PushStartsEarlyPops: early_pops::pops_share_the_log_entry_of_their_push,
    FailedEmptyPopBlocksAgain:
        early_pops::client_stays_blocked_if_an_earlier_batch_makes_the_push_fail,
    FailedEmptyPopBlocksAgain: short_cuts::early_pops_change_nothing_that_clients_see,
    EarlyPopCanSleepAgain: early_pops::client_stays_blocked_if_an_earlier_batch_makes_the_push_fail,
    EarlyPopOvertakesNoWaiter: early_pops::oldest_client_gets_the_push_that_follows_a_failed_one,
    OldestWaiterPopsFirst: early_pops::client_with_two_keys_leaves_an_older_client_its_element,
    EarlyPopCountsAsBlocked:
        early_pops::client_is_listed_as_blocked_and_can_be_unblocked_during_a_failing_push,
    UnblockWaitsForEarlyPop:
        early_pops::client_is_listed_as_blocked_and_can_be_unblocked_during_a_failing_push,
    LongReadEndsSharedUpstream: neighbors::long_read_does_not_delay_the_neighbor,
    SpeculationEndsAtFirstEffect: speculation::write_with_an_effect_enters_the_log,
    IdleChunksStartSpeculation: speculation::polling_does_not_enter_the_log,
    SpeculationEndsAtChance: chance::rare_write_of_a_polling_script_keeps_its_probability,
    SpeculationEndsAtRemoval: speculation::removal_of_a_missing_element_enters_the_log,
    OtherNodesCountOnlyEffects: short_cuts::speculation_changes_nothing_that_clients_see,
    NewPopYieldsToOlderWaiters: waiting::pop_after_its_own_push_does_not_overtake_a_waiting_client,
    RemainingElementWakesNextWaiter:
        waiting::element_goes_to_the_next_client_if_the_woken_one_takes_another,
    SubscriptionBeginsAtApply: delivery::subscription_is_confirmed_when_publish_counts_it,
    RingKeepsMessagesWithoutSubscribers:
        resuming::resumed_subscriber_gets_messages_published_to_zero_subscribers,
    SubscriptionHasPosition:
        resuming::resumed_subscriber_gets_messages_published_to_zero_subscribers,
    OwnFrameEndsMulticast: multicasts::long_message_keeps_its_place_between_short_ones,
    MulticastWaitsForAcknowledgment: multicasts::burst_for_a_slow_subscriber_stays_on_the_node,
    IdlePositionAdvances: resuming::idle_subscriber_outlives_the_messages_of_other_channels,
    ClosingUpstreamGetsNoPosition: resuming::subscriber_of_a_stopping_node_keeps_its_position,
    SeenFramesAreNotRepeated: resuming::upstream_may_break_after_any_frame_of_a_message,
    OverflowOfRingIsGap: resuming::full_ring_evicts_the_oldest_position,
    SnapshotIsGap: resuming::journal_fills_the_ring_but_a_snapshot_does_not,
    LostMessagesAreGap: resuming::subscriber_cannot_resume_before_lost_events,
    ResumeNeedsPermissions: resuming::resuming_requires_authentication_and_current_permissions,
    SnapshotClosesSubscribers: waiting::waiter_survives_a_snapshot_but_a_subscriber_is_closed,
    LostUpdateClosesSubscribers: delivery::subscriber_counts_are_correct_after_a_lost_update,
    ExpiredLeaseClosesSubscribers:
        delivery::subscriber_of_a_paused_node_is_closed_when_its_lease_expires,
    NoMessageAfterExpiredLease: delivery::subscriber_of_a_paused_node_gets_no_message_after_a_gap,
    RemovedUserIsDisconnected: users::removed_user_can_do_nothing_at_a_lagging_node,
    ForbiddenSettingClosesUpstream:
        settings::losing_a_permission_has_the_same_result_after_a_reroute,
    SnapshotReplacesUsers: users::removed_user_can_do_nothing_at_a_node_that_installs_a_snapshot,
    RejectionWaitsForCurrentUsers:
        users::new_user_and_wider_rules_work_immediately_on_a_lagging_node,
    UpstreamNamesItsCluster: upstreams::upstream_for_another_cluster_or_version_is_rejected,
    UpstreamClosesInsteadOfRejecting:
        upstreams::isolated_node_closes_its_upstreams_without_an_error,
    DismissedClientIsNotRerouted: upstreams::deliberately_closed_client_is_not_rerouted,
    DivergedNodeStops: exactly_once::diverged_node_detects_its_divergence,
    DivergenceWithoutMajorityStopsNodes:
        exactly_once::two_nodes_with_different_states_stop_without_a_majority,
    HashesOfPreviousProcessAreDiscarded: replay::hashes_from_before_a_peer_restart_are_ignored,
    LastSlotIsConfirmed: exactly_once::idle_cluster_confirms_its_last_slot_and_then_sends_no_hashes,
    OnlyConfirmedHashIsRecorded: replay::unconfirmed_state_does_not_lock_out_the_good_release,
    HashFollowsChosenRecord: replay::last_accepted_slot_is_checked_without_peers,
    ReplayIsChecked: replay::replay_with_a_different_result_is_rejected_and_changes_nothing,
    UncheckedStateIsNotUsed: replay::node_that_needs_peers_for_its_replay_uses_no_unchecked_state,
    UncheckedStateIsNotUsed:
        exactly_once::node_serves_no_client_until_it_reaches_its_last_recorded_hash,
    UnconfirmedSnapshotIsSetAside: replay::snapshots_from_a_diverged_release_are_not_loaded,
    MarkerCoversOpenVotes: repair::node_that_lost_an_open_vote_needs_a_rebuild,
    MarkerHasCheckpoint: repair::marker_keeps_the_promise_and_the_disks_of_peers,
    MarkerHasPeerDisks: repair::marker_keeps_the_promise_and_the_disks_of_peers,
    CheckpointIsMarker: repair::node_stops_voting_in_lost_slots_and_fetches_them,
    MarkerFollowsLastCorruption: repair::corruption_after_the_last_marker_needs_a_rebuild,
    RepairNeedsChosenSlots: repair::node_that_lost_an_open_vote_needs_a_rebuild,
    LostSlotsAreTrimmed: repair::node_stops_voting_in_lost_slots_and_fetches_them,
    RestoredSlotsAreTrimmed:
        repair::restored_node_that_loses_its_snapshot_does_not_vote_in_its_slots,
    FirstMembersMatchJournal: repair::node_with_a_modified_member_list_needs_a_rebuild,
    FirstMembersHaveChecksum: owners::no_flipped_bit_changes_the_first_members,
    SkippedRequestsHaveChecksum: owners::no_flipped_bit_changes_the_skipped_requests,
    SnapshotBelongsToItsCluster:
        owners::snapshot_from_another_cluster_is_rejected_on_receipt_scrub_and_load,
    RecordsBelongToTheirNode: owners::foreign_segment_from_the_previous_release_is_rejected,
    StartCountIsWrittenTwice: owners::no_flipped_bit_undoes_a_start,
    FenceSurvivesRestart: owners::fenced_directory_never_starts_but_can_be_recovered,
    AllWitnessesAreConsulted: fencing::node_waits_for_the_last_member_until_its_deadline,
    OneWitnessFences: fencing::one_stale_disk_rejection_outweighs_all_welcomes,
    OnlyStaleDiskFences: fencing::restart_or_rejection_after_a_welcome_does_not_fence,
    HistoriesAreNotMixed: surviving_disks::disks_with_different_chosen_values_are_not_combined,
    WelcomeIsFinal: fencing::restart_or_rejection_after_a_welcome_does_not_fence,
    OnlyMembersFence: fencing::removed_member_or_wrong_key_cannot_fence,
    OnlyActiveProcessIsRecorded:
        fencing::original_directory_is_accepted_after_a_copy_that_only_sent_handshakes,
    LastCopyIsSaved: last_copy::node_that_rejected_a_peer_before_its_restart_saves_its_state,
    StalePeerSurvivesRestart:
        last_copy::node_that_rejected_a_peer_before_its_restart_saves_its_state,
    LastCopyHasAcceptedEntries:
        last_copy::saved_state_has_accepted_writes_that_are_not_known_to_be_chosen,
    LeaderReportsItsVotes: fencing::proposal_reports_the_earlier_votes_of_the_leader,
});

#[cfg(debug_assertions)]
const STORE_CAUGHT_BY: &[caught::Case<StoreRule>] = caught_by!(StoreRule {
    SnapshotContainsSessions:
        chunks::node_that_installed_a_snapshot_has_the_session_but_not_its_replies,
    OpenKeepsExistingSession: chunks::late_copy_of_a_settled_chunk_is_not_executed,
    OnlyHigherNumberIsExecuted: chunks::late_copy_of_a_settled_chunk_is_not_executed,
    SettleMakesNumberVoid: chunks::late_copy_of_a_settled_chunk_is_not_executed,
    PopIsPutBackOnce: abandoned_pops::pop_is_put_back_once_wherever_the_upstream_breaks,
    SettleRemembersPutBack: abandoned_pops::pop_is_put_back_once_wherever_the_upstream_breaks,
    PutBackIgnoresLimitAndPermissions:
        abandoned_pops::pop_is_put_back_without_permission_to_push_and_while_memory_and_disks_are_full,
    EmptyAttemptKeepsItsNumber: chunks::pop_that_finds_nothing_in_the_log_keeps_its_number,
    FailedEmptyPopKeepsItsNumber:
        early_pops::client_stays_blocked_if_an_earlier_batch_makes_the_push_fail,
    PopWaitsForOlderChunk:
        early_pops::oldest_client_of_a_gateway_gets_the_push_that_follows_a_failed_one,
    ChunkFollowsItsSelect: blocks::select_applies_to_the_rest_of_its_chunk_and_to_its_upstream,
    ChunkEndsBeforeEmptyPop: shared_blocks::shared_pop_waits_if_its_neighbor_takes_the_element,
    ChunkEndsBeforeWatchedTransaction: blocks::watch_aborts_only_the_next_transaction_of_a_pipeline,
    UnknownSessionExecutesNothing: chunks::removed_session_executes_nothing_and_has_no_outcome,
    UnknownSessionHasUnknownOutcome: chunks::removed_session_executes_nothing_and_has_no_outcome,
    ExpiryTouchesKey: exactly_once::write_or_expiry_of_a_watched_key_aborts_the_transaction,
    WatchIgnoresOtherDatabases:
        shared_tables::changes_to_many_keys_abort_only_watches_in_their_database,
    WatchSurvivesNewStoreVersion: shared_tables::watch_sees_a_change_from_before_store_version_3,
    UsedScriptIsNotEvicted: shared_tables::script_in_use_outlives_other_scripts,
    SnapshotContainsKeyVersions:
        exactly_once::watched_key_changed_in_a_snapshot_aborts_the_transaction,
    TouchedKeyAbortsTransaction:
        exactly_once::write_or_expiry_of_a_watched_key_aborts_the_transaction,
    TransactionContinuesAfterError: exactly_once::failed_command_does_not_stop_its_transaction,
    StateHashIsVerified: rules::snapshot_with_a_wrong_state_hash_is_discarded,
    ExpiredKeyNeverReturns: time::expired_keys_do_not_return_if_the_clocks_are_set_back,
    ReadWaitsForTimeMark: time::read_of_an_expired_key_waits_for_the_time_mark,
    EndlessRequestsShareSteps: exactly_once::long_write_after_endless_scripts_is_aborted,
    WriteWithoutDryRunIsPostponed:
        long_requests::endless_write_through_a_gateway_never_gets_the_full_step_budget_in_the_log,
    PostponedRequestsShareSteps:
        long_requests::write_after_a_postponed_write_in_the_same_entry_gets_fewer_steps,
    WriteAfterDryRunHasLimit:
        dry_runs::write_that_becomes_endless_after_its_dry_run_gets_a_busy_error,
    TransactionStepsAreRefilled: dry_runs::transaction_of_many_short_scripts_needs_no_dry_run,
    AnyLimitRejectsDryRun: dry_runs::each_limit_rejects_a_postponed_write_without_a_log_entry,
    PostponedChunkKeepsItsNumber: long_requests::postponed_write_is_executed_once_and_in_order,
    UserKeepsItsShareOfSessions:
        sessions::waiting_worker_keeps_its_session_while_another_user_takes_all,
    UserGetsItsShareOfSessions: sessions::user_with_all_sessions_is_rejected_and_others_still_write,
    LimitAbortsEntireRequest:
        exactly_once::read_that_exceeds_a_limit_aborts_its_transaction_on_all_nodes,
    UserNeedsPermissionForSettings:
        settings::auth_without_a_permission_has_the_same_result_after_a_reroute,
    PermissionsAreCheckedAtExecution: users::removed_user_can_do_nothing_at_a_lagging_node,
    PermissionsAreCheckedAtExecution: users::narrower_rules_apply_immediately_on_a_lagging_node,
    PatchFollowsItsPredecessor: reverts::patch_is_applied_only_once,
    PatchReplacesOnlyUnchangedKey:
        reverts::patch_overwrites_nothing_that_was_written_after_its_plan,
    PatchSetsOnlyUnchangedElement:
        reverts::patch_overwrites_nothing_that_was_written_after_its_plan,
    PatchInsertsBehindNeighbor: reverts::job_returns_to_its_place_although_workers_pop_meanwhile,
    BusyKeyIsEditedInPlace: reverts::busy_counter_and_queue_are_corrected_in_one_round,
    LatePatchIsTakenBack: reverts::patch_that_arrives_after_a_reset_is_taken_back,
    OtherUndoIsConflict: reverts::overlapping_undo_is_a_conflict,
    PopRemovesWhatItReturned:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
    WriteWithoutEffectIsRepeated:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
    ConditionMustAgree:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
    WatchedKeyIsConflict:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
    DrainedKeyIsConflict:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
    MisledScriptIsConflict:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
    OwnPatchIsNotRepeated:
        histories::undo_gives_the_data_without_the_mistakes_and_can_be_undone,
});

#[cfg(debug_assertions)]
const GATEWAY_CAUGHT_BY: &[caught::Case<GatewayRule>] = caught_by!(GatewayRule {
    ChunkIsSettledBeforeRetry: reroutes::write_whose_reply_is_lost_is_executed_once,
    ChunkIsSettledBeforeRetry: reroutes::late_copy_of_a_rerouted_write_is_not_executed,
    ChunkWaitsForEarlierReplies: reroutes::retried_read_does_not_see_the_write_after_it,
    SettledRepliesAreForwardedOnce:
        reroutes::pipeline_interrupted_between_replies_gets_each_reply_once,
    UnknownOutcomeClosesClient: reroutes::client_is_closed_if_no_node_has_the_reply_to_its_write,
    RerouteBreaksWatch: reroutes::transaction_aborts_if_its_watched_key_changed_before_a_reroute,
    RerouteReplaysQueuedCommands: reroutes::open_transaction_is_rerouted_with_its_commands,
    RerouteInvalidatesCache: reroutes::cache_keeps_no_old_value_if_its_invalidation_is_lost,
    TrackingClientUsesItsOwnUpstream:
        settings::read_before_hello_3_is_tracked_despite_a_concurrent_neighbor,
    InvalidationWaitsForResp3:
        settings::reroute_before_hello_3_invalidates_all_keys_after_the_hello,
    DefaultSettingIsNotReplayed: settings::losing_a_permission_has_the_same_result_after_a_reroute,
    LibraryInfoPrecedesAuth: settings::losing_a_permission_has_the_same_result_after_a_reroute,
    FailedUpstreamPausesOnlyItsKey: settings::failed_shared_upstream_does_not_pause_other_databases,
    BlockedCommandKeepsItsIds: reroutes::reader_gets_the_entry_that_was_added_during_its_reroute,
    ResumptionSkipsSeenFrames: reroutes::rerouted_subscriber_gets_each_message_once,
    VoidTransactionIsQueuedAgain:
        reroutes::transaction_is_executed_although_its_session_was_removed,
    SilentNodeGetsNoWrite:
        reroutes::write_is_not_executed_if_its_client_disconnects_while_all_stores_are_busy,
    StaleWriteNeverStarts: outages::write_that_waited_in_an_outage_never_starts,
    OutageCancelsHeldWrite: outages::write_that_a_node_held_in_an_outage_never_starts,
    SlowFailoverIsNoOutage: outages::write_sits_out_a_slow_failover,
    AbandonedPopIsPutBack: abandoned_pops::every_kind_of_pop_is_put_back_in_both_protocols,
    StandInOutlastsOutage:
        abandoned_pops::pop_of_a_client_that_the_gateway_closed_in_a_long_outage_is_put_back,
    OnlyPlainClientShares:
        reroutes::read_of_a_caching_client_is_tracked_despite_a_concurrent_neighbor,
    SharedUpstreamMatchesClientMode:
        reroutes::clients_of_different_databases_do_not_share_an_upstream,
    ClosedSharedUpstreamIsSettled:
        reroutes::shared_writes_are_executed_once_wherever_their_upstream_breaks,
    SettleSkipsRepliesOfOthers:
        reroutes::shared_writes_are_executed_once_wherever_their_upstream_breaks,
    ClientSettlesOnlyItsCommand: neighbors::reply_too_large_to_retain_does_not_affect_the_neighbor,
    ChunkIsKeptUntilAllRepliesArrive:
        shared_blocks::shared_pipelines_are_executed_once_wherever_their_upstream_breaks,
    OwnFrameWaitsForSwitch: multicasts::reply_does_not_overtake_an_earlier_message,
    OwnFrameWaitsForSwitch: short_cuts::multicast_changes_nothing_that_clients_see,
    MulticastFrameWaitsForSwitch:
        multicasts::multicast_does_not_overtake_the_messages_before_a_join,
    LostMulticastStopsPosition:
        multicasts::messages_arrive_once_wherever_the_multicast_connection_breaks,
    HeldCloseEndsSubscriber:
        multicasts::subscriber_that_is_killed_while_it_waits_for_a_switch_does_not_resume,
    SlowSubscriberLeavesMulticast: multicasts::backlog_of_a_slow_subscriber_stays_on_the_node,
    TentativeReplyIsHeld: tentative_reads::stale_reply_of_a_deposed_leader_is_discarded,
    RoundStartsAfterRead: tentative_reads::stale_reply_of_a_deposed_leader_is_discarded,
    RoundConfirmsOneBallot: tentative_reads::stale_reply_of_a_deposed_leader_is_discarded,
    FollowerConfirmsOnce: tentative_reads::follower_with_two_addresses_counts_once,
    RoundTimesOut: tentative_reads::read_is_repeated_at_the_leader_if_no_follower_replies,
    SlowRoundsAreAvoided: tentative_reads::slow_followers_stop_delaying_reads,
    RoundsNeedEnoughFollowers:
        tentative_reads::gateway_that_reaches_no_follower_lets_the_leader_confirm,
    OnlyPlainClientGetsTentativeReplies:
        tentative_reads::watch_survives_followers_that_do_not_reply,
    HangUpVoidsPostponedChunk: neighbors::postponed_write_is_void_if_its_client_has_disconnected,
    ReadPauseIsNotATimeout: neighbors::bulk_load_after_a_long_script_survives_a_half_close,
    HangUpInStallIsInDoubt:
        lossy_paths::write_is_in_doubt_if_its_client_has_closed_while_the_gateway_stalled,
    LossyPathIsLeft: lossy_paths::all_kinds_of_clients_leave_a_lossy_path_to_the_leader,
    WaitingClientLeavesLossyPath:
        lossy_paths::all_kinds_of_clients_leave_a_lossy_path_to_the_leader,
    LossOnAllPathsCausesNoReroute:
        lossy_paths::client_stays_at_the_leader_if_all_paths_lose_packets,
    LateInputDoesNotHideHangUp: neighbors::postponed_write_is_void_if_its_client_has_disconnected,
    PostponedClientIsRead: neighbors::postponed_write_is_void_if_its_client_has_disconnected,
    SettledSessionIsNotReused:
        reroutes::client_rerouted_alone_still_gets_the_outcome_of_its_shared_write,
});

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn every_mutant_is_caught_and_tests_pass_without_mutants() {
    caught::assert_all_caught(&Rule::ALL, CAUGHT_BY, break_rules);
    caught::assert_all_caught(&StoreRule::ALL, STORE_CAUGHT_BY, store::break_rules);
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn every_mutant_of_the_gateway_is_caught() {
    caught::assert_all_caught(&GatewayRule::ALL, GATEWAY_CAUGHT_BY, gateway_core::break_rules);
}
