//! Tests that `paxos-node diagnose` reports the reason for each failed start, and stops reporting
//! it after a repair. `ctl/e2e/tests/full/scenarios/failed_starts.rs` covers the reasons that need
//! another account or a mount.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use api::start_error::Reason;
use test_support::wait::blocking::eventually;

use crate::processes::Site;

#[test]
#[ignore = "slow"]
fn each_broken_data_directory_has_its_reason() {
    type Breakage = fn(&Site);
    let breakages: [(Reason, Breakage); 9] = [
        (Reason::Unformatted, |site| fs::remove_dir_all(file(site, 1, "")).unwrap()),
        (Reason::Corrupt, |site| fs::remove_file(file(site, 1, "identity")).unwrap()),
        (Reason::Corrupt, |site| fs::write(file(site, 1, "starts"), "").unwrap()),
        (Reason::Permissions, |site| {
            let mode = fs::Permissions::from_mode(0o644);
            fs::set_permissions(file(site, 1, "identity"), mode).unwrap();
        }),
        (Reason::Foreign, |site| {
            fs::copy(file(site, 2, "identity"), file(site, 1, "identity")).unwrap();
        }),
        (Reason::UnsupportedFormat, |site| {
            fs::write(file(site, 1, "skipped"), "\nversion 2\n").unwrap();
        }),
        (Reason::Other, |site| {
            fs::remove_dir_all(file(site, 1, "journal")).unwrap();
            std::os::unix::fs::symlink("unmounted/journal", file(site, 1, "journal")).unwrap();
        }),
        (Reason::Fenced, |site| fs::write(file(site, 1, "outvoted"), "").unwrap()),
        (Reason::Settings, |site| fs::write(file(site, 1, "../node.toml"), "x[").unwrap()),
    ];
    for (reason, breakage) in breakages {
        let site = Site::format();
        assert_eq!(site.diagnose(1), None);
        breakage(&site);
        assert_eq!(site.diagnose(1), Some(reason), "before starting");
        let (code, output) = site.start(1, &[]).wait_for_exit();
        assert_ne!(code, Some(0), "{output}");
        assert_eq!(site.diagnose(1), Some(reason), "{output}");
    }
}

#[test]
#[ignore = "slow"]
fn error_of_the_last_process_is_reported_until_a_start_succeeds() {
    let mut site = Site::format();
    let own_address = site.configs[0].listen.client;
    // This address is reserved for documentation, so no host has it.
    site.configs[0].listen.http = "192.0.2.1:7381".parse().unwrap();
    site.write_config(1);
    site.start(1, &[]).wait_for_exit();
    assert_eq!(site.diagnose(1), Some(Reason::AddressUnavailable));

    site.configs[0].listen.http = (own_address.ip(), 7400).into();
    site.write_config(1);
    let other_process = TcpListener::bind(own_address).unwrap();
    site.start(1, &[]).wait_for_exit();
    assert_eq!(site.diagnose(1), Some(Reason::PortInUse));

    drop(other_process);
    let node = site.start(1, &[]);
    eventually("node startup", || node.stderr_log().contains("node started").then_some(()));
    assert_eq!(site.diagnose(1), None);
}

fn file(site: &Site, id: usize, name: &str) -> std::path::PathBuf {
    site.configs[id - 1].data_dir.join(name)
}
