//! Detects a `paxosctl` command that started but did not finish. This uses a host's audit log,
//! which is the only record of which command ran. After such a command, a hint based only on the
//! state of the nodes would suggest the wrong next step: `up` would undo a rollback, `start`
//! cannot finish an installation or a restore, and `member add` would keep the member that is being
//! replaced.
//!
//! The host may be compromised, so the hints never include text from its audit log.

use api::messages::{Command, Message, Verb, message};
use monitoring::health::{Problem, Severity};

use crate::discovery::{automatic_ca, facts};
use crate::error::Result;
use crate::layout::{self, is_restore_file};
use crate::remote::audit::{self, Entry};
use crate::remote::fleet::Member;

/// Number of `paxosctl` commands to read from the end of the audit log.
const COMMANDS: usize = 50;

/// Reports that `command` was interrupted. `advice` says how to finish it.
fn problem(command: &str, advice: Message) -> Problem {
    let cause = format!("{command} started but has not finished");
    Problem::blocker(cause, message!("if it is no longer running, ", advice))
}

/// Reports an interrupted `rollback`. Call this only if the nodes are running
/// different releases.
pub async fn rollback(member: &Member) -> Result<Option<Problem>> {
    let advice = message!(
        "run ",
        Command::from(Verb::Rollback),
        " to finish it. If you selected specific nodes, select the same ones again"
    );
    let entries = audit::read(member, COMMANDS).await?;
    Ok(last_unfinished(&entries, AuditedCommand::Rollback).map(|_| problem("a `rollback`", advice)))
}

/// Reports an interrupted `member replace`. Call this only if the node's role differs
/// from the one in the inventory.
pub async fn replacement(member: &Member) -> Result<Option<Problem>> {
    let entries = audit::read(member, COMMANDS).await?;
    let last = entries.iter().rfind(|entry| {
        matches!(
            AuditedCommand::of(entry),
            AuditedCommand::Replace | AuditedCommand::Rebuild | AuditedCommand::OtherMemberChange
        )
    });
    let Some(last) = last.filter(|last| last.result != audit::OK) else { return Ok(None) };
    let (verb, arguments) = match AuditedCommand::of(last) {
        AuditedCommand::Replace => (Verb::MemberReplace, "OLD NEW"),
        AuditedCommand::Rebuild => (Verb::MemberRebuild, "NODE"),
        _ => return Ok(None),
    };
    let command = Command::from(verb);
    let again = Message::from(verb.with(arguments));
    // The arguments are placeholders, so the command is only text.
    let advice = message!("repeat the same {again} to finish it before you do anything else");
    Ok(Some(problem(&format!("a `{command}`"), advice)))
}

/// Reports an `up --new-ca` that no `up` has completed. The saved file has both CAs until then.
pub fn ca_replacement(inventory: &hosts::Inventory) -> Option<Problem> {
    let count = automatic_ca::saved(inventory).matches("BEGIN CERTIFICATE").count();
    let finish = Verb::Up.with("--allow lockout");
    (count > 1).then(|| {
        Problem::new(Severity::Warning, "the replacement of the CA is not finished")
            .advise(message!("once all clients trust the new CA, ", finish, " installs it"))
    })
}

/// Reports an interrupted `up` that has not yet started this host's node.
pub async fn up(member: &Member) -> Result<Option<Problem>> {
    let entries = audit::read(member, COMMANDS).await?;
    let last = entries.iter().rfind(|entry| AuditedCommand::of(entry) != AuditedCommand::User);
    if !last.is_some_and(|last| {
        AuditedCommand::of(last) == AuditedCommand::Up && last.result != audit::OK
    }) {
        return Ok(None);
    }
    let host_facts = facts::read(member).await?;
    let awaits_start = host_facts.supervisor.is_stopped
        || !host_facts.installed.files.contains_key(layout::MEMBERS);
    let advice = message!("run ", Command::from(Verb::Up), " to finish it");
    Ok(awaits_start.then(|| problem("an `up`", advice)))
}

/// Reports a `restore` or `recover` that was interrupted before it started this node.
/// Changes nothing.
pub async fn restore(member: &Member) -> Result<Option<Problem>> {
    let entries = audit::read(member, COMMANDS).await?;
    let Some(entry) = last_unfinished(&entries, AuditedCommand::Restore) else { return Ok(None) };
    // The node may have started even though the command failed. In that case its data is newer than
    // the backup, and it must not be restored again.
    let host_facts = facts::read(member).await?;
    let has_unloaded_backup = host_facts.data_dir.backup.as_deref().is_some_and(is_restore_file);
    let option = if sets_aside(entry) { " --set-aside" } else { "" };
    // A node cannot start without `members.toml`, and deletes the backup on first startup.
    let awaits_start =
        has_unloaded_backup || !host_facts.installed.files.contains_key("members.toml");
    let advice = message!(
        "run `paxosctl restore{option} FILE` to finish it. FILE is the same backup as before, or \
         the file that `recover` wrote"
    );
    Ok(awaits_start.then(|| problem("a `restore` or `recover`", advice)))
}

/// The `paxosctl` command recorded in an audit log entry. The log stores it as the user typed it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AuditedCommand {
    Up,
    Rollback,
    Restore,
    Destroy,
    User,
    Replace,
    Rebuild,
    OtherMemberChange,
    Other,
}

impl AuditedCommand {
    fn of(entry: &Entry) -> AuditedCommand {
        match Vec::from_iter(entry.what.split(' ').take(2))[..] {
            ["up", ..] => AuditedCommand::Up,
            ["rollback", ..] => AuditedCommand::Rollback,
            ["restore", ..] => AuditedCommand::Restore,
            ["destroy", ..] => AuditedCommand::Destroy,
            ["user", ..] => AuditedCommand::User,
            ["member", "replace"] => AuditedCommand::Replace,
            ["member", "rebuild"] => AuditedCommand::Rebuild,
            ["member", change] if change != "lead" => AuditedCommand::OtherMemberChange,
            _ => AuditedCommand::Other,
        }
    }
}

fn sets_aside(restore: &Entry) -> bool {
    restore.what.split(' ').nth(1) == Some("--set-aside")
}

/// Returns the newest audit entry for `verb` that did not succeed, or `None` if a later command
/// superseded it by setting the nodes' release or data.
fn last_unfinished(entries: &[Entry], verb: AuditedCommand) -> Option<&Entry> {
    for entry in entries.iter().rev() {
        let command = AuditedCommand::of(entry);
        if entry.result == audit::OK {
            if matches!(
                command,
                AuditedCommand::Up
                    | AuditedCommand::Rollback
                    | AuditedCommand::Restore
                    | AuditedCommand::Destroy
            ) {
                return None;
            }
        } else if command == verb {
            return Some(entry);
        } else if verb == AuditedCommand::Rollback && command == AuditedCommand::Up {
            // Even a failed `up` supersedes an earlier rollback, because it may have installed
            // a release.
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unfinished(verb: AuditedCommand, log: &[(&str, &str)]) -> Option<String> {
        let entry = |(what, result): &(&str, &str)| Entry {
            id: String::new(),
            time: String::new(),
            who: String::new(),
            cluster: String::new(),
            what: (*what).to_owned(),
            result: (*result).to_owned(),
            duration_ms: 0,
        };
        let entries: Vec<Entry> = log.iter().map(entry).collect();
        last_unfinished(&entries, verb).map(|entry| entry.what.clone())
    }

    #[test]
    fn rollback_is_unfinished_until_a_later_command_chooses_the_release() {
        let killed = ("rollback -l zone=a", audit::RUNNING);
        let after = |later| unfinished(AuditedCommand::Rollback, &[("up", "ok"), killed, later]);
        assert_eq!(after(("restart -n n1", "ok")).as_deref(), Some(killed.0));
        for later in [("rollback", "ok"), ("up -n n1", "ok"), ("up", "Partly -: stopped")] {
            assert_eq!(after(later), None, "{later:?}");
        }
    }
}
