//! The `MEMORY` command.

use super::prelude::*;
use crate::spec::{CommandContext, container, help, local};

pub(super) const COMMANDS: &[Spec] = &[container("memory", SUBCOMMANDS)];

const TIPS: &str = "nondeterministic_output request_policy:all_shards response_policy:special";

const SUBCOMMANDS: &[Spec] = &[
    help("memory|help", "loading stale"),
    local("memory|malloc-stats", 2, "", |_, _| {
        Ok(Reply::Verbatim("Stats not supported for the current allocator".to_owned()))
    })
    .tips(TIPS),
    local("memory|stats", 2, "", stats).tips(TIPS),
    read("memory|usage", -3, "readonly", usage).keys_at(&[key(2, "RO")]),
];

/// `MEMORY USAGE key [SAMPLES count]`. The store accounts for every element, so it does not need to
/// sample.
fn usage(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    while !args.is_empty() {
        if !args.flag("samples") || args.integer()? < 0 {
            return Err(syntax_error());
        }
    }
    match view.open()?.find(key)? {
        Some(record) => reply.count(record.memory_bytes() + crate::keyspace::ENTRY_BYTES),
        None => reply.null(),
    }
    Ok(())
}

/// `MEMORY STATS`. The total is the process's resident set size, which includes the log.
fn stats(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let stats = context.server.stats();
    let (total_bytes, peak_bytes) = (stats.resident_bytes, stats.resident_peak_bytes);
    let (data_bytes, clients_bytes) = (stats.store.memory_bytes as u64, stats.clients_bytes as u64);
    let number = |number: u64| Reply::Integer(number as i64);
    let ratio = |part: u64, total: u64| Reply::Double(part as f64 / total.max(1) as f64);
    Ok(Reply::map([
        ("peak.allocated", number(peak_bytes)),
        ("total.allocated", number(total_bytes)),
        ("clients.normal", number(clients_bytes)),
        ("keys.count", number(stats.store.keys as u64)),
        ("dataset.bytes", number(data_bytes)),
        ("dataset.percentage", ratio(100 * data_bytes, total_bytes)),
        ("peak.percentage", ratio(100 * total_bytes, peak_bytes)),
        ("fragmentation", ratio(total_bytes, data_bytes + clients_bytes)),
    ]))
}
