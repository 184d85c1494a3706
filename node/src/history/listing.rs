//! Filters the steps of a replay, and prints the writes that match.

use std::io;

use anyhow::Result;
use api::format::printable;
use api::history::{Effect, Filter, Key, Output, Point, Request, Write};
use store::activity::CallLog;
use store::apply::Patch;
use store::commands::Transaction;
use store::resp::{Command, glob};
use store::{AuditedChanges, KeyEffect, Store, UserId, Users};

/// A write with more keys is printed in several lines, because a flush may have millions.
const LINE_KEYS_MAX: usize = 1_000;

pub(super) fn print(out: &mut impl io::Write, line: &impl serde::Serialize) -> Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    Ok(writeln!(out)?)
}

/// A request that a step has executed.
pub(super) struct Executed<'a> {
    pub(super) user_id: UserId,
    pub(super) command: Command<'a>,
    pub(super) log: CallLog,
}

impl Executed<'_> {
    /// Returns the name of its user, or of the operator if it is a patch.
    pub(super) fn user(&self, users: &Users) -> String {
        let name = || users.of(self.user_id).map_or("default", |user| &user.name).to_owned();
        printable(Patch::read(self.command).map_or_else(name, |patch| patch.operator).as_bytes())
    }

    pub(super) fn name(&self) -> String {
        printable(self.command.name()).to_ascii_uppercase()
    }

    /// Whether it has one of the filter's users and commands.
    pub(super) fn matches(&self, filter: &Filter, users: &Users) -> bool {
        let Filter { users: names, commands, .. } = filter;
        // The name of a subcommand, such as `function|flush`, also matches its command.
        let is_named = |name: &str| {
            let parent = name.split('|').next().unwrap_or(name);
            commands
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name) || it.eq_ignore_ascii_case(parent))
        };
        (names.is_empty() || names.contains(&self.user(users)))
            && (commands.is_empty()
                || is_named(&self.name())
                || self.log.command_names().into_iter().any(is_named))
    }

    /// Whether it has handed elements to its client, and removed nothing else.
    fn only_pops(&self) -> bool {
        let names = self.log.command_names();
        !names.is_empty()
            && names.iter().all(|name| name.contains("pop") || name.ends_with("lmove"))
    }
}

pub(super) struct Listing<'a> {
    filter: &'a Filter,
    /// False until the replay reaches the start of the time range.
    is_recording: bool,
    has_printed: bool,
}

impl<'a> Listing<'a> {
    pub(super) fn new(filter: &'a Filter) -> Listing<'a> {
        Listing { filter, is_recording: false, has_printed: false }
    }

    pub(super) fn begin_entry(&mut self, store: &mut Store, time_ms: u64) {
        if !self.is_recording && time_ms >= self.filter.since_ms {
            self.is_recording = true;
            store.take_audit();
        }
    }

    pub(super) fn take_has_printed(&mut self) -> bool {
        std::mem::take(&mut self.has_printed)
    }

    /// Prints what the last step did. The keys that expired in it are a separate write, because
    /// they are not the doing of its user.
    pub(super) fn add(
        &mut self,
        store: &mut Store,
        (point, time_ms): (Point, u64),
        executed: Option<Executed<'_>>,
        out: &mut impl io::Write,
    ) -> Result<()> {
        if !self.is_recording {
            return Ok(());
        }
        let users = store.users().clone();
        let changes = store.take_audit();
        if changes.is_empty() {
            return Ok(());
        }
        let write = Write {
            point,
            time_ms,
            request: None,
            keys: Vec::new(),
            omitted_keys: 0,
            lost_bytes: 0,
        };
        if self.filter.users.is_empty() && self.filter.commands.is_empty() {
            self.print(&changes, write.clone(), None, out)?;
        }
        match executed.filter(|it| it.matches(self.filter, &users)) {
            Some(executed) => self.print(&changes, write, Some((&executed, &users)), out),
            None => Ok(()),
        }
    }

    fn matches_key(&self, key: &[u8], effect: KeyEffect) -> bool {
        let Filter { patterns, only_removed, .. } = self.filter;
        let matches =
            |it: &String| glob::matches(it.as_bytes(), key, &mut { usize::MAX }) == Ok(true);
        !(*only_removed && effect == KeyEffect::Written)
            && (patterns.is_empty() || patterns.iter().any(matches))
    }

    /// Prints the matching keys of the `request`, or without one, the matching keys that expired.
    fn print(
        &mut self,
        changes: &AuditedChanges<'_>,
        mut write: Write,
        request: Option<(&Executed<'_>, &Users)>,
        out: &mut impl io::Write,
    ) -> Result<()> {
        let Filter { keys_max, with_values, only_removed, patterns, .. } = self.filter;
        let mut describe_once = request;
        let mut print_line = |write: &mut Write| {
            if let Some((executed, users)) = describe_once.take() {
                write.request = Some(describe(executed, users, *with_values));
            }
            let keys = std::mem::take(&mut write.keys);
            print(out, &Output::Write(Write { keys, ..write.clone() }))
        };
        let (mut count, mut printed) = (0, Ok(()));
        let is_lost = request.is_some_and(|(executed, _)| !executed.only_pops());
        changes.visit(|db, key, effect, lost_bytes| {
            let is_expiry = matches!(effect, KeyEffect::Expired | KeyEffect::FieldsExpired);
            if is_expiry == request.is_some() || !self.matches_key(key, effect) {
                return;
            }
            count += 1;
            write.lost_bytes += if is_lost { lost_bytes as u64 } else { 0 };
            if count > *keys_max {
                write.omitted_keys += 1;
                return;
            }
            if write.keys.len() == LINE_KEYS_MAX && printed.is_ok() {
                printed = print_line(&mut write);
            }
            write.keys.push(Key { db, key: printable(key), effect: effect_of(effect) });
        });
        printed?;
        let has_key_filter = *only_removed || !patterns.is_empty();
        if is_lost && !has_key_filter {
            write.lost_bytes += changes.lost_library_bytes() as u64;
        }
        if count > 0 || (request.is_some() && !has_key_filter && changes.goes_beyond_keys()) {
            self.has_printed = true;
            print_line(&mut write)?;
        }
        Ok(())
    }
}

fn describe(executed: &Executed<'_>, users: &Users, with_values: bool) -> Request {
    let (Executed { command, log, .. }, name) = (executed, executed.name());
    let calls = log.command_names().into_iter().map(|it| it.replace('|', " ").to_ascii_uppercase());
    let mut calls = Vec::from_iter(calls.filter(|it| *it != name && it != "EXEC"));
    calls.sort();
    calls.dedup();
    let commands = match with_values && command.name() != Patch::NAME {
        true => Transaction::read(*command).map_or(vec![*command], |it| it.commands),
        false => Vec::new(),
    };
    Request {
        user: executed.user(users),
        command: name,
        calls,
        arguments: commands.iter().map(|it| it.words().map(printable).collect()).collect(),
    }
}

fn effect_of(effect: KeyEffect) -> Effect {
    match effect {
        KeyEffect::Written => Effect::Written,
        KeyEffect::Removed => Effect::Removed,
        KeyEffect::Recreated => Effect::Recreated,
        KeyEffect::Expired => Effect::Expired,
        KeyEffect::FieldsExpired => Effect::FieldsExpired,
    }
}
