//! What this store leaves out of Redis 8.12 and Valkey 9.2. Errors and the manual take their reasons
//! from [`OMISSIONS`], and a test compares it with the `COMMAND DOCS` of Redis 8.8.

use crate::resp::Reply;
use crate::spec::{CommandContext, Spec, container, for_display, help, local};

/// Commands or options that are left out for the same reason.
pub struct Omission {
    /// Separated by commas. `BITOP … ONE` is an option, and `JSON.*` is all commands with a prefix.
    names: &'static str,
    pub reason: &'static str,
}

impl Omission {
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.names.split(", ")
    }
}

pub const OMISSIONS: &[Omission] = &[
    Omission {
        names: "JSON.*",
        reason: "this store does not have JSON documents. Keep such data in Redis",
    },
    Omission {
        names: "FT.*",
        reason: "this store does not have search indexes. Keep such data in Redis",
    },
    Omission {
        names: "TS.*",
        reason: "this store does not have time series. Keep such data in Redis",
    },
    Omission {
        names: "BF.*, CF.*, CMS.*, TDIGEST.*, TOPK.*",
        reason: "this store does not have probabilistic types except HyperLogLog. Keep such data in \
            Redis",
    },
    Omission {
        names: "VADD, VCARD, VDIM, VEMB, VGETATTR, VINFO, VISMEMBER, VLINKS, VRANDMEMBER, VRANGE, \
            VREM, VSETATTR, VSIM",
        reason: "this store does not have vector sets. Keep such data in Redis",
    },
    Omission {
        names: "ARCOUNT, ARDEL, ARDELRANGE, ARGET, ARGETRANGE, ARGREP, ARINFO, ARINSERT, \
            ARLASTITEMS, ARLEN, ARMGET, ARMSET, ARNEXT, AROP, ARRING, ARSCAN, ARSEEK, ARSET",
        reason: "this store does not have arrays. Use a list or a hash",
    },
    Omission {
        names: "PHDEL, PHGET, PHGETALL, PHMGET, PHMSET, PHPATHCOUNT, PHPATHDEL, PHPATHEXISTS, \
            PHPATHSCAN, PHPREFIXES, PHSCAN, PHSET",
        reason: "this store does not have path hashes. Use one hash for each path",
    },
    Omission {
        names: "BITCONVERT, BITRANGEINTARRAY, BITROAROP",
        reason: "this store does not have compressed bitmaps. Use `SETBIT` on a string",
    },
    Omission {
        names: "SADDEX, SEXPIRE, SEXPIREAT, SEXPIRETIME, SPERSIST, SPEXPIRE, SPEXPIREAT, \
            SPEXPIRETIME, SPTTL, STTL",
        reason: "set members do not expire. Use a hash with `HEXPIRE`",
    },
    Omission {
        names: "BLMOVEM, BZMOVE, LMOVEM, SDIFFCARD, SUNIONCARD, ZMOVE, ZMOVEMEMBER",
        reason: "these are newer than Redis 8.8. Combine older commands in a script, and wait with \
            `BLMOVE` or `BZPOPMIN`",
    },
    Omission { names: "HIMPORT", reason: "hashes do not share their field names. Use `HSET`" },
    Omission {
        names: "XREAD … MAXCOUNT, XREAD … MAXSIZE, XREADGROUP … MAXCOUNT, XREADGROUP … MAXSIZE",
        reason: "these are newer than Redis 8.8. Use `COUNT`",
    },
    Omission {
        names: "EXEC … IFEQ, EXEC … IFNE, EXEC … NX, EXEC … XX, MOVE … REPLACE, SISMEMBER … XX, \
            ZRANGE … XX, ZRANGEBYLEX … XX, ZRANGEBYSCORE … XX, ZREVRANGE … XX, \
            ZREVRANGEBYLEX … XX, ZREVRANGEBYSCORE … XX",
        reason: "only Valkey has these options. Use `WATCH` or a script",
    },
    Omission {
        names: "MODULE LOAD, MODULE LOADEX, MODULE UNLOAD",
        reason: "a node cannot load modules. Use the commands of Redis itself",
    },
    Omission {
        names: "BITOP … ANDOR, BITOP … DIFF, BITOP … DIFF1, BITOP … ONE",
        reason: "these serve analytics. Combine `AND`, `OR`, `XOR` and `NOT` in a transaction",
    },
    Omission {
        names: "OBJECT FREQ, OBJECT IDLETIME, BLESS, HOTKEYS",
        reason: "keys are never evicted, so key accesses are not tracked",
    },
    Omission {
        names: "BACKUP, BGREWRITEAOF, BGSAVE, SAVE",
        reason: "each write is on disk before its reply. For a copy, run `paxosctl backup`",
    },
    Omission {
        names: "PSYNC, REPLCONF, REPLICAOF, SLAVEOF, SYNC",
        reason: "the nodes replicate with Paxos. To add a node, run `paxosctl member add`",
    },
    Omission {
        names: "CLIENT PAUSE, CLUSTER FAILOVER, FAILOVER",
        reason: "the nodes elect their leader. To move it without a pause, run `paxosctl member \
            lead`",
    },
    Omission {
        names: "CLUSTER BUMPEPOCH, CLUSTER COUNT-FAILURE-REPORTS, CLUSTER FORGET, CLUSTER LINKS, \
            CLUSTER MEET, CLUSTER REPLICAS, CLUSTER REPLICATE, CLUSTER RESET, CLUSTER \
            SAVECONFIG, CLUSTER SET-CONFIG-EPOCH, CLUSTER SLAVES",
        reason: "the members are part of the replicated log. Use `paxosctl member` and `paxosctl \
            status`",
    },
    Omission {
        names: "CLUSTER ADDSLOTS, CLUSTER ADDSLOTSRANGE, CLUSTER DELSLOTS, CLUSTER DELSLOTSRANGE, \
            CLUSTER FLUSHSLOTS, CLUSTER MIGRATION, CLUSTER SETSLOT, CLUSTER SLOT-STATS, \
            CLUSTER SYNCSLOTS, MIGRATE, RESTORE-ASKING, TRIMSLOTS",
        reason: "each node has all keys. To copy the keys of a Redis, run `paxosctl import`",
    },
    Omission {
        names: "ACL DELROLE, ACL DELUSER, ACL DIGEST, ACL GENPASS, ACL GETROLE, ACL LOAD, ACL ROLES, \
            ACL SAVE, ACL SETROLE, ACL SETUSER",
        reason: "users are managed with `paxosctl user`, which also generates their passwords",
    },
    Omission {
        names: "CONFIG INFO, CONFIG REWRITE",
        reason: "change the settings, and run `paxosctl up`",
    },
    Omission { names: "SHUTDOWN", reason: "to stop nodes, run `paxosctl stop`" },
    Omission {
        names: "ACL LOG, DEBUG, LATENCY DOCTOR, LATENCY GRAPH, MEMORY DOCTOR, MEMORY PURGE, \
            PFDEBUG, PFSELFTEST",
        reason: "to look into nodes, run `paxosctl status` or `paxosctl debug bundle`",
    },
    Omission { names: "SCRIPT DEBUG", reason: "debug scripts on a Redis server" },
    Omission {
        names: "COMMAND DOCS",
        reason: "it only provides help texts, and `redis-cli` has its own",
    },
];

/// Returns why a command, a subcommand such as `CLUSTER MEET`, or an option is left out.
pub fn omission(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_uppercase();
    let covers = |listed: &str| match listed.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => {
            name.strip_prefix(listed).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
        }
    };
    OMISSIONS.iter().find(|omission| omission.names().any(covers)).map(|omission| omission.reason)
}

// Only commands that every Redis has are in the command table. Libraries use `COMMAND` to detect
// whether a server supports the others.
const FLAGS: &str = "admin noscript unsupported";

pub(super) const COMMANDS: &[Spec] = &[
    local("bgrewriteaof", -1, FLAGS, reject),
    local("bgsave", -1, FLAGS, reject),
    local("debug", -1, FLAGS, reject),
    local("failover", -1, FLAGS, reject),
    local("migrate", -1, FLAGS, reject).with_secrets(),
    container("module", MODULE),
    local("psync", -1, FLAGS, reject),
    local("replicaof", -1, FLAGS, reject),
    local("save", -1, FLAGS, reject),
    local("shutdown", -1, FLAGS, reject),
    local("slaveof", -1, FLAGS, reject),
    local("sync", -1, FLAGS, reject),
];

const MODULE: &[Spec] = &[
    local("module|list", 2, "admin noscript", |_, _| Ok(Reply::Array(Vec::new())))
        .tips("nondeterministic_output_order"),
    local("module|load", -3, FLAGS, reject),
    help("module|help", "loading stale"),
];

/// The handler for a command that is in both the command table and [`OMISSIONS`].
pub(super) fn reject(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let mut name = for_display(argv[0]).to_ascii_uppercase();
    if omission(&name).is_none() {
        name = format!("{name} {}", for_display(argv[1]).to_ascii_uppercase());
    }
    let reason = omission(&name).expect("a test checks that the command is listed");
    Err(Reply::error(format!("ERR {name} is not supported: {reason}")))
}
