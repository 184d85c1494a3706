//! Lists what a migration does not copy from the source. The dry run and the migration show the
//! same list.

use crate::migration::copier::Copier;
use crate::migration::error::Result;
use crate::migration::functions::LibraryListing;
use crate::migration::plan::Plan;
use crate::migration::replies;
use crate::migration::worker::Worker;

/// A Redis-compatible server product.
struct Product {
    name: &'static str,
    /// The `INFO` field that holds its version.
    field: &'static str,
    /// The newest major and minor version covered by the tests (`ctl/xtask/scripts/servers`).
    tested: (u32, u32),
}

/// Check for Valkey first, because a Valkey server also reports `redis_version`.
const PRODUCTS: [Product; 2] = [
    Product { name: "Valkey", field: "valkey_version", tested: (9, 1) },
    Product { name: "Redis", field: "redis_version", tested: (8, 8) },
];

pub(crate) struct Omission {
    pub(crate) topic: &'static str,
    pub(crate) text: String,
}

/// Returns the non-empty databases that the plan excludes.
pub(crate) async fn other_databases(plan: &Plan, copier: &mut Copier<'_>) -> Result<Vec<String>> {
    let Some(only) = plan.source.database else { return Ok(Vec::new()) };
    let used = copier.connections().source.used_databases().await?;
    Ok(used.iter().filter(|db| **db != only).map(u32::to_string).collect())
}

pub(crate) async fn list(plan: &Plan, copier: &mut Copier<'_>) -> Result<Vec<Omission>> {
    let mut all = Vec::new();
    let mut add = |topic, text: String| all.push(Omission { topic, text });
    let databases = other_databases(plan, copier).await?.join(", ");
    if !databases.is_empty() {
        let cause = "the URL ends with a database number";
        add("databases", format!("{cause}, so these databases are not copied: {databases}"));
    }
    if let Some(pattern) = &plan.pattern {
        add("keys", format!("keys that do not match {pattern} are not copied"));
    }
    if let Some(key) = &copier.source_marker {
        add("keys", format!("{key} is not copied; it marks the source as an unfinished copy"));
    }
    if copier.ledger.streams().next().is_some() {
        let parts = "consumer idle times and XADD IDMP IDs";
        add("streams", format!("these parts of streams are not copied: {parts}"));
    }

    let Worker { source, target } = copier.connections();
    if !plan.copies_functions() {
        let libraries = LibraryListing::fetch(source).await?.libraries;
        let names = Vec::from_iter(libraries.into_keys()).join(", ");
        if !names.is_empty() {
            add("functions", format!("these function libraries are not copied: {names}"));
        }
    }
    let info = source.info("default").await?;
    if let Some(text) = untested_version(&info) {
        add("version", text);
    }
    if info.has("role", "slave") {
        let text = "the source is a replica, so writes that have not reached it are not copied";
        add("source", text.to_owned());
    }
    if info.sum("number_of_cached_scripts") > 0 {
        let text = "cached scripts are not copied; applications must reload them after NOSCRIPT";
        add("scripts", text.to_owned());
    }
    let modules = modules(&info).join(", ");
    if !modules.is_empty() {
        add("modules", format!("these modules are not copied: {modules}"));
    }

    // Treat an error as an empty list, because a hosting provider may disable `ACL USERS`.
    let users = |reply| replies::strings(reply).unwrap_or_default();
    let known = users(target.query(0, &[b"ACL", b"USERS"]).await?);
    let mut missing = users(source.query(0, &[b"ACL", b"USERS"]).await?);
    missing.retain(|name| name != "default" && !known.contains(name));
    if !missing.is_empty() {
        let names = Vec::from_iter(missing.iter().map(|it| String::from_utf8_lossy(it))).join(", ");
        add("users", format!("these users are not copied: {names}"));
    }

    const EVENTS: &str = "notify-keyspace-events";
    let flags = source.setting(0, EVENTS).await?.unwrap_or_default();
    if !flags.is_empty() && target.setting(0, EVENTS).await?.as_ref() != Some(&flags) {
        let remedy = "set it on the target with CONFIG SET";
        add("settings", format!("the source has {EVENTS} {flags}; {remedy}"));
    }
    Ok(all)
}

/// Returns a warning if a master is newer than every tested version. Such a version may have key
/// properties that the migration does not read, and the comparison would not notice their loss,
/// because it reads keys the same way as the copy does.
fn untested_version(info: &replies::Info) -> Option<String> {
    let numbers = |version: &str| {
        let mut parts = version.split('.');
        Some((parts.next()?.parse::<u32>().ok()?, parts.next()?.parse::<u32>().ok()?))
    };
    PRODUCTS.into_iter().find_map(|Product { name, field, tested }| {
        let version = info.values(field).find(|it| numbers(it).is_none_or(|it| it > tested))?;
        let (major, minor) = tested;
        Some(format!(
            "the source is {name} {version}, but migration is only tested up to {major}.{minor}, \
             so newer key properties may be silently dropped; check its release notes to confirm \
             that your applications use none"
        ))
    })
}

fn modules(info: &replies::Info) -> Vec<&str> {
    let names = info.values("module").filter_map(|it| it.strip_prefix("name=")?.split(',').next());
    // Ignore the two modules that are built into Redis 8 or Valkey 9. If applications use them, the
    // checks for unsupported commands and key types report that.
    let mut names: Vec<&str> = names.filter(|name| !["vectorset", "lua"].contains(name)).collect();
    names.sort_unstable();
    names.dedup();
    names
}
