//! Tests users as part of the replicated state. `tests/redis/acl.rs` compares ACL rule behavior
//! with Redis.

use super::*;
use crate::activity::CallLog;
use crate::check_rules;
use crate::resp::{CommandBuf, Protocol, ReplyWriter};

const APPLYING: Applying = Applying { slot: 1, time_ms: 1, seed: 1 };

fn change_at(
    store: &mut Store,
    revision: u32,
    name: &str,
    change: UserChange,
) -> Result<(), UsersError> {
    let request = UsersRequest::Change { revision, name: name.to_owned(), change };
    store.apply_users_request(APPLYING, request.command().as_command())
}

/// Applies a change. If it adds a password, the result is that password's user ID.
fn change(store: &mut Store, name: &str, change: UserChange) -> UserId {
    change_at(store, store.users().revision(), name, change).expect("a valid change");
    UserId(store.users().revision())
}

fn addition(digest: u8, rules: &str) -> UserChange {
    UserChange::Add { digest: [digest; 32], rules: rules.to_owned() }
}

fn with_user(rules: &str) -> (Store, UserId) {
    let mut store = Store::new();
    let user_id = change(&mut store, "app", addition(1, rules));
    (store, user_id)
}

#[track_caller]
fn expect(store: &mut Store, user_id: UserId, line: &str, start: &str) {
    let (command, mut reply) =
        (CommandBuf::of(line.split(' ')), ReplyWriter::new(Protocol::Resp2, usize::MAX));
    store.apply_command(
        APPLYING,
        (Sender { user_id, db: 0 }, command.as_command()),
        &[],
        &CallLog::default(),
        &mut reply,
    );
    let reply = String::from_utf8(reply.into_bytes()).expect("the reply is UTF-8");
    assert!(reply.starts_with(start), "{reply}");
}

#[test]
fn users_are_hashed_and_survive_a_flush_and_a_snapshot() {
    let (mut store, app) = with_user("~a +@all");
    assert_ne!(store.state_hash(), with_user("~b +@all").0.state_hash());
    expect(&mut store, app, "FLUSHALL", "+OK");
    let mut store = reloaded(&store);
    expect(&mut store, app, "SET a 1", "+OK");
    expect(&mut store, app, "SET b 1", "-NOPERM");
    let mut loader = Loader::for_verification(store.snapshot_head(), store.version());
    store.snapshot_chunks(|chunk| loader.add(chunk)).expect("each chunk holds complete pieces");
    assert!(loader.finish().expect("a valid snapshot").users().of(app).is_some());
}

#[test]
fn removed_user_id_is_not_revived_by_a_late_request_or_name_reuse() {
    let (mut store, old) = with_user("~* +@all");
    change(&mut store, "app", UserChange::Remove);
    let mut store = reloaded(&store);
    let late = change_at(&mut store, 0, "app", addition(1, "~* +@all"));
    assert!(matches!(late, Err(UsersError::TryAgain(_))));
    let new = change(&mut store, "app", addition(1, "~* +@all"));
    expect(&mut store, old, "SET a 1", "-NOPERM");
    expect(&mut store, new, "SET a 1", "+OK");
}

#[test]
fn invalid_changes_leave_the_state_unchanged() {
    let (mut store, _) = with_user("");
    let before = store.state_hash();
    for (name, change) in [
        ("app", addition(2, "")),
        ("other", addition(1, "")),
        ("", addition(2, "")),
        ("other", UserChange::Remove),
        ("app", UserChange::DropOldPassword),
        ("app", UserChange::SetRules("nonsense".to_owned())),
    ] {
        assert!(matches!(change_at(&mut store, 1, name, change), Err(UsersError::Invalid(_))));
        assert_eq!(store.state_hash(), before);
    }
}

#[test]
fn error_names_the_invalid_rule_but_no_password() {
    for bad in ["+gett", "+@reed", "+select|0", "%X~a", "%~a", "on", "(+get)", "&c"] {
        let error = check_rules(&format!("&* +get {bad}")).unwrap_err();
        assert!(error.contains(bad.trim_start_matches('+')), "{error}");
    }
    assert!(!check_rules(">hunter2").unwrap_err().contains("hunter2"));
    assert!(check_rules("~* ~a").is_err() && check_rules(&"+get ".repeat(1_000)).is_err());
    assert_eq!(check_rules(" +GET\n ~a ").as_deref(), Ok("+GET ~a"));
}

#[test]
fn dropped_password_has_no_permissions() {
    let (mut store, app) = with_user("~a +@all");
    let rotated = change(&mut store, "app", UserChange::AddPassword([3; 32]));
    change(&mut store, "app", UserChange::DropOldPassword);
    expect(&mut store, app, "INCR a", "-NOPERM");
    expect(&mut store, rotated, "INCR a", ":1");
}

#[test]
fn transaction_with_one_forbidden_command_has_no_effect() {
    let (mut store, app) = with_user("~a +@all -select");
    expect(&mut store, app, "MULTI 0 2 INCR a 2 INCR b", "-EXECABORT");
    expect(&mut store, app, "MULTI 0 2 SELECT 1 2 INCR a", "-EXECABORT");
    expect(&mut store, app, "MULTI 0 2 INCR a", "*1\r\n:1");
}

/// Redis 7.0 checks the ACL only for the first `STORE` option of `GEORADIUS`, but writes to the key
/// of the last one. We must not have that bypass.
#[test]
fn repeated_options_and_option_like_names_cannot_hide_a_key() {
    let (mut store, app) = with_user("~s* +@all");
    for line in [
        "GEORADIUS s 0 0 1 m STORE s1 STORE other",
        "GEORADIUSBYMEMBER s m 1 m STORE storedist storedist other",
        "XREADGROUP COUNT 1 GROUP streams s streams other >",
        "SORT s STORE s1 STORE other",
    ] {
        expect(&mut store, app, line, "-NOPERM");
    }
}

#[test]
fn matching_acl_patterns_costs_steps() {
    let (mut store, app) = with_user("~*aaaaaaaab +@all");
    store.set_limits(Limits { steps_max: 50_000, ..Limits::default() });
    let key = "a".repeat(100_000);
    for line in [format!("DEL {key}"), format!("EVAL redis.acl_check_cmd('del',ARGV[1]) 0 {key}")] {
        expect(
            &mut store.clone(),
            app,
            &line,
            "-ERR the request was not executed, because it ran too long",
        );
    }
    expect(&mut store, UserId::OPEN, &format!("DEL {key}"), ":0");
}
