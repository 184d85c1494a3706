//! Runs random commands and scripts under random ACL rules. The store must allow and deny the same
//! ones as Redis.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use store::commands::{self, COMMANDS, Spec};
use store::resp::{CommandBuf, Protocol, Reply};

use crate::compare::{Grammar, Pair};
use crate::real::Real;
use crate::{bitmap, events, geo, hash, hyperloglog, list, set, sort, sorted_set, stream};

const RULES: Grammar = Grammar {
    lines: &[],
    choices: &[
        ("$rules", &["$keys $channels $all $command $command $command"]),
        (
            "$keys",
            &[
                "~*",
                "allkeys resetkeys $pattern",
                "$pattern $pattern",
                "$pattern $pattern $pattern",
            ],
        ),
        (
            "$pattern",
            &[
                "~k1", "~k[12]", "~k*", "%R~k*", "%W~k*", "%R~*", "%W~*", "%r~k1", "%W~k?",
                "%RW~*t", "~[^k]*", "",
            ],
        ),
        ("$channels", &["", "&*", "allchannels", "&k1", "&k* &text", "&* resetchannels &k[23]"]),
        (
            "$all",
            &["+@all", "+@all", "allcommands", "+@write", "+@read", "+@all nocommands +@slow"],
        ),
        (
            "$command",
            &[
                "",
                "",
                "-@dangerous",
                "-@write",
                "+@READ",
                "-@fast",
                "+@string",
                "-@keyspace",
                "-@list",
                "+@sortedset",
                "-@blocking",
                "-@connection",
                "+@pubsub",
                "-@admin",
                "-set",
                "+GET",
                "-xgroup +xgroup|create",
                "-xinfo|stream",
                "+client",
                "-command",
                "-config|get",
                "-select",
                "-@scripting",
            ],
        ),
    ],
    comparable: |_, reply| reply,
};

const OTHERS: Grammar = Grammar {
    lines: &[
        "PUBLISH $key m",
        "SPUBLISH $key m",
        "SET $key v GET",
        "SET $key GET",
        "MSET $key text $key k3",
        "LCS $key $key",
        "OBJECT ENCODING $key",
        "SCAN 0",
        "KEYS *",
        "FLUSHALL",
        "SELECT 0",
        "PING",
        "TIME",
        "CLIENT ID",
        "EVAL return 2 $key $key",
        "EVAL_RO return 1 $key k3",
    ],
    choices: &[],
    comparable: |_, reply| reply,
};

const GRAMMARS: [Grammar; 11] = [
    OTHERS,
    bitmap::BITMAPS,
    events::KEYS_AND_STRINGS,
    geo::POSITIONS,
    hash::HASHES,
    hyperloglog::HYPERLOGLOGS,
    list::LISTS,
    set::SETS,
    sort::SORTS,
    sorted_set::BY_SCORE,
    stream::STREAMS,
];

const CALL: &str = "return redis.pcall(unpack(ARGV))";
const ASK: &str = "return redis.acl_check_cmd(unpack(ARGV)) or redis.error_reply('NOPERM asked')";
const LIBRARY: &str =
    "#!lua name=l\nredis.register_function('f', function(_, a) return redis.pcall(unpack(a)) end)";
/// The argument prefixes that select how a command is run: directly, or through a script or
/// function.
const PREFIXES: [&[&str]; 6] = [
    &[],
    &[],
    &["EVAL", CALL, "0"],
    &["EVAL_RO", CALL, "0"],
    &["FCALL", "f", "0"],
    &["EVAL", ASK, "0"],
];

fn draw_rules(random: &mut SmallRng) -> String {
    let mut words = Vec::new();
    RULES.expand("$rules", random, &mut words);
    words.join(" ")
}

/// Redis 8.0 lets any user create any key by calling `PFMERGE` without a source key.
fn is_unchecked_in_redis(command: &[impl AsRef<str>]) -> bool {
    matches!(command, [name, _] if name.as_ref().eq_ignore_ascii_case("pfmerge"))
}

/// An invalid `BITFIELD` requires write permission here, but not always in Redis. Both reply with
/// an error.
fn is_invalid_bitfield(command: &[String]) -> bool {
    let words = CommandBuf::of(command);
    commands::check(words.as_command()).is_ok_and(|spec| {
        spec.name == "bitfield" && commands::validate(spec, words.as_command()).is_err()
    })
}

/// Returns the reply if it is a permission error.
fn denial(reply: &[u8]) -> Option<&str> {
    let is_denial = |text: &&str| ["NOPERM", "permissions"].iter().any(|it| text.contains(it));
    str::from_utf8(reply).ok().filter(is_denial)
}

#[test]
#[ignore = "needs Redis"]
fn random_commands_and_scripts_are_denied_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let (mut allowed_count, mut denied_count) = (0, 0);
    for seed in 0..100 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let rules = draw_rules(random) + if seed % 4 == 0 { "" } else { " +@scripting" };
        let mut pair = Pair::new(&real, Protocol::Resp2);
        pair.check(&["FUNCTION", "LOAD", "REPLACE", LIBRARY].map(str::to_owned), |_, reply| reply);
        pair.add_user(&rules);
        pair.authenticate();
        for _ in 0..200 {
            let command = GRAMMARS.choose(random).unwrap().draw(random);
            if is_unchecked_in_redis(&command) || is_invalid_bitfield(&command) {
                continue;
            }
            let mut prefix = *PREFIXES.choose(random).unwrap();
            // If a command with the `movablekeys` flag is invalid, the store and Redis may extract
            // different keys from it.
            let has_movable_keys = commands::lookup(command[0].as_bytes())
                .is_some_and(|spec| spec.flags.contains("movablekeys"));
            let is_complete = commands::check(CommandBuf::of(&command).as_command()).is_ok();
            if prefix.contains(&ASK) && (has_movable_keys || !is_complete) {
                prefix = &[];
            }
            let words =
                Vec::from_iter(prefix.iter().copied().chain(command.iter().map(String::as_str)));
            let (ours, theirs) = (pair.ours(&words), pair.theirs(&words));
            if !(has_movable_keys && ours.starts_with(b"-") && theirs.starts_with(b"-")) {
                assert_eq!(denial(&ours), denial(&theirs), "{words:?} under `{rules}`");
            }
            denied_count += usize::from(denial(&ours).is_some());
            allowed_count += usize::from(!ours.starts_with(b"-"));
        }
    }
    assert!(allowed_count > 2_000 && denied_count > 2_000, "{allowed_count} and {denied_count}");
}

/// Returns an `ACL DRYRUN` of a short invocation of this command.
fn dry_run(spec: &'static Spec, random: &mut SmallRng) -> Vec<&'static str> {
    let mut words = Vec::from_iter(spec.name.split('|'));
    let has_movable_keys = spec.flags.contains("movablekeys");
    let optional_count =
        if spec.arity < 0 { 2 * random.random_range(usize::from(has_movable_keys)..2) } else { 0 };
    let choices: &[_] = if has_movable_keys { &["1"] } else { &["k1", "k2", "k*", "text"] };
    words.resize_with(spec.arity.unsigned_abs() as usize + optional_count, || {
        choices.choose(random).unwrap()
    });
    [vec!["ACL", "DRYRUN", "u"], words].concat()
}

#[test]
#[ignore = "needs Redis"]
fn acl_dryrun_of_each_command_matches_redis() {
    let Some(real) = Real::start() else { return };
    let mut differences = BTreeMap::new();
    for seed in 0..40 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let (mut pair, rules) = (Pair::new(&real, Protocol::Resp2), draw_rules(random));
        pair.add_user(&rules);
        for spec in COMMANDS.iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands)) {
            let words = dry_run(spec, random);
            let [ours, theirs] =
                [pair.ours(&words), pair.theirs(&words)].map(|it| String::from_utf8(it).unwrap());
            // Ignore errors from Redis, because Redis 8.0 lacks some of our commands.
            if ours != theirs && !theirs.starts_with('-') && !is_unchecked_in_redis(&words[3..]) {
                differences
                    .insert(spec.name, format!("{words:?} under `{rules}`: {ours}, but {theirs}"));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
#[ignore = "needs Redis"]
fn users_are_listed_as_in_redis_but_without_digests() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp3);
    pair.add_user("~a* %R~r* %W~w* %W~r* &c* +@all -del");
    for line in [
        "ACL USERS",
        "ACL CAT",
        "ACL GETUSER default",
        "ACL GETUSER v",
        "ACL DRYRUN v GET k",
        "ACL DRYRUN u GET",
        "ACL DRYRUN u no",
    ] {
        pair.check_line(line);
    }
    pair.theirs(&["ACL", "SETUSER", "u", "resetpass"]);
    pair.check_line("ACL GETUSER u");
    let lines = [
        "user default on nopass sanitize-payload ~* &* +@all",
        "user u on sanitize-payload ~a* ~r* %W~w* &c* +@all -del",
    ];
    assert_eq!(
        pair.ours(&["ACL", "LIST"]),
        Reply::Array(Reply::bulks(lines)).to_bytes(Protocol::Resp3)
    );
}
