//! Checks the JSON that `paxosctl` from another release may read from a host or a status page.

use test_support::samples::assert_round_trip;

#[test]
fn files_on_hosts_keep_their_json_formats() {
    assert_round_trip::<deploy::discovery::history::History>("history");
    assert_round_trip::<deploy::remote::audit::Entry>("audit_entry");
    assert_round_trip::<paxos_host::protocol::Holder>("lock_holder");
}

#[test]
fn cluster_status_keeps_its_json_format() {
    assert_round_trip::<monitoring::health::ClusterStatus>("cluster_status");
}
