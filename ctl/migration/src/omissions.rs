//! Lists what a migration does not copy from the source. The dry run and the migration show the
//! same list. An omission that loses data without anyone noticing is an obstacle, unless the
//! operator has accepted it.

use crate::copier::Copier;
use crate::error::{Obstacle, Result};
use crate::functions::LibraryListing;
use crate::keyspace_events::{self, Comparison, HIDDEN_BY_A, SETTING};
use crate::plan::Plan;
use crate::worker::Worker;
use crate::{idempotency, replies};

/// A Redis-compatible server product.
struct Product {
    name: &'static str,
    /// The `INFO` field that holds its version.
    field: &'static str,
    /// The newest major and minor version whose key properties the migration knows.
    tested: (u32, u32),
}

/// Check for Valkey first, because a Valkey server also reports `redis_version`.
const PRODUCTS: [Product; 2] = [
    Product { name: "Valkey", field: "valkey_version", tested: (9, 2) },
    Product { name: "Redis", field: "redis_version", tested: (8, 12) },
];

pub(crate) struct Omission {
    pub(crate) topic: &'static str,
    pub(crate) text: String,
}

#[derive(Default)]
pub(crate) struct Omissions {
    pub(crate) warnings: Vec<Omission>,
    pub(crate) obstacles: Vec<Obstacle>,
}

impl Omissions {
    fn warn(&mut self, topic: &'static str, text: String) {
        self.warnings.push(Omission { topic, text });
    }

    fn add_loss(&mut self, is_accepted: bool, topic: &'static str, text: String, remedy: &str) {
        if is_accepted {
            self.warn(topic, text);
        } else {
            self.obstacles.push(Obstacle { topic, text, remedy: remedy.to_owned() });
        }
    }
}

/// Whether some of the source's keys are excluded from the migration.
pub(crate) async fn is_partial(plan: &Plan, copier: &mut Copier<'_>) -> Result<bool> {
    Ok(plan.pattern.is_some() || !other_databases(plan, copier).await?.is_empty())
}

/// Returns the non-empty databases that the plan excludes.
async fn other_databases(plan: &Plan, copier: &mut Copier<'_>) -> Result<Vec<String>> {
    let Some(only) = plan.source.database else { return Ok(Vec::new()) };
    let used = copier.connections().source.used_databases().await?;
    Ok(used.iter().filter(|db| **db != only).map(u32::to_string).collect())
}

pub(crate) async fn list(plan: &Plan, copier: &mut Copier<'_>) -> Result<Omissions> {
    let mut all = Omissions::default();
    add_losses(plan, copier, &mut all).await?;
    add_keyspace_events(plan, copier.connections(), &mut all).await?;
    let mut add = |topic, text| all.warn(topic, text);
    let databases = other_databases(plan, copier).await?.join(", ");
    if !databases.is_empty() {
        let cause = "the URL ends with a database number";
        add("databases", format!("{cause}, so these databases are not copied: {databases}"));
    }
    if let Some(pattern) = &plan.pattern {
        add("keys", format!("keys that do not match {pattern} are not copied"));
    }
    if copier.ledger.streams().next().is_some() {
        add("streams", "consumer idle times are not copied".to_owned());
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
    Ok(all)
}

/// Adds the omissions that the operator must accept.
async fn add_losses(plan: &Plan, copier: &mut Copier<'_>, all: &mut Omissions) -> Result<()> {
    let info = copier.connections().source.info("default").await?;
    if let Some(text) = untested_version(&info) {
        let remedy = "check in the source's release notes that your applications use no new key \
                      properties, and add --allow-newer-source";
        all.add_loss(plan.accepted.unknown_properties, "version", text, remedy);
    }
    // With `follows`, `conditions.rs` rejects a replica in any case.
    if info.has("role", "slave") && !plan.follows {
        let text = "the source is a replica, so writes that have not reached it are not copied";
        let remedy = "specify the master instead, or add --allow-replica";
        all.add_loss(plan.accepted.replication_lag, "source", text.to_owned(), remedy);
    }
    if let Some(key) = idempotency::find_stream(copier).await? {
        let text = format!(
            "the IDs with which XADD IDMP detects duplicates are not copied, so a retry can add an \
             entry twice, for example to {key}"
        );
        let remedy = "use Redis 8.6 or later as the target. Otherwise, make sure that no producer \
                      retries an entry after the migration, and add --drop-idmp-ids";
        all.add_loss(plan.accepted.idempotency_ids, "streams", text, remedy);
    }
    Ok(())
}

async fn add_keyspace_events(
    plan: &Plan,
    sides: &mut Worker<'_>,
    all: &mut Omissions,
) -> Result<()> {
    let flags = match keyspace_events::compare(sides).await? {
        Comparison::Unknown => {
            let text = format!(
                "the source does not allow CONFIG GET, so {SETTING} is not copied; set it on the \
                 target if your applications use keyspace events"
            );
            all.warn("settings", text);
            return Ok(());
        }
        Comparison::Present(flags) => flags,
        Comparison::Missing(flags) if !plan.copies_keyspace_events => {
            all.warn("settings", format!("the source has {SETTING} {flags}, which is not copied"));
            return Ok(());
        }
        Comparison::Missing(flags) => {
            if let Some(why) = keyspace_events::why_read_only(&mut sides.target).await? {
                all.obstacles.push(Obstacle {
                    topic: "settings",
                    text: format!("{SETTING} {flags} cannot be set on the target: {why}"),
                    remedy: "set it there by other means, and add --skip-keyspace-events"
                        .to_owned(),
                });
            }
            flags
        }
    };
    if flags.contains('A') {
        let text = format!(
            "next to A, the source does not show these flags of {SETTING}, so they are not copied: \
             {HIDDEN_BY_A}"
        );
        all.warn("settings", text);
    }
    Ok(())
}

/// Describes a master that is newer than every tested version. Such a version may have key
/// properties that the migration does not read, and the comparison would not notice their loss,
/// because it reads keys the same way as the copy does.
fn untested_version(info: &replies::Info) -> Option<String> {
    PRODUCTS.into_iter().find_map(|Product { name, field, tested }| {
        let is_newer = |it: &&str| replies::version(it).is_none_or(|it| (it[0], it[1]) > tested);
        let version = info.values(field).find(is_newer)?;
        let (major, minor) = tested;
        Some(format!(
            "the source is {name} {version}, but migration is only tested up to {major}.{minor}, \
             so newer key properties may be silently dropped"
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
