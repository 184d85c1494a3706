//! The table entries of `MULTI` and its relatives, which `data/transactions.rs` handles. This file
//! also decodes and executes a transaction, which is one command in the log.
//!
//! `data/clients/queue.rs` encodes the queued commands, and [`Transaction::head`] encodes
//! what is before them. The command consists of `MULTI`, the number of watched keys, the watched
//! keys, and the queued commands. Each watched key has its database before it, and behind it the last log
//! slot that was applied when the client watched the key. Each queued command begins with the number of its
//! arguments. The node never proposes the `MULTI` of a client, so a client cannot write such a
//! command into the log.

use rules::rule;

use super::execute::{find, run, write_error};
use super::{ConnectionEffect, Handler, Spec, TransactionStep as Step, carried};
use crate::activity::CallLog;
use crate::resp::number::parse_u64;
use crate::resp::{Command, CommandBuf, Reply, ReplyWriter};
use crate::spec::{database, keys};
use crate::state::{Execution, MemoryIsFull, Outcome, STEPS_MAX, Store};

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

/// The reply to a queued command that needs no store, such as `PING`. It is not in the log.
#[derive(Clone, Debug)]
pub struct Answered {
    /// The number of commands in the log that were queued before this one.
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

    /// The reply to `EXEC` if none of the commands was executed.
    pub fn discarded(because: &str) -> Reply {
        Reply::error(format!("EXECABORT Transaction discarded because of: {because}"))
    }

    pub fn note_multi(log: &CallLog, db: u8) {
        log.note(MULTI.label(), (db, Command::decode(b"\x05\0\0\0multi")));
    }

    pub fn note_exec(log: &CallLog, db: u8) {
        log.note(EXEC.label(), (db, Command::decode(b"\x04\0\0\0exec")));
    }

    /// Encodes the log command up to its queued commands.
    pub fn head(watches: &[Watch<impl AsRef<[u8]>>]) -> CommandBuf {
        let mut head = CommandBuf::of([Transaction::NAME, watches.len().to_string().as_bytes()]);
        for Watch { db, key, slot } in watches {
            head.push(db.to_string().as_bytes());
            head.push(key.as_ref());
            head.push(slot.to_string().as_bytes());
        }
        head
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

/// Executes all commands of a transaction in order. Executes none of them if a watched key was
/// changed, or if they exceed the memory limit together.
pub(super) fn execute(
    store: &mut Store,
    execution: &Execution,
    command: Command<'_>,
    answered: &[Answered],
    reply: &mut ReplyWriter,
) {
    let Some(Transaction { watches, commands }) = Transaction::read(command) else {
        return reply.error("ERR the log contains a transaction that cannot be read");
    };
    for Watch { db, key, slot } in watches {
        let touched = store.was_changed_after(db, key, slot);
        if rule!(TouchedKeyAbortsTransaction, touched) {
            return reply.null_array();
        }
    }
    let grows =
        |it: &Command<'_>| find(store, *it).is_ok_and(|spec| carried(spec, *it).0.may_add_data());
    let may_grow = commands.iter().any(grows);
    let mut run = |store: &mut Store| execute_all(store, execution, &commands, answered, reply);
    // Only full memory can undo a transaction. Without this risk, each command frees its old values.
    let outcome = if may_grow { store.atomically(run) } else { run(store) };
    if outcome.is_err() {
        reply.truncate(0);
        Transaction::discarded(MemoryIsFull::TEXT).write(reply);
    }
}

/// Continues after the error of a command, as in Redis.
fn execute_all(
    store: &mut Store,
    whole: &Execution,
    commands: &[Command<'_>],
    answered: &[Answered],
    reply: &mut ReplyWriter,
) -> Outcome {
    reply.array(commands.len() + answered.len());
    let mut answered = answered.iter().peekable();
    let mut reads = Reads { bytes_left: store.reply_bytes_max(), steps_left: STEPS_MAX };
    for (position, command) in commands.iter().enumerate() {
        while let Some(earlier) = answered.next_if(|it| it.position <= position) {
            earlier.reply.write(reply);
        }
        let outcome = execute_one(store, whole, *command, &mut reads, reply);
        let continues = outcome.is_ok() || rule!(TransactionContinuesAfterError, true);
        write_error(outcome, reply)?;
        store.check_memory()?;
        if !continues {
            break;
        }
    }
    for later in answered {
        later.reply.write(reply);
    }
    Ok(())
}

/// What all replies and all reads of a transaction may still need. It never affects a write.
struct Reads {
    bytes_left: usize,
    steps_left: usize,
}

fn execute_one(
    store: &mut Store,
    whole: &Execution,
    command: Command<'_>,
    reads: &mut Reads,
    reply: &mut ReplyWriter,
) -> Outcome {
    let spec = find(store, command)?;
    let steps_max = if spec.is_read() { reads.steps_left } else { store.steps_for_write() };
    let execution = whole.inner(whole.db.get(), steps_max);
    if spec.connection_effect == ConnectionEffect::Selects {
        whole.log.note(spec.label(), (whole.db.get(), command));
        whole.db.set(database(spec.arguments(command).word()?)?);
        reply.ok();
        return Ok(());
    }
    let (start, is_read) = (reply.len_bytes(), spec.is_read());
    /// Shorter replies, such as `OK`, are never left out.
    const SHORT_BYTES: usize = 32;
    let bytes_max = reads.bytes_left.max(SHORT_BYTES);
    // A read changes nothing. Skip it if its reply is not needed or would be too long.
    let is_skipped = is_read && (reply.room_bytes() == 0 || reads.bytes_left == 0);
    if !is_skipped {
        let outcome = reply.with_room(bytes_max, |reply| run(store, &execution, command, reply));
        if is_read {
            reads.steps_left = execution.steps_left();
        } else {
            store.end_write(&execution, steps_max);
        }
        outcome?;
    }
    let bytes = reply.len_bytes() - start;
    if is_skipped || bytes > bytes_max {
        let code = if is_read { "ERR" } else { "EXECDONE executed, but" };
        reply.truncate(start);
        reply.error(&format!(
            "{code} this reply is left out, because the replies of this transaction are longer \
             than {} bytes",
            store.reply_bytes_max()
        ));
    }
    reads.bytes_left = reads.bytes_left.saturating_sub(bytes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Protocol;
    use crate::state::Applying;

    impl Transaction<'_> {
        /// Encodes a whole log command.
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

    /// Executes a transaction with one command in each line. It watches the key `k` since slot 10.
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
    fn changes_of_keys_with_the_same_tag_abort_no_transaction() {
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
    fn it_is_carried_out_whole_with_its_errors() {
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

    /// PITFALLS 67: a short transaction asks for gigabytes of replies. The node that answers the
    /// client builds only a limited part of them, and the other nodes build none. All nodes execute
    /// the same writes.
    #[test]
    fn replies_are_limited_and_writes_are_not() {
        let mut asked = Store::new();
        let mut other = Store::new();
        let value = vec![b'v'; 1 << 20];
        for store in [&mut asked, &mut other] {
            apply(store, 10, 1, &[b"SET".to_vec(), b"big".to_vec(), value.clone()]);
        }
        let mut commands = vec![words("GET big"); 100];
        commands.extend([words("GETEX big PX 99"), words("INCR n")]);
        let argv = Transaction::write(&[], &commands);
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let applying = Applying { slot: 11, time_ms: 1, seed: 0 };
        let Reply::Array(replies) = asked.apply(applying, &argv) else { panic!() };
        assert_eq!(replies.len(), commands.len(), "every command has its reply");
        let whole = replies.iter().filter(|reply| matches!(reply, Reply::Bulk(_))).count();
        assert_eq!(whole, 64);
        assert!(matches!(&replies[99], Reply::Error(text) if text.starts_with("ERR ")));
        assert!(matches!(&replies[100], Reply::Error(text) if text.starts_with("EXECDONE ")));
        assert_eq!(replies[101], Reply::Integer(1));
        let (command, mut unwanted) = (CommandBuf::of(argv), ReplyWriter::new(Protocol::Resp2, 0));
        other.apply_command(
            applying,
            (0, command.as_command()),
            &[],
            &CallLog::default(),
            &mut unwanted,
        );
        assert_eq!(unwanted.into_bytes(), b"");
        assert_eq!(asked.state_hash(), other.state_hash());
    }

    /// PITFALLS 37: a transaction aborts if a watched key was changed in any way: by a write of the
    /// same or another client, by expiry, or by `FLUSHALL`. Even a change by an earlier command in
    /// the transaction's own log entry counts.
    #[test]
    fn any_touch_of_a_watched_key_aborts() {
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
        assert_eq!(exec(&mut store, 12, 101, &["SET a 2"]), Reply::NullArray, "its time has come");
    }

    #[test]
    fn script_without_memory_undoes_its_transaction() {
        let mut store = Store::new();
        run(&mut store, 9, 1, "SET a 1");
        store.set_limits(crate::Limits { data_bytes_max: 1 << 20, ..Default::default() });
        let script = "EVAL redis.call('set','b',1);redis.call('setrange','c',2000000,1) 0";
        assert_eq!(exec(&mut store, 11, 1, &["DEL a", script]).error_code(), Some("EXECABORT"));
        assert_eq!((store.peek(b"a"), store.len()), (&b"1"[..], 1));
    }

    /// Every node applies the entry, also after each restart. So its time must not grow with the number of
    /// its endless scripts.
    #[test]
    fn endless_scripts_share_the_steps_of_their_entry() {
        let mut store = Store::new();
        let lines = [&["EVAL repeat--\nuntil(false) 0"; 200][..], &["INCR n"]].concat();
        let Reply::Array(replies) = exec(&mut store, 11, 1, &lines) else { panic!() };
        assert!(replies[..200].iter().all(Reply::is_error));
        assert_eq!(replies[200], Reply::Integer(1));
        assert!((STEPS_MAX..3 * STEPS_MAX).contains(&store.entry_steps), "{}", store.entry_steps);
    }

    #[test]
    fn what_changes_nothing_touches_nothing() {
        for line in
            ["SET k x NX", "PERSIST k", "DEL nosuch", "EXPIRE nosuch 1", "GETEX k", "SETNX k x"]
        {
            let mut store = Store::new();
            run(&mut store, 9, 1, "SET k v");
            run(&mut store, 11, 1, line);
            assert_ne!(exec(&mut store, 12, 1, &["SET a 1"]), Reply::NullArray, "{line}");
        }
        // The watched key does not exist, so `FLUSHALL` does not change it, and the transaction is
        // executed. In a hash slot with many keys, `FLUSHALL` would mark missing keys as changed
        // too.
        let mut store = Store::new();
        run(&mut store, 9, 1, "SET a v");
        run(&mut store, 11, 1, "FLUSHALL");
        assert_ne!(exec(&mut store, 12, 1, &["SET a 1"]), Reply::NullArray);
    }

    #[test]
    fn an_expired_key_of_a_long_sweep_aborts_too() {
        let mut store = Store::new();
        for index in 0..10_000 {
            run(&mut store, 9, 1, &format!("SET old{index} v PXAT 500"));
        }
        run(&mut store, 9, 1, "SET k v PXAT 501");
        assert_eq!(exec(&mut store, 11, 600, &["SET a 1"]), Reply::NullArray);
    }

    #[test]
    fn it_reads_back_and_nonsense_is_refused() {
        let watches = [
            Watch { db: 0, key: b"k".to_vec(), slot: 7 },
            Watch { db: 0, key: Vec::new(), slot: 0 },
        ];
        let commands = [words("SET a "), words("PING")];
        let argv = Transaction::write(&watches, &commands);
        let whole = CommandBuf::of(&argv);
        let transaction = Transaction::read(whole.as_command()).expect("our own");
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
