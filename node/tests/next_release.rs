//! Tests with real processes from two releases. The newer release supports one more store version
//! (simulated with `PAXOS_STORE_VERSION` in a debug build).
//!
//! The store version defines how commands change the data, so all members must use the same one. A
//! cluster switches to a new version only when every member supports it. A binary that does not
//! support it stops before the first slot with the new version.
//!
//! Run these tests with `cargo test -p node --test node next_release`.

use crate::processes::{Process, Site};
use test_support::wait::blocking::until;

const CURRENT: u64 = store::STORE_VERSION_NEWEST as u64;
const NEXT: u64 = CURRENT + 1;

/// Sends the request to raise the store version to every node, because only the leader executes it.
/// Retries until a node replies with `wanted`.
#[track_caller]
fn raise(site: &Site, wanted: &str) {
    let words = ["admin", "member", "settings", "--store-version", &NEXT.to_string()];
    let mut reply_text = String::new();
    until(wanted, || {
        (1..=3).any(|id| {
            let reply = site.run_command(id, &words);
            reply_text = String::from_utf8([reply.stdout, reply.stderr].concat()).unwrap();
            reply_text.contains(wanted)
        })
    });
}

/// Returns the store version in effect, as reported by the node's `/status` endpoint.
fn in_effect(site: &Site, id: u32) -> Option<u64> {
    let status = site.run_command(id, &["get", "/status"]).stdout;
    let status: serde_json::Value = serde_json::from_slice(&status).ok()?;
    status["configuration"]["store_version"].as_u64()
}

#[test]
fn store_version_is_raised_when_all_members_support_it() {
    let site = Site::format();
    let newer = [("PAXOS_STORE_VERSION", &NEXT.to_string()[..])];
    let _upgraded = [site.start(1, &newer), site.start(2, &newer)];
    let old: Process = site.start(3, &[]);
    raise(&site, &format!("n3 supports store versions up to {CURRENT}, not {NEXT}"));
    until("the current version on all nodes", || {
        (1..=3).all(|id| in_effect(&site, id) == Some(CURRENT))
    });
    let rejection = format!(
        "-ERR 'setnext' needs store version {NEXT}, but the cluster has version {CURRENT}: update \
         all nodes, then run `paxosctl up --finish`"
    );
    assert!(site.any_replies_with("SETNEXT k\r\n", &rejection));

    drop(old);
    let upgraded = site.start(3, &newer);
    raise(&site, "\"configuration\"");
    until("the next version on all nodes", || (1..=3).all(|id| in_effect(&site, id) == Some(NEXT)));
    until("the new command", || site.any_replies_with("SETNEXT next\r\n", "+OK"));
    until("its effect", || site.has("next"));

    // An operator restarts n3 with the older release. It must exit, because it does not support the
    // new store version.
    drop(upgraded);
    let (code, output) = site.start(3, &[]).wait_for_exit();
    assert_eq!(code, Some(1), "{output}");
    let words =
        format!("requires store version {NEXT}, but this release supports only up to {CURRENT}");
    assert!(output.contains(&words), "{output}");
    let _upgraded = site.start(3, &newer);
    until("n3 again", || in_effect(&site, 3) == Some(NEXT));
}
