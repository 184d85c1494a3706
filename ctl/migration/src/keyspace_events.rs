//! Copies the setting `notify-keyspace-events`, without which an application that waits for an
//! event would hang on the target.
//!
//! The source's flags are added to the target's, which other applications may rely on. This happens
//! after the last key is copied, so that the copy's own writes publish no additional events.

use crate::config_file;
use crate::error::{Error, Result, Side};
use crate::plan::{Event, Operator, Plan};
use crate::server::Server;
use crate::worker::Worker;

pub(crate) const SETTING: &str = "notify-keyspace-events";
/// The flags that every supported target knows.
const COMMON_FLAGS: &str = "Ag$lshzxetdnKEm";
/// The flags that `A` includes on every server.
const INCLUDED_IN_A: &str = "g$lshzxetd";
/// The flags that `CONFIG GET` omits next to `A`, although `A` does not include them.
pub(crate) const HIDDEN_BY_A: &str = "noc";

/// How the source's flags relate to the target's.
pub(crate) enum Comparison {
    /// The source does not allow `CONFIG GET`.
    Unknown,
    /// Contains the source's flags, all of which the target has.
    Present(String),
    /// Contains the source's flags, some of which the target is missing.
    Missing(String),
}

pub(crate) async fn compare(Worker { source, target }: &mut Worker<'_>) -> Result<Comparison> {
    let mut wanted = String::new();
    for master in 0..source.facts.masters.len() {
        let Some(flags) = source.setting(master, SETTING).await? else {
            return Ok(Comparison::Unknown);
        };
        wanted += &missing(&flags, &wanted);
    }
    for master in 0..target.facts.masters.len() {
        let present = target.setting(master, SETTING).await?.unwrap_or_default();
        if !missing(&wanted, &present).is_empty() {
            return Ok(Comparison::Missing(wanted));
        }
    }
    Ok(Comparison::Present(wanted))
}

/// Returns the flags in `wanted` that `present` does not cover.
fn missing(wanted: &str, present: &str) -> String {
    let has =
        |flag| present.contains(flag) || present.contains('A') && INCLUDED_IN_A.contains(flag);
    wanted.chars().filter(|flag| !has(*flag)).collect()
}

/// Returns the flags that only some targets know.
pub(crate) fn uncommon(flags: &str) -> String {
    missing(flags, COMMON_FLAGS)
}

/// Returns the reason why the target's setting cannot be changed, if there is one.
pub(crate) async fn why_read_only(target: &mut Server<'_>) -> Result<Option<String>> {
    for master in 0..target.facts.masters.len() {
        let Some(flags) = target.setting(master, SETTING).await? else {
            return Ok(Some("it does not allow CONFIG GET".to_owned()));
        };
        // Only queue the command: setting the current value would clear the hidden flags.
        if target.query(master, &[b"MULTI"]).await?.error_code().is_some() {
            continue;
        }
        let queued = target.set_setting(master, SETTING, &flags).await?;
        target.query(master, &[b"DISCARD"]).await?;
        if let Err(message) = queued {
            return Ok(Some(format!("it replied: {message}")));
        }
    }
    Ok(None)
}

/// Adds the source's flags to every master of the target.
pub(crate) async fn copy(
    plan: &Plan,
    sides: &mut Worker<'_>,
    operator: &dyn Operator,
) -> Result<()> {
    if !plan.copies_keyspace_events {
        return Ok(());
    }
    let Comparison::Missing(wanted) = compare(sides).await? else { return Ok(()) };
    let target = &mut sides.target;
    let mut unknown = String::new();
    for master in 0..target.facts.masters.len() {
        let flags = add_flags(target, master, &wanted).await?;
        unknown += &missing(&missing(&wanted, &flags), &unknown);
        if !target.facts.is_paxos
            && let Err(why) = config_file::save(target, master).await?
        {
            operator.notify(Event::Warning(&format!(
                "a restart of {} resets {SETTING} ({why}); add {flags} to its configuration",
                target.facts.masters[master]
            )));
        }
    }
    operator.notify(Event::KeyspaceEventsCopied { flags: &missing(&wanted, &unknown) });
    if !unknown.is_empty() {
        operator.notify(Event::Warning(&format!(
            "the target does not know these flags of {SETTING}, so it never publishes their \
             events: {unknown}"
        )));
    }
    Ok(())
}

/// Adds those flags in `wanted` that the master knows. Returns its new flags.
async fn add_flags(target: &mut Server<'_>, master: usize, wanted: &str) -> Result<String> {
    let Some(mut flags) = target.setting(master, SETTING).await? else {
        return Err(target.unsuitable("it no longer allows CONFIG GET"));
    };
    let mut added = missing(wanted, &flags);
    if added.is_empty() {
        return Ok(flags);
    }
    // The hidden flags may be in effect, and a new value without them would turn them off.
    if flags.contains('A') {
        added += HIDDEN_BY_A;
    }
    flags.extend(added.chars().filter(|flag| COMMON_FLAGS.contains(*flag)));
    for flag in uncommon(&added).chars() {
        if target.set_setting(master, SETTING, &format!("{flags}{flag}")).await?.is_ok() {
            flags.push(flag);
        }
    }
    let result = target.set_setting(master, SETTING, &flags).await?;
    result.map_err(|message| Error::ErrorReply(Side::Target, message))?;
    Ok(flags)
}
