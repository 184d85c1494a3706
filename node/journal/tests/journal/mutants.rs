//! Mutation tests: checks that the other tests in this directory can find bugs. The list below
//! names one test for each journal rule. A debug build breaks the rules on purpose, one at a time.
//! If the named test still passes, the rule is not covered.
//!
//! `cargo test -p journal --test journal mutant -- --nocapture` prints each rule and the test that
//! fails when it is broken.

#[macro_use]
#[path = "../../../tests/broken_rules/caught.rs"]
mod caught;

use journal::{Rule, break_rules};

use crate::{corruption, crashes, full, skipping, unsynced};

const CAUGHT_BY: &[caught::Case<Rule>] = caught_by!(Rule {
    GroupBelongsToItsSegment: unsynced::old_groups_in_a_recycled_file_never_reappear,
    CorruptSyncedGroupIsError:
        corruption::corrupt_synced_group_is_an_error_and_corrupt_last_group_is_discarded,
    ClosedSegmentIsIntact: corruption::corruption_anywhere_in_a_closed_segment_is_an_error,
    RecordsBeforeCorruptionAreNotRead:
        skipping::record_is_not_read_if_a_lost_one_may_have_replaced_it,
    CorruptSegmentWaitsForItsLabels:
        skipping::corrupt_segment_stays_until_its_lost_labels_are_trimmed,
    CorruptionStaysKnown: skipping::corruption_just_before_an_incomplete_write_is_rejected,
    EchoOfSealStays: skipping::lost_last_sector_is_detected_after_a_seal_is_echoed,
    TornWriteIsDiscarded: unsynced::journal_opens_after_a_crash_with_any_subset_of_unsynced_blocks,
    UnreadableEndIsError: skipping::unreadable_sector_loses_no_more_than_an_overwritten_one,
    OnlyUnreadableSectorIsLost: skipping::unreadable_sector_loses_no_more_than_an_overwritten_one,
    UnreadableSectorIsReplaced: skipping::journal_writes_over_unreadable_sectors,
    SegmentBelongsToItsOwner: skipping::segment_of_another_owner_is_never_replayed,
    RemovedSegmentGetsNoRecords: skipping::groups_after_the_loss_of_the_active_segment_are_durable,
    DetectedCorruptionIsReported: skipping::failed_read_reports_its_segment_once,
    DiscardedGroupsAreErased:
        unsynced::journal_opens_after_a_crash_with_any_subset_of_unsynced_blocks,
    UncertainEndIsRewritten: crashes::failed_sync_is_final_and_reopening_rewrites_its_groups,
    SegmentNameIsSynced: crashes::synced_groups_survive_a_crash_after_each_disk_operation,
    FailedSyncIsFinal: crashes::failed_sync_is_final_and_reopening_rewrites_its_groups,
    FullDiskIsTemporary: full::journal_continues_after_the_disk_was_full_in_any_write,
});

#[test]
fn every_mutant_is_caught_and_tests_pass_without_mutants() {
    caught::assert_all_caught(&Rule::ALL, CAUGHT_BY, break_rules);
}
