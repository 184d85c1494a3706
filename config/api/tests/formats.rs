//! Checks this crate's types against the JSON that other releases read and write.

use api::{backup, backup_job, crash, service, start_error, status, users};
use test_support::samples::assert_round_trip;

#[test]
fn node_reports_keep_their_json_formats() {
    assert_round_trip::<status::NodeStatus>("node_status");
    assert_round_trip::<crash::CrashReport>("crash_report");
    assert_round_trip::<start_error::StartError>("start_error");
    assert_round_trip::<users::NodeUsers>("users");
}

#[test]
fn backups_keep_their_json_formats() {
    assert_round_trip::<backup::CheckedBackup>("checked_backup");
    assert_round_trip::<backup::Survey>("disk_survey");
    assert_round_trip::<backup::MergeReport>("merged_disks");
    assert_round_trip::<backup_job::Settings>("backup_settings");
    assert_round_trip::<backup_job::Report>("backup_report");
}

#[test]
fn gateways_and_monitors_keep_their_json_formats() {
    assert_round_trip::<service::Settings>("service_settings");
    assert_round_trip::<service::Access>("service_access");
    assert_round_trip::<service::Status>("service_status");
    assert_round_trip::<service::Delivery>("alert_delivery");
}
