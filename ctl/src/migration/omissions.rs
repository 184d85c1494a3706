//! Lists the things at the source that a move does not copy. The dry run and the move show the same
//! list.

use crate::migration::copier::Copier;
use crate::migration::error::Result;
use crate::migration::functions::Found;
use crate::migration::plan::Plan;
use crate::migration::replies;
use crate::migration::worker::Worker;

/// A kind of server.
struct Product {
    name: &'static str,
    /// The field of `INFO` with its version.
    field: &'static str,
    /// The major and minor number of the newest version in the tests (`ctl/xtask/scripts/servers`).
    tested: (u32, u32),
}

/// Valkey comes first, because it also has the field of Redis.
const PRODUCTS: [Product; 2] = [
    Product { name: "Valkey", field: "valkey_version", tested: (9, 1) },
    Product { name: "Redis", field: "redis_version", tested: (8, 8) },
];

pub(crate) struct Omission {
    pub(crate) topic: &'static str,
    pub(crate) text: String,
}

/// Returns the databases that have keys, and that the plan leaves out.
pub(crate) async fn other_databases(plan: &Plan, copier: &mut Copier<'_>) -> Result<Vec<String>> {
    let Some(only) = plan.source.database else { return Ok(Vec::new()) };
    let used = copier.sides().source.used_databases().await?;
    Ok(used.iter().filter(|db| **db != only).map(u32::to_string).collect())
}

pub(crate) async fn list(plan: &Plan, copier: &mut Copier<'_>) -> Result<Vec<Omission>> {
    let mut all = Vec::new();
    let mut add = |topic, text: String| all.push(Omission { topic, text });
    let databases = other_databases(plan, copier).await?.join(", ");
    if !databases.is_empty() {
        let cause = "the URL ends with a number";
        add("databases", format!("{cause}, so these databases stay behind: {databases}"));
    }
    if let Some(pattern) = &plan.pattern {
        add("keys", format!("the keys that do not match {pattern} stay behind"));
    }
    if let Some(key) = &copier.mark_at_source {
        add("keys", format!("{key} stays behind; it says that the source is an unfinished copy"));
    }
    if copier.ledger.streams().next().is_some() {
        let parts = "the idle times of consumers, and the ids of XADD IDMP";
        add("streams", format!("these parts of streams stay behind: {parts}"));
    }

    let Worker { source, target } = copier.sides();
    if !plan.copies_functions() {
        let libraries = Found::at(source).await?.libraries;
        let names = Vec::from_iter(libraries.into_keys()).join(", ");
        if !names.is_empty() {
            add("functions", format!("these libraries of functions stay behind: {names}"));
        }
    }
    let info = source.info("default").await?;
    if let Some(text) = untested_version(&info) {
        add("version", text);
    }
    if info.has("role", "slave") {
        let text = "the source is a replica, so the writes that have not reached it stay behind";
        add("source", text.to_owned());
    }
    if info.sum("number_of_cached_scripts") > 0 {
        let text = "the cached scripts stay behind; programs must load them again after NOSCRIPT";
        add("scripts", text.to_owned());
    }
    let modules = modules(&info).join(", ");
    if !modules.is_empty() {
        add("modules", format!("these modules stay behind: {modules}"));
    }

    // A provider may forbid this command.
    let users = |reply| replies::strings(reply).unwrap_or_default();
    let known = users(target.ask(0, &[b"ACL", b"USERS"]).await?);
    let mut missing = users(source.ask(0, &[b"ACL", b"USERS"]).await?);
    missing.retain(|name| name != "default" && !known.contains(name));
    if !missing.is_empty() {
        let names = Vec::from_iter(missing.iter().map(|it| String::from_utf8_lossy(it))).join(", ");
        add("users", format!("these users stay behind: {names}"));
    }

    const EVENTS: &str = "notify-keyspace-events";
    let flags = source.setting(0, EVENTS).await?.unwrap_or_default();
    if !flags.is_empty() && target.setting(0, EVENTS).await?.as_ref() != Some(&flags) {
        let remedy = "set it at the target with CONFIG SET";
        add("settings", format!("the source has {EVENTS} {flags}; {remedy}"));
    }
    Ok(all)
}

/// Returns a warning if a master is newer than all tested versions. The comparison cannot find a new
/// property of keys, because it reads keys in the same way as the copy.
fn untested_version(info: &replies::Info) -> Option<String> {
    let numbers = |version: &str| {
        let mut parts = version.split('.');
        Some((parts.next()?.parse::<u32>().ok()?, parts.next()?.parse::<u32>().ok()?))
    };
    PRODUCTS.into_iter().find_map(|Product { name, field, tested }| {
        let version = info.values(field).find(|it| numbers(it).is_none_or(|it| it > tested))?;
        let (major, minor) = tested;
        Some(format!(
            "the source is {name} {version}, but moves are tested only up to {major}.{minor}, so \
             newer properties of keys may stay behind unnoticed; check in its release notes that \
             your programs use none"
        ))
    })
}

fn modules(info: &replies::Info) -> Vec<&str> {
    let names = info.values("module").filter_map(|it| it.strip_prefix("name=")?.split(',').next());
    // Ignore the two modules that are built into Redis 8 or Valkey 9. If programs use them, the
    // checks of commands and keys show it.
    let mut names: Vec<&str> = names.filter(|name| !["vectorset", "lua"].contains(name)).collect();
    names.sort_unstable();
    names.dedup();
    names
}
