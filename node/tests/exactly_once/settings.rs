//! Tests that a gateway's client keeps its settings, permissions and address across upstream
//! connections.

use store::UserChange;

use super::reroutes::rig::{ADDRESS, Direction, Rig};
use super::users::{ALL, addition, change, password, with_user};

/// Each case lists commands that change a connection setting, the resulting `CLIENT INFO` field,
/// and whether restoring that setting on a new upstream connection requires a permission.
const SETTINGS: [(&str, &str, bool); 13] = [
    ("SELECT 1", " db=1 ", true),
    ("MULTI; SELECT 1; EXEC", " db=1 ", true),
    ("SELECT 1; SELECT 0", " db=0 ", false),
    ("CLIENT NO-EVICT ON", " flags=e ", true),
    ("CLIENT NO-EVICT ON; CLIENT NO-EVICT OFF", " flags=N ", false),
    ("CLIENT NO-TOUCH ON", " flags=T ", true),
    ("CLIENT NO-TOUCH ON; CLIENT NO-TOUCH off", " flags=N ", false),
    ("CLIENT TRACKING ON", " flags=t ", true),
    ("CLIENT TRACKING ON; CLIENT TRACKING OFF", " flags=N ", false),
    ("CLIENT SETNAME me", " name=me ", false),
    ("CLIENT SETINFO LIB-NAME mine", " lib-name=mine ", false),
    ("CLIENT SETINFO LIB-VER 7", " lib-ver=7 ", false),
    ("HELLO 3", " resp=3 ", false),
];
const ONLY_INFO: &str = "+client|info";

fn auth_command() -> String {
    format!("AUTH app {}", password(1))
}

fn rig_with_user(rules: &str) -> Rig {
    let mut rig = Rig::new();
    change(&mut rig.cluster, rig.leader, addition(1, rules));
    rig
}

#[track_caller]
fn assert_shown_before_and_after_a_reroute(rig: &mut Rig, field: &str) {
    let before = rig.ask("CLIENT INFO");
    rig.break_after(Direction::ToNode, 0);
    for info in [before, rig.ask("CLIENT INFO")] {
        assert!(info.contains(field), "{info:?} does not contain {field:?}");
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn losing_a_permission_has_the_same_result_after_a_reroute() {
    for (commands, field, needs_permission) in SETTINGS {
        let mut rig = rig_with_user(ALL);
        assert_eq!(rig.ask(&auth_command()), "+OK");
        rig.ask(commands);
        change(&mut rig.cluster, rig.leader, UserChange::SetRules(ONLY_INFO.into()));
        rig.replies();
        assert_eq!(rig.is_closed, needs_permission, "{commands}");
        if !needs_permission {
            assert_shown_before_and_after_a_reroute(&mut rig, field);
        }
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn auth_without_a_permission_has_the_same_result_after_a_reroute() {
    for (commands, field, needs_permission) in SETTINGS {
        let mut rig = rig_with_user(ONLY_INFO);
        rig.ask(commands);
        let reply = rig.ask(&auth_command());
        assert!(reply.starts_with(if needs_permission { "-NOPERM" } else { "+OK" }), "{commands}");
        assert_shown_before_and_after_a_reroute(&mut rig, field);
    }
}

#[test]
fn client_keeps_its_database_if_it_loses_only_other_permissions() {
    let mut rig = rig_with_user(ALL);
    rig.ask(&format!("{}; SELECT 1", auth_command()));
    change(&mut rig.cluster, rig.leader, UserChange::SetRules(format!("{ONLY_INFO} +select")));
    assert_shown_before_and_after_a_reroute(&mut rig, " db=1 ");
}

#[test]
fn direct_client_keeps_its_database_without_permission_to_select() {
    let (mut cluster, leader, _) = with_user(ALL);
    let client = cluster.client(leader);
    cluster.ask(leader, client, &format!("{}; SELECT 1", auth_command()));
    change(&mut cluster, leader, UserChange::SetRules(ONLY_INFO.into()));
    assert_eq!(cluster.ask(leader, client, &auth_command()), "+OK");
    assert!(cluster.ask(leader, client, "CLIENT INFO").contains(" db=1 "));
}

#[test]
#[ignore = "slow"]
pub(crate) fn read_before_hello_3_is_tracked_despite_a_concurrent_neighbor() {
    for (options, caching) in
        [("ON", None), ("ON OPTOUT", None), ("ON OPTIN", Some("CLIENT CACHING YES"))]
    {
        let mut rig = Rig::new();
        rig.ask_both("PING", &format!("CLIENT TRACKING {options}"));
        // Warm up: if these clients could share an upstream connection, the first pair of reads
        // would only open it.
        rig.ask_both("GET nothing", "GET a");
        if let Some(command) = caching {
            rig.send(command);
            rig.step();
        }
        rig.ask_both("GET nothing", "GET b");
        assert!(!rig.ask("HELLO 3").contains("invalidate"), "{options}");
        rig.ask_directly("INCR b");
        assert_eq!(rig.replies(), ">2 $invalidate *1 $b", "{options}");
    }
}

#[test]
pub(crate) fn reroute_before_hello_3_invalidates_all_keys_after_the_hello() {
    for (commands, is_invalidated) in [
        ("HELLO 3", true),
        ("CLIENT TRACKING OFF; CLIENT TRACKING ON; HELLO 3", false),
        ("RESET; HELLO 3", false),
    ] {
        let mut rig = Rig::new();
        rig.ask("CLIENT TRACKING ON; GET n");
        rig.break_after(Direction::ToNode, 0);
        assert_eq!(rig.ask("PING"), "+PONG");
        assert_eq!(rig.ask(commands).ends_with(">2 $invalidate _"), is_invalidated, "{commands}");
        assert_eq!(rig.ask("PING"), "+PONG");
    }
}

#[test]
pub(crate) fn failed_shared_upstream_does_not_pause_other_databases() {
    let mut rig = Rig::new();
    rig.add_worker("SELECT 1");
    rig.add_worker("SELECT 1");
    rig.ask_both("PING", "PING");
    // The first time that two clients read concurrently, the gateway only opens their shared
    // upstream connection. It is used from the next reads on.
    rig.send_as_workers("GET k");
    rig.replies();
    rig.break_after(Direction::ToNode, 0);
    rig.send_as_workers("GET k");
    rig.step();
    assert_eq!(rig.shared_count(), 2);
    rig.ask_both("GET k", "GET k");
    rig.ask_both("GET k", "GET k");
    assert_eq!(rig.shared_count(), 4);
}

#[test]
fn operator_finds_a_client_by_its_address() {
    let mut rig = Rig::new();
    let field = format!(" addr={ADDRESS} ");
    assert!(rig.ask_directly("CLIENT LIST").contains(&field));
    // In this rig, `CLIENT KILL` only counts the matching clients and does not close them.
    assert_eq!(rig.ask_directly(&format!("CLIENT KILL ADDR {ADDRESS}")), ":1");
    assert_shown_before_and_after_a_reroute(&mut rig, &field);
}

#[test]
fn slow_log_shows_the_address_on_a_dedicated_upstream_and_the_user_on_a_shared_one() {
    for command in ["GET k", "INCR k"] {
        let mut rig = rig_with_user(ALL);
        rig.ask_both(&auth_command(), &auth_command());
        assert_eq!(rig.ask_directly("CONFIG SET slowlog-log-slower-than 0"), "+OK");
        rig.ask(command);
        assert!(rig.ask_directly("SLOWLOG GET 1").contains(ADDRESS), "{command}");
        rig.ask_both(command, command);
        rig.ask_both(command, command);
        assert!(rig.ask_directly("SLOWLOG GET 1").ends_with("$gateway-shared:app"), "{command}");
    }
}
