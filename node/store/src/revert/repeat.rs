//! Repeats a later request on the twin, or finds that it cannot be repeated honestly.

use rules::rule;

use super::Reason;
use super::call::Call;
use super::twin::Twin;
use crate::apply::reply_words;
use crate::commands::{self, End, Watch};
use crate::keyspace::{DATABASES, LIBRARIES};
use crate::resp::number::parse_i64;
use crate::resp::{Command, CommandBuf, Reply, ReplyWriter};
use crate::state::{Db, Stop, Store, error};

/// How a write is repeated.
#[derive(Clone, Copy, PartialEq)]
enum Class {
    /// As it is, even if it found nothing to change.
    Plain,
    /// Its effect depends on what it finds, or it returns what it destroys. It must have the same
    /// reply on the twin.
    Conditional,
    /// It removes the elements that it really returned.
    Pop,
    /// It pushes as it really did.
    PushIfExists,
    /// It adds its entry under the ID that it really got.
    AddEntry,
    /// It replaces one key with data from others.
    Stores,
    /// It addresses elements by position, or moves a whole key.
    Unrepeatable,
}

fn class_of(call: &Call) -> Class {
    let has = |positions: std::ops::Range<usize>, options: &[&str]| {
        let mut words = call.command().words().take(positions.end).skip(positions.start);
        words.any(|word| options.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes())))
    };
    let bounds = || [2, 3].map(|position| parse_i64(call.word(position)).unwrap_or(0));
    match call.spec.name {
        "set" if has(3..usize::MAX, &["nx", "xx", "get", "ifeq", "ifne", "ifdeq", "ifdne"]) => {
            Class::Conditional
        }
        "zadd" | "geoadd" if has(2..5, &["nx", "xx"]) => Class::Conditional,
        "hsetex" if has(2..5, &["fnx", "fxx"]) => Class::Conditional,
        "msetex" if has(call.command().len().saturating_sub(3)..usize::MAX, &["nx", "xx"]) => {
            Class::Conditional
        }
        "delex" if call.command().len() > 2 => Class::Conditional,
        "setnx" | "msetnx" | "hsetnx" | "getset" | "getdel" | "hgetdel" | "delifeq" | "increx"
        | "linsert" | "xreadgroup" | "xclaim" | "xautoclaim" => Class::Conditional,
        "lpop" | "rpop" | "blpop" | "brpop" | "lmpop" | "blmpop" | "lmove" | "blmove"
        | "rpoplpush" | "brpoplpush" | "spop" | "smove" | "zpopmin" | "zpopmax" | "bzpopmin"
        | "bzpopmax" | "zmpop" | "bzmpop" => Class::Pop,
        "lpushx" | "rpushx" => Class::PushIfExists,
        "xadd" => Class::AddEntry,
        // A range that keeps a fixed number of elements is a cap. Any other one takes a batch.
        "ltrim" if !matches!(bounds(), [0, 0..=i64::MAX] | [i64::MIN..0, -1] | [0, -1]) => {
            Class::Unrepeatable
        }
        "zremrangebyrank" if !matches!(bounds(), [0, i64::MIN..0] | [0..=i64::MAX, -1]) => {
            Class::Unrepeatable
        }
        "lset" | "move" | "copy" | "renamenx" => Class::Unrepeatable,
        "pfmerge" if call.command().len() > 2 => Class::Unrepeatable,
        "rename" | "bitop" | "sort" | "georadius" | "georadiusbymember" => Class::Stores,
        name if name.ends_with("store") && name != "restore" => Class::Stores,
        _ => Class::Plain,
    }
}

/// Whether a command gives its keys the same values whatever they hold.
pub(super) fn overwrites_blindly(call: &Call) -> bool {
    matches!(call.spec.name, "set" | "setex" | "psetex" | "mset" | "del" | "unlink" | "delex")
        && class_of(call) == Class::Plain
        && !call.has_failed
}

fn end_of(word: &[u8]) -> End {
    if word.eq_ignore_ascii_case(b"left") { End::Left } else { End::Right }
}

/// The twin's reply to a call, if it is not the real one.
type Difference = Option<Vec<u8>>;

impl Twin {
    pub(super) fn concerns(&self, call: &Call) -> bool {
        let is_keyless = call.spec.keys.is_empty() && call.spec.is_write() && !call.spec.publishes;
        is_keyless
            || !self.tracked_keys(call).is_empty()
            || call.inner.iter().any(|call| self.concerns(call))
    }

    fn tracked_keys<'a>(&self, call: &'a Call) -> Vec<(u8, &'a [u8], bool)> {
        let mut keys = call.keys();
        keys.retain(|(db, key, _)| self.tracks(*db, key));
        keys
    }

    /// Makes conflicts of the tracked keys that a call writes.
    pub(super) fn add_conflicts(&mut self, call: &Call, reason: Reason) {
        for (db, key, _) in call.keys().into_iter().filter(|(.., is_read)| !is_read) {
            self.add_conflict_if_tracked(db, key, reason);
        }
    }

    /// Repeats the commands of one request. `actual` is the store after that request.
    pub(super) fn repeat_request(
        &mut self,
        actual: &Store,
        watches: &[Watch<&[u8]>],
        calls: &mut [Call],
    ) {
        if rule!(WatchedKeyIsConflict, calls.iter().any(|call| call.has_changed)) {
            for watch in watches {
                self.add_conflict_if_tracked(watch.db, watch.key, Reason::ReliedOnValue);
            }
        }
        self.misread.clear();
        for call in calls {
            match call.inner.is_empty() {
                true => _ = self.repeat(call),
                false => self.repeat_script(actual, call),
            }
        }
    }

    pub(super) fn repeat(&mut self, call: &Call) -> Difference {
        if call.spec.keys.is_empty() {
            self.repeat_for_all_keys(call);
            return None;
        }
        let class = class_of(call);
        // A request that reads data and then destroys it has not returned what only the twin has.
        if overwrites_blindly(call)
            || class == Class::Plain && call.spec.consumes() && !call.has_failed
        {
            for (db, key, _) in self.tracked_keys(call) {
                if rule!(DrainedKeyIsConflict, self.misread.contains(&(db, key.to_vec()))) {
                    self.add_conflict(db, key, Reason::ReliedOnValue);
                }
            }
        }
        let keys = self.tracked_keys(call);
        if keys.is_empty() {
            return None;
        }
        let has_all_keys = keys.len() == call.keys().len();
        // `has_changed` is also true if a command has only removed an expired key.
        let is_empty = matches!(
            &call.reply[..],
            b"_\r\n" | b"$-1\r\n" | b"*-1\r\n" | b"*0\r\n" | b"~0\r\n" | b":0\r\n"
        );
        let is_refused = match class {
            Class::Plain => {
                rule!(WriteWithoutEffectIsRepeated, false, instead_of = !call.has_changed)
            }
            Class::Stores => false,
            Class::Pop | Class::PushIfExists | Class::AddEntry => is_empty,
            Class::Conditional | Class::Unrepeatable => {
                !call.has_changed || (is_empty && call.spec.name == "xreadgroup")
            }
        };
        let reply = if call.spec.is_read() || call.has_failed || is_refused {
            // The client was told that nothing happened, so nothing does.
            let reply = self.run(call, call.command(), |_| false);
            if call.spec.name == "xreadgroup" && call.has_changed {
                for (_, key, _) in &keys {
                    let words =
                        [b"XGROUP", &b"CREATECONSUMER"[..], key, call.word(2), call.word(3)];
                    let _ = self.run(call, CommandBuf::of(words).as_command(), |_| true);
                }
            }
            let unknown = || Reply::error("ERR unknown").to_bytes(call.protocol).to_vec();
            Some(if has_all_keys { reply.unwrap_or_else(|error| error) } else { unknown() })
        } else {
            self.repeat_write(call, class).filter(|_| has_all_keys)
        };
        let difference = reply.filter(|reply| *reply != call.reply);
        if difference.is_some() && call.spec.is_read() {
            self.misread.extend(keys.iter().map(|(db, key, _)| (*db, key.to_vec())));
        }
        difference
    }

    /// Executes a command on the twin, and rolls it back unless `keeps` accepts its reply. Returns
    /// the reply, as `Err` if it was rolled back.
    fn run(
        &mut self,
        call: &Call,
        command: Command<'_>,
        keeps: impl FnOnce(&[u8]) -> bool,
    ) -> Result<Vec<u8>, Vec<u8>> {
        let (tracked, mut reply) =
            (self.tracked_keys(call), ReplyWriter::new(call.protocol, usize::MAX));
        let outcome = self.with_db(call.db, |Db { store, execution }| {
            store.atomically(|store| {
                let outcome = commands::run(store, execution, command, &mut reply);
                if let Err(Stop::Error(error)) = &outcome {
                    error.write(&mut reply);
                }
                outcome?;
                if keeps(reply.make_contiguous()) { Ok(()) } else { Err(error("ERR not kept")) }
            })
        });
        for key @ (db, name, _) in call.keys() {
            match tracked.contains(&key) {
                true => self.keep_tracking(db, name),
                // The command may have created it, without knowing its real value.
                false => self.forget(db, name),
            }
        }
        if outcome.is_ok() { Ok(reply.into_bytes()) } else { Err(reply.into_bytes()) }
    }

    /// Returns the twin's reply, if it has one of its own.
    fn repeat_write(&mut self, call: &Call, class: Class) -> Option<Vec<u8>> {
        let tracked = self.tracked_keys(call);
        self.note_usage(call, &tracked);
        let rewritten = match class {
            Class::Plain | Class::Conditional => call.command.clone(),
            Class::PushIfExists => {
                let words = call.command().words_after(1);
                CommandBuf::of(std::iter::once(&call.spec.name.as_bytes()[..5]).chain(words))
            }
            Class::AddEntry => {
                let id = reply_words(&call.reply).pop().unwrap_or_default();
                commands::xadd_with_id(call.command(), &id).expect("the command has succeeded")
            }
            Class::Pop if rule!(PopRemovesWhatItReturned, true) => {
                self.repeat_pop(call);
                return None;
            }
            Class::Pop => call.command.clone(),
            Class::Stores if self.overwrites_from_right_data(call) => {
                for (db, key, _) in tracked {
                    self.supersede(db, key);
                }
                return None;
            }
            Class::Stores | Class::Unrepeatable => {
                // A key that was made from wrong data is wrong too.
                for (db, key, _) in call.keys().into_iter().filter(|(.., is_read)| !is_read) {
                    self.add_conflict(db, key, Reason::Unrepeatable);
                }
                return None;
            }
        };
        let must_agree = rule!(ConditionMustAgree, class == Class::Conditional);
        let outcome = self.run(call, rewritten.as_command(), |it| !must_agree || it == call.reply);
        if outcome.is_err() && call.has_changed {
            let has_nx = call.command().words().skip(3).any(|it| it.eq_ignore_ascii_case(b"nx"));
            let reason = match (call.spec.name, has_nx) {
                ("setnx", _) | ("set", true) => Reason::NameTaken,
                _ if must_agree => Reason::ReliedOnValue,
                _ => Reason::WouldFail,
            };
            self.add_conflicts(call, reason);
        }
        Some(outcome.unwrap_or_else(|reply| reply))
    }

    /// Whether the only tracked key of a [`Class::Stores`] command is its destination.
    fn overwrites_from_right_data(&self, call: &Call) -> bool {
        let sources = call.spec.keys.iter().filter(|spec| !spec.access.starts_with("OW"));
        !sources.flat_map(|spec| spec.of(call.command())).any(|key| self.tracks(call.db, key))
    }

    fn note_usage(&mut self, call: &Call, tracked: &[(u8, &[u8], bool)]) {
        let (name, now_ms) = (call.spec.name, self.store.time_ms());
        for (db, key, _) in tracked.iter().filter(|(.., is_read)| !is_read) {
            let usage = self.usage_mut(*db, key);
            usage.written_ms = now_ms;
            // A hash may have counters beside other fields.
            let is_unaffected = name.contains("expire") || name.starts_with('h');
            usage.counts = usage.counts && is_unaffected
                || matches!(name, "incr" | "decr" | "incrby" | "decrby" | "hincrby");
            let is_trim = matches!(name, "xadd" | "xtrim");
            usage.is_capped |= is_trim && call.command().words().take(6).any(|it| it == b"~");
            if matches!(name, "lpush" | "lpushx" | "rpush" | "rpushx") {
                usage.note_push(if name.starts_with('l') { End::Left } else { End::Right });
            }
        }
    }

    fn repeat_pop(&mut self, call: &Call) {
        let (name, words) = (call.spec.name, reply_words(&call.reply));
        let mut words = Vec::from_iter(words.iter().map(|word| &word[..]));
        let names_key = name.ends_with("mpop")
            || name.starts_with("bz")
            || name.ends_with("pop") && name.starts_with('b');
        let key = if names_key { words.remove(0) } else { call.word(1) };
        let (from, to) = match name {
            "lmove" | "blmove" => (end_of(call.word(3)), Some(end_of(call.word(4)))),
            "rpoplpush" | "brpoplpush" => (End::Right, Some(End::Left)),
            "lmpop" | "blmpop" => {
                let position = call.keys().len() + if name == "lmpop" { 2 } else { 3 };
                (end_of(call.word(position)), None)
            }
            "lpop" | "blpop" => (End::Left, None),
            "rpop" | "brpop" => (End::Right, None),
            "spop" => return self.apply_to(call, key, b"SREM", &words),
            "smove" => {
                self.apply_to(call, key, b"SREM", &[call.word(3)]);
                return self.apply_to(call, call.word(2), b"SADD", &[call.word(3)]);
            }
            _ => {
                let members = Vec::from_iter(words.into_iter().step_by(2));
                return self.apply_to(call, key, b"ZREM", &members);
            }
        };
        // Push first, so that rotating a single item keeps the key's deadline.
        if let Some(to) = to.filter(|_| self.tracks(call.db, call.word(2))) {
            self.usage_mut(call.db, call.word(2)).note_push(to);
            let push = if to == End::Left { b"LPUSH" } else { b"RPUSH" };
            self.apply_to(call, call.word(2), push, &words);
        }
        for item in words {
            if !self.tracks(call.db, key) {
                return;
            }
            let hint = self.usage_mut(call.db, key).note_pop(from);
            // This fails if the twin's key has another type, so the item was never there.
            let found =
                self.with_db(call.db, |db| commands::remove_popped(db, key, (from, hint), item));
            self.usage_mut(call.db, key).popped_at = found.ok().flatten().unwrap_or(hint);
            self.keep_tracking(call.db, key);
        }
    }

    /// Executes a part of `call` that concerns only `key`.
    fn apply_to(&mut self, call: &Call, key: &[u8], name: &[u8], words: &[&[u8]]) {
        if self.tracks(call.db, key) {
            let command = CommandBuf::of([name, key].iter().chain(words));
            let has_failed = self.run(call, command.as_command(), |_| true).is_err();
            if has_failed && !name.ends_with(b"REM") {
                self.add_conflict(call.db, key, Reason::WouldFail);
            }
        }
    }

    /// Repeats a command for whole databases, or for the libraries of functions.
    fn repeat_for_all_keys(&mut self, call: &Call) {
        let database = |position| crate::spec::database(call.word(position)).unwrap_or(0);
        let (databases, is_repeatable) = match call.spec.name {
            _ if call.has_failed => return,
            "flushall" => (Vec::from_iter(0..DATABASES), true),
            "flushdb" => (vec![call.db], true),
            "swapdb" if database(1) != database(2) => (vec![database(1), database(2)], false),
            "function|flush" => (vec![LIBRARIES], true),
            "function|restore" => (vec![LIBRARIES], false),
            "function|delete" => return self.replace_library(call.word(2)),
            "function|load" => return self.replace_library(&reply_words(&call.reply).concat()),
            _ => return,
        };
        self.visit(|twin, db, key| {
            match is_repeatable {
                _ if !databases.contains(&db) => {}
                true => twin.supersede(db, key),
                false => twin.add_conflict(db, key, Reason::Unrepeatable),
            }
            true
        });
        for db in databases.into_iter().filter(|_| is_repeatable) {
            for key in std::mem::take(self.conflicts.of(db)).into_keys() {
                self.supersede(db, &key);
            }
        }
    }

    fn replace_library(&mut self, name: &[u8]) {
        if self.tracks(LIBRARIES, name) {
            self.supersede(LIBRARIES, name);
        }
    }
}

impl super::twin::Usage {
    fn note_push(&mut self, end: End) {
        self.workers_end = Some(if end == End::Left { End::Right } else { End::Left });
        self.has_pushes = true;
    }

    /// Returns where the last popped item was.
    fn note_pop(&mut self, end: End) -> usize {
        if !self.has_pushes {
            self.workers_end = Some(end);
        }
        self.popped_at
    }
}
