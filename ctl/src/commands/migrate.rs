//! The shared implementation of `import` and `export`: builds a plan for the `migration` module and
//! shows the result.
//!
//! It reaches the cluster through an in-process gateway, so a node failure never duplicates or
//! reorders a write.

mod backup;
mod errors;
mod operator;
mod url;

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::time::Duration;

use api::format::{pluralize, sanitize_text};
use migration::{
    AcceptedLosses, BlockSource, Conflict, Endpoint, ExistingKeys, Finding, Level, Operator, Plan,
    Side, Summary,
};
use serde_json::json;

use self::operator::Terminal;
use self::url::{TlsOptions, Url};
use super::call::Cluster;
use crate::cluster;
use crate::cluster::auth::AuthOptions;
use crate::error::internal;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Style;

/// How long a migration waits for an unavailable cluster.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The Redis server: `redis://[USER@]HOST[:PORT][/DATABASE]`, or
    /// `unix://[USER@]/PATH[?db=DATABASE]`. Without DATABASE, all databases are copied and keep
    /// their numbers. With it, only that database is copied, and it corresponds to database 0 of
    /// the cluster. The password is read from the environment variable REDISCLI_AUTH. For TLS, use
    /// `rediss://`. `import` also accepts a backup file, or `-` to read one from stdin.
    #[arg(value_name = "URL")]
    url: OsString,
    /// Copy while your applications keep running. When prompted, stop them and press Enter, or send
    /// a line to stdin.
    #[arg(long)]
    follow: bool,
    /// How long to watch for clients that still write to the source after the cutover.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration_or_zero)]
    watch: Duration,
    /// Copy only the keys that match this pattern, as in `SCAN MATCH`. Functions are not copied.
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Allow a target that already has keys. Keys with the same name are replaced, and the others
    /// are kept.
    #[arg(long)]
    replace: bool,
    /// Like --replace, but also delete all other keys and functions, so that the target matches the
    /// source. Asks for confirmation. With DATABASE or --match, other functions are kept.
    #[arg(long, conflicts_with = "replace")]
    delete: bool,
    /// Skip the keys and functions that cannot be copied, and migrate the rest. Their old versions
    /// on the target are deleted, except with --missing.
    #[arg(long)]
    skip_unsupported: bool,
    /// Do not add the source's notify-keyspace-events flags to those of the target.
    #[arg(long)]
    skip_keyspace_events: bool,
    /// Accept a source that is newer than this release knows. New key properties may be lost.
    #[arg(long)]
    allow_newer_source: bool,
    /// Accept a replica as the source. Writes that have not reached it are not copied.
    #[arg(long, conflicts_with = "follow")]
    allow_replica: bool,
    /// Copy streams without the IDs with which `XADD IDMP` detects duplicates.
    #[arg(long)]
    drop_idmp_ids: bool,
    #[command(flatten)]
    login: AuthOptions,
    #[command(flatten)]
    tls: TlsOptions,
}

impl Options {
    /// Returns a plan that copies the keys once, and nothing else.
    fn plan(&self, source: Endpoint, target: Endpoint, existing: ExistingKeys) -> Plan {
        Plan {
            source,
            target,
            pattern: self.pattern.clone(),
            existing,
            skips_unsupported: self.skip_unsupported,
            follows: false,
            block: BlockSource::Never,
            copies_keyspace_events: false,
            accepted: AcceptedLosses {
                unknown_properties: self.allow_newer_source,
                replication_lag: self.allow_replica,
                idempotency_ids: self.drop_idmp_ids,
            },
            recovery: None,
        }
    }
}

fn parse_duration_or_zero(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { crate::cli::duration(text) }
}

pub struct Migration {
    /// Whether the cluster is the source or the target.
    pub cluster: Side,
    pub options: Options,
    pub block: BlockSource,
    pub missing: bool,
    /// Set by the options that need a backup file as the source.
    pub conflict: Option<Conflict>,
}

/// Migrates the data between the Redis server and the cluster. A dry run only prints its findings.
/// Ctrl-C cancels a migration only until the applications may switch to the target.
pub async fn run(request: Migration, context: &Context) -> Result<()> {
    let Migration { cluster: cluster_side, options, block, missing, conflict } = &request;
    let verb = if *cluster_side == Side::Target { "import" } else { "export" };
    let terminal = &Terminal::new(context, verb, options.watch);
    if *cluster_side == Side::Target && backup::is_file(options.url.as_ref()) {
        return backup::import(options, conflict.clone(), terminal, context).await;
    }
    if conflict.is_some() {
        return Err(Error::usage("--copy-as needs a backup file as the source"));
    }
    let url = Url::parse(&options.url.to_string_lossy(), url::password_from_env().is_some())
        .map_err(|why| Error::usage("invalid Redis server URL").because(why))?;
    let redis = url.endpoint(&options.tls)?;
    // A database in the URL corresponds to database 0 of the cluster.
    let (_gateway, cluster) = tokio::select! {
        opened = Box::pin(open_cluster(options, redis.database.map(|_| 0), context)) => opened?,
        () = terminal.cancelled() => return Err(errors::interrupted()),
    };
    let (source, target) =
        if *cluster_side == Side::Target { (redis, cluster) } else { (cluster, redis) };
    let existing = match options {
        _ if *missing => ExistingKeys::Keep,
        Options { delete: true, .. } => ExistingKeys::Delete,
        Options { replace: true, .. } => ExistingKeys::Replace,
        _ => ExistingKeys::Refuse,
    };
    let plan = Plan {
        follows: options.follow,
        block: *block,
        copies_keyspace_events: !options.skip_keyspace_events && !missing,
        ..options.plan(source, target, existing)
    };
    let explain = |error| {
        let error = terminal
            .take_prompt_error()
            .unwrap_or_else(|| errors::explain(error, &plan, *cluster_side));
        terminal.add_state_hints(error)
    };
    if context.global.dry_run {
        return show_findings(
            &migration::dry_run(&plan, terminal).await.map_err(explain)?,
            context,
        );
    }
    context.ui.say(format!("from {} to {}", plan.source.name, plan.target.name));
    show_summary(verb, &migration::run(&plan, terminal).await.map_err(explain)?, context)
}

/// Starts an in-process gateway. The returned endpoint reaches the cluster for as long as the
/// gateway is running.
async fn open_cluster(
    options: &Options,
    database: Option<u32>,
    context: &Context,
) -> Result<(gateway::Running, Endpoint)> {
    cluster::ensure_no_selection(
        context,
        "a migration works on the whole cluster, not on selected nodes",
    )?;
    let cluster = Cluster::load(&options.login, context).await?;
    // Send one command directly to the nodes first, to diagnose bad credentials, a bad certificate
    // or a firewall. In those cases, the gateway would just wait without reporting an error.
    cluster.execute(&["DBSIZE".to_owned()]).await?;
    let Cluster { inventory, target } = cluster;
    if backup::is_file(options.url.as_ref()) {
        backup::ensure_same_name(&inventory, context).await?;
    }
    let routes = target.nodes.iter().map(|node| (node.clone(), target.route(node).to_owned()));
    let options = gateway::Options {
        routes: Some(routes.collect()),
        tls: target.tls,
        hold: UNAVAILABLE_TIMEOUT,
        memory_bytes_max: 4 << 30,
        ..gateway::Options::new(target.nodes, (Ipv4Addr::LOCALHOST, 0).into())
    };
    let gateway = gateway::start(options).map_err(internal("start a gateway"))?;
    let endpoint = Endpoint {
        name: format!("the cluster {}", inventory.cluster.name),
        address: gateway.address().to_string(),
        tls: None,
        tls_name: None,
        auth_args: target
            .credentials
            .map_or(Vec::new(), |(user, password)| vec![user.into(), password.into()]),
        cli_options: Vec::new(),
        database,
    };
    Ok((gateway, endpoint))
}

/// Prints the findings of a dry run. Returns an error if any finding has the level `Problem`.
fn show_findings(findings: &[Finding], context: &Context) -> Result<()> {
    let (mut items, mut lines) = (Vec::new(), String::new());
    for Finding { level, topic, text } in findings {
        let (level, style) = match level {
            Level::Ok => ("ok", Style::Good),
            Level::Warning => ("warning", Style::Warn),
            Level::Problem => ("problem", Style::Bad),
        };
        items.push(json!({ "level": level, "topic": topic, "text": text }));
        let level = context.ui.style_stdout(&format!("{level:8}"), style);
        lines += &format!("{level} {topic}: {}\n", sanitize_text(text));
    }
    context.ui.finish_progress();
    if !context.print_json(json!({ "findings": items })) {
        context.ui.data_wrapped(lines);
    }
    match findings.iter().filter(|finding| finding.level == Level::Problem).count() {
        0 => Ok(()),
        count => Err(Error::new(Kind::Guard, format!("found {}", pluralize(count, "problem"))).hint(
            "nothing was changed. An unsupported command matters only if your applications still \
             use it",
        )),
    }
}

/// Prints what was migrated. Returns an error if a client wrote to the source after the cutover.
fn show_summary(verb: &str, summary: &Summary, context: &Context) -> Result<()> {
    let Summary { keys, expiring, kept, libraries, skipped, late_write, .. } = summary;
    for line in skipped.lines() {
        context.ui.warn(format!("skipped {}", sanitize_text(&line)));
    }
    let seconds = context.started_at.elapsed().as_secs_f64();
    let mut text = format!("{verb}ed and compared {} in {seconds:.1} s", pluralize(*keys, "key"));
    for (count, label) in [
        (*expiring, "with an expiry time"),
        (*libraries, "function libraries"),
        (skipped.count(), "skipped"),
        (*kept, "other keys on the target"),
    ] {
        if count > 0 {
            text += &format!("; {label}: {count}");
        }
    }
    let mut json = json!({
        "keys": keys,
        "expiring": expiring,
        "libraries": libraries,
        "skipped": skipped.count(),
        "left_behind": summary.left_behind,
        "kept": kept,
        "first_copy_keys": summary.first_copy_keys,
        "first_copy_seconds": summary.first_copy.as_secs_f64(),
        "pause_seconds": summary.pause.as_secs_f64(),
    });
    if !summary.recovered.is_empty() {
        json["results"] = backup::show_keys(summary.recovered.iter(), context);
    }
    context.print(json, text);
    let Some(key) = late_write else { return Ok(()) };
    Err(Error::new(Kind::Partly, "a client wrote to the source after the cutover")
        .because(format!(
            "it changed {}, and this change is missing from the target",
            sanitize_text(key)
        ))
        .hint("run `CLIENT LIST` on the source to find the client, and point it at the target"))
}
