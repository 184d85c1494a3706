//! Transactions. This module defines the table entries for `MULTI` and the related commands, which
//! `data/transactions.rs` handles. It also decodes and executes a transaction, which is a single
//! command in the log.
//!
//! That command consists of `MULTI`, the number of watched keys, the watched keys and the queued
//! commands. Each watched key is encoded as its database, the key, and the last log slot that had
//! been applied when the client watched it. Each queued command is prefixed with its argument
//! count. `data/clients/queue.rs` encodes the queued commands, and [`Transaction::head`] encodes
//! everything before them.
//!
//! A client cannot forge such a command, because the node never proposes a client's `MULTI`.

use rules::rule;

use super::acl::ensure_permitted;
use super::execute::{check_reply, find, run, write_error};
use super::{ConnectionEffect, Handler, Spec, TransactionStep as Step};
use crate::activity::CallLog;
use crate::resp::number::parse_u64;
use crate::resp::{Command, CommandBuf, Reply, ReplyWriter};
use crate::spec::{database, keys};
use crate::state::{Execution, ORDINARY_STEPS, Outcome, Stop, Store, View};

const FLAGS: &str = "noscript loading stale fast allow_busy @transaction";
const EXEC_FLAGS: &str = "noscript loading stale skip_slowlog @transaction";

const MULTI: Spec = Spec::new("multi", 1, FLAGS, Handler::Transaction(Step::Multi));
const EXEC: Spec = Spec::new("exec", 1, EXEC_FLAGS, Handler::Transaction(Step::Exec));

pub(super) const COMMANDS: &[Spec] = &[
    MULTI,
    EXEC,
    Spec::new("discard", 1, FLAGS, Handler::Transaction(Step::Discard)),
    Spec::new("watch", -2, FLAGS, Handler::Transaction(Step::Watch))
        .keys_at(&[keys(1, -1, 1, "RO")]),
    Spec::new("unwatch", 1, FLAGS, Handler::Transaction(Step::Unwatch)),
];

/// The transaction aborts if `key` was changed after the log slot `slot`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch<K> {
    pub db: u8,
    pub key: K,
    pub slot: u64,
}

/// The reply to a queued local command, such as `PING`. Such commands are not written to the log.
#[derive(Clone, Debug)]
pub struct LocalReply {
    /// This command's position in the transaction, counting only the preceding commands that are
    /// written to the log.
    pub position: usize,
    pub reply: Reply,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Transaction<'a> {
    pub watches: Vec<Watch<&'a [u8]>>,
    pub commands: Vec<Command<'a>>,
}

impl<'a> Transaction<'a> {
    pub const NAME: &'static [u8] = b"MULTI";

    /// The reply to `EXEC` if none of the commands were executed.
    pub fn discard_error(reason: &str) -> Reply {
        Reply::error(format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    pub fn record_multi(log: &CallLog, db: u8) {
        log.note(MULTI.label(), (db, Command::decode(b"\x05\0\0\0multi")));
    }

    pub fn record_exec(log: &CallLog, db: u8) {
        log.note(EXEC.label(), (db, Command::decode(b"\x04\0\0\0exec")));
    }

    /// Encodes the part of the log command that precedes the queued commands.
    pub fn head(watches: &[Watch<impl AsRef<[u8]>>]) -> CommandBuf {
        let mut head = CommandBuf::of([Transaction::NAME, watches.len().to_string().as_bytes()]);
        for Watch { db, key, slot } in watches {
            head.push(db.to_string().as_bytes());
            head.push(key.as_ref());
            head.push(slot.to_string().as_bytes());
        }
        head
    }

    pub(super) fn unwatched_head() -> CommandBuf {
        CommandBuf::of([Transaction::NAME, b"0"])
    }

    /// Adds a queued command to an encoded transaction.
    pub(super) fn append(transaction: &mut CommandBuf, command: Command<'_>) {
        transaction.push(command.len().to_string().as_bytes());
        for word in command.words() {
            transaction.push(word);
        }
    }

    /// Decodes a transaction. Returns `None` if `command` is not a valid transaction.
    pub fn read(command: Command<'a>) -> Option<Transaction<'a>> {
        let mut words = command.words();
        (words.next()? == Transaction::NAME).then_some(())?;
        let mut watches = Vec::new();
        for _ in 0..parse_u64(words.next()?)? {
            let [db, key, slot] = words.words().ok()?;
            watches.push(Watch { db: database(db).ok()?, key, slot: parse_u64(slot)? });
        }
        let mut commands = Vec::new();
        while let Some(count) = words.next() {
            let count = usize::try_from(parse_u64(count)?).ok().filter(|count| *count > 0)?;
            commands.push(words.take_command(count)?);
        }
        Some(Transaction { watches, commands })
    }
}

/// Executes a transaction's commands in order, or none if a watched key was modified. As in Redis,
/// execution continues after a command fails. If a limit is exceeded, the caller rolls back all
/// commands.
///
/// Every node also executes the reads, because a read can exceed a limit. Otherwise `LRANGE`
/// followed by `DEL` could delete a list that the client never receives.
pub(super) fn execute(
    store: &mut Store,
    execution: &Execution,
    command: Command<'_>,
    local_replies: &[LocalReply],
    reply: &mut ReplyWriter,
) -> Outcome {
    // Reserve memory for the maximum number of queued commands. Each takes at least two arguments:
    // its argument count and its name.
    execution.budget().hold_items::<Command<'_>>(command.len() / 2)?;
    let Some(Transaction { watches, commands }) = Transaction::read(command) else {
        reply.error("ERR the log contains a transaction that cannot be read");
        return Ok(());
    };
    match ensure_all_permitted(View { store, execution }, &commands) {
        Err(Stop::Error(Reply::Error(reason))) => {
            Transaction::discard_error(&reason).write(reply);
            return Ok(());
        }
        outcome => outcome?,
    }
    for Watch { db, key, slot } in watches {
        let was_modified = store.was_changed_after(db, key, slot);
        if rule!(TouchedKeyAbortsTransaction, was_modified) {
            reply.null_array();
            return Ok(());
        }
    }
    reply.array(commands.len() + local_replies.len());
    let mut local_replies = local_replies.iter().peekable();
    let mut compaction = store.keyspace.begin_compaction();
    // Only the node serving the client has `local_replies`, so they must not count toward the size
    // limit, or nodes could disagree on whether it was exceeded.
    let mut reply_bytes = 0;
    for (position, command) in commands.iter().enumerate() {
        while let Some(earlier) = local_replies.next_if(|it| it.position <= position) {
            earlier.reply.write(reply);
        }
        // Top up the step budget for each command. A sequence of short commands always terminates,
        // so it need not be postponed for a dry run as a potentially endless request would be.
        if rule!(TransactionStepsAreRefilled, store.version() >= 3) {
            execution.budget().refill(ORDINARY_STEPS);
        }
        let start = reply.len_bytes();
        let room_bytes = store.reply_bytes_max() - reply_bytes;
        let outcome =
            reply.with_room(room_bytes, |reply| execute_one(store, execution, *command, reply));
        let should_continue = outcome.is_ok() || rule!(TransactionContinuesAfterError, true);
        match write_error(outcome, reply) {
            Err(Stop::Limit(limit)) if !rule!(LimitAbortsEntireRequest, true) => {
                reply.error(&store.limit_error(limit))
            }
            outcome => outcome?,
        }
        reply_bytes += reply.len_bytes() - start;
        check_reply(store, reply_bytes)?;
        store.keyspace.compact(&mut compaction);
        if !should_continue {
            break;
        }
    }
    for later in local_replies {
        later.reply.write(reply);
    }
    Ok(())
}

/// Checks all permissions up front. The ACL rules may have changed since the commands were queued,
/// and that must not leave a transaction partially executed.
fn ensure_all_permitted(view: View<'_>, commands: &[Command<'_>]) -> Outcome {
    if view.permissions().is_unrestricted() {
        return Ok(());
    }
    ensure_permitted(view, &EXEC, Command::default())?;
    for command in commands {
        ensure_permitted(view, find(view.store, *command)?, *command)?;
    }
    Ok(())
}

fn execute_one(
    store: &mut Store,
    execution: &Execution,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let spec = find(store, command)?;
    if spec.connection_effect != ConnectionEffect::Selects {
        return run(store, execution, command, reply);
    }
    execution.log().note(spec.label(), (execution.db.get(), command));
    execution.db.set(database(spec.arguments(command).word()?)?);
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Applying;

    impl Transaction<'_> {
        /// Encodes a complete log command.
        pub fn write(watches: &[Watch<Vec<u8>>], commands: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
            let head = Transaction::head(watches);
            let mut argv = Vec::from_iter(head.as_command().words().map(<[u8]>::to_vec));
            for command in commands {
                argv.push(command.len().to_string().into_bytes());
                argv.extend_from_slice(command);
            }
            argv
        }
    }

    fn apply(store: &mut Store, slot: u64, time_ms: u64, argv: &[Vec<u8>]) -> Reply {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        store.apply(Applying { slot, time_ms, seed: 0 }, &argv)
    }

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    fn run(store: &mut Store, slot: u64, time_ms: u64, line: &str) -> Reply {
        apply(store, slot, time_ms, &words(line))
    }

    /// Executes a transaction with one command per element of `lines`. The transaction has watched
    /// the key `k` since log slot 10.
    fn exec(store: &mut Store, slot: u64, time_ms: u64, lines: &[&str]) -> Reply {
        let commands: Vec<_> = lines.iter().map(|line| words(line)).collect();
        let watches = [Watch { db: 0, key: b"k".to_vec(), slot: 10 }];
        apply(store, slot, time_ms, &Transaction::write(&watches, &commands))
    }

    /// Executes a transaction that has watched `{t}k` since the log slot `since`.
    fn is_aborted(store: &mut Store, slot: u64, since: u64) -> bool {
        let watches = [Watch { db: 0, key: b"{t}k".to_vec(), slot: since }];
        let argv = Transaction::write(&watches, &[words("SET done 1")]);
        apply(store, slot, 1, &argv) == Reply::NullArray
    }

    #[test]
    fn writes_to_other_keys_with_same_hash_tag_do_not_abort() {
        let mut store = Store::new();
        for slot in 10..200 {
            run(&mut store, slot, 1, &format!("SET {{t}}{slot} v"));
        }
        assert!(!is_aborted(&mut store, 200, 5));
        run(&mut store, 201, 1, "FLUSHALL");
        assert!(is_aborted(&mut store, 202, 200));
        assert!(!is_aborted(&mut store, 203, 201));
    }

    #[test]
    fn all_commands_run_even_if_some_fail() {
        let mut store = Store::new();
        run(&mut store, 10, 1, "SET k x");
        let reply =
            exec(&mut store, 11, 1, &["SET a 1", "INCR k", "INCR a", "GET a", "NOSUCH", "PING"]);
        let Reply::Array(replies) = reply else { panic!("{reply:?}") };
        assert_eq!(replies[0], Reply::OK);
        assert!(replies[1].is_error());
        assert_eq!(replies[2..4], [Reply::Integer(2), Reply::bulk("2")]);
        assert!(replies[4].is_error() && replies[5].is_error());
    }

    /// PITFALLS 37: a transaction aborts if a watched key was modified in any way: by a write from
    /// the same or another client, by expiration, or by `FLUSHALL`. This includes a change made by
    /// an earlier command in the same log entry as the transaction.
    #[test]
    fn any_change_to_watched_key_aborts() {
        for touch in
            ["SET k x", "DEL k", "PEXPIRE k 1000", "RENAME k j", "FLUSHALL", "COPY j k REPLACE"]
        {
            let mut store = Store::new();
            run(&mut store, 9, 1, "MSET k v j v");
            assert_ne!(exec(&mut store, 11, 1, &["SET a 1"]), Reply::NullArray);
            run(&mut store, 12, 1, touch);
            assert_eq!(exec(&mut store, 12, 1, &["SET a 2"]), Reply::NullArray, "{touch}");
        }
        let mut store = Store::new();
        run(&mut store, 9, 1, "SET k v PX 100");
        assert_ne!(exec(&mut store, 11, 100, &["SET a 1"]), Reply::NullArray);
        assert_eq!(
            exec(&mut store, 12, 101, &["SET a 2"]),
            Reply::NullArray,
            "the watched key expired"
        );
    }

    #[test]
    fn out_of_memory_script_rolls_back_its_transaction() {
        let mut store = Store::new();
        run(&mut store, 9, 1, "SET a 1");
        store.set_limits(crate::Limits { data_bytes_max: 1 << 20, ..Default::default() });
        let script = "EVAL redis.call('set','b',1);redis.call('setrange','c',2000000,1) 0";
        assert_eq!(exec(&mut store, 11, 1, &["DEL a", script]).error_code(), Some("EXECABORT"));
        assert_eq!((store.peek(b"a"), store.len()), (&b"1"[..], 1));
    }

    #[test]
    fn no_op_writes_do_not_abort() {
        for line in
            ["SET k x NX", "PERSIST k", "DEL nosuch", "EXPIRE nosuch 1", "GETEX k", "SETNX k x"]
        {
            let mut store = Store::new();
            run(&mut store, 9, 1, "SET k v");
            run(&mut store, 11, 1, line);
            assert_ne!(exec(&mut store, 12, 1, &["SET a 1"]), Reply::NullArray, "{line}");
        }
        // The watched key does not exist, so `FLUSHALL` does not modify it and the transaction
        // runs. In a database with many keys, `FLUSHALL` would conservatively also mark missing
        // keys as modified.
        let mut store = Store::new();
        run(&mut store, 9, 1, "SET a v");
        run(&mut store, 11, 1, "FLUSHALL");
        assert_ne!(exec(&mut store, 12, 1, &["SET a 1"]), Reply::NullArray);
    }

    #[test]
    fn expired_key_aborts_even_during_long_expiry_sweep() {
        let mut store = Store::new();
        for index in 0..10_000 {
            run(&mut store, 9, 1, &format!("SET old{index} v PXAT 500"));
        }
        run(&mut store, 9, 1, "SET k v PXAT 501");
        assert_eq!(exec(&mut store, 11, 600, &["SET a 1"]), Reply::NullArray);
    }

    #[test]
    fn encoding_round_trips_and_invalid_input_is_rejected() {
        let watches = [
            Watch { db: 0, key: b"k".to_vec(), slot: 7 },
            Watch { db: 0, key: Vec::new(), slot: 0 },
        ];
        let commands = [words("SET a "), words("PING")];
        let argv = Transaction::write(&watches, &commands);
        let encoded = CommandBuf::of(&argv);
        let transaction =
            Transaction::read(encoded.as_command()).expect("an encoded transaction can be decoded");
        assert_eq!(transaction.watches[0], Watch { db: 0, key: &b"k"[..], slot: 7 });
        assert_eq!(transaction.commands[0], CommandBuf::of(["SET", "a", ""]).as_command());
        for cut in 0..argv.len() {
            let is_valid = Transaction::read(CommandBuf::of(&argv[..cut]).as_command()).is_some();
            assert_eq!(is_valid, [8, 12].contains(&cut), "{cut}");
        }
        for bad in ["MULTI x", "MULTI -1", "MULTI 0 0", "MULTI 0 9 a", "MULTI 1 16 k 1", "multi 0"]
        {
            assert_eq!(
                Transaction::read(CommandBuf::of(bad.split(' ')).as_command()),
                None,
                "{bad}"
            );
        }
    }
}
