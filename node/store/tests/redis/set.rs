use store::resp::{Protocol, Reply};

use crate::compare::{Grammar, Pair, any_order, compare, shape};
use crate::real::Real;

pub(crate) const SETS: Grammar = Grammar {
    lines: &[
        "SADD $key $member $members",
        "SADD $key $member $members",
        "SREM $key $member $member",
        "SISMEMBER $key $member",
        "SMISMEMBER $key $member $member",
        "SCARD $key",
        "SMEMBERS $key",
        "SPOP $popped",
        "SRANDMEMBER $key $count",
        "SMOVE $key $key $member",
        "SINTER $keys",
        "SUNION $keys",
        "SDIFF $keys",
        "SINTERCARD $counted $limit",
        "SINTERSTORE $target $keys",
        "SUNIONSTORE $key $keys",
        "SDIFFSTORE $target $keys",
        "SSCAN $key $cursor COUNT 1000 $match",
    ],
    choices: &[
        ("$member", &["a", "b", "''", "#9", "#400"]),
        ("$members", &["", "$member", "#400 #400 #400 #400 #400 #400 #400 #400 $members"]),
        // `$count` is used only with `SRANDMEMBER`. A random `SPOP` would leave the store and Redis
        // with different members, so a separate test covers it.
        ("$count", &["", "0", "2", "1000", "-3", "x", "1 2", "-9223372036854775808"]),
        ("$keys", &["$key", "$key $key", "$key $key $key", "$key missing $key"]),
        ("$target", &["k3", "k3", "k3", "k3", "k2", "text"]),
        ("$counted", &["1 $key", "2 $key $key", "0 k1", "x k1", "9 k1"]),
        ("$limit", &["", "LIMIT 0", "LIMIT #9", "LIMIT -1", "LIMIT x", "LIMIT 1 LIMIT 2"]),
        ("$cursor", &["0", "0", "x"]),
        ("$match", &["", "MATCH 1*"]),
    ],
    comparable,
};

fn comparable(words: &[String], reply: Reply) -> Reply {
    match (words[0].as_str(), reply) {
        ("SRANDMEMBER", reply) => shape(reply),
        ("SSCAN", Reply::Array(parts)) => {
            Reply::Array(parts.into_iter().map(|part| any_order(part, 1)).collect())
        }
        ("SMEMBERS" | "SINTER" | "SUNION" | "SDIFF" | "SPOP", reply) => any_order(reply, 1),
        (_, reply) => reply,
    }
}

#[test]
#[ignore = "needs Redis"]
fn sets_behave_as_in_redis() {
    compare(&SETS);
}

#[test]
#[ignore = "needs Redis"]
fn small_set_of_integers_is_listed_in_ascending_order() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for line in ["SADD k 10 -3 9 200", "SMEMBERS k", "SSCAN k 0", "SUNION k", "OBJECT ENCODING k"] {
        pair.check_line(line);
    }
}

#[test]
#[ignore = "needs Redis"]
fn object_refcount_is_one_for_a_set_and_null_for_a_missing_key() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for line in ["OBJECT REFCOUNT k", "SADD k a", "OBJECT REFCOUNT k", "OBJECT REFCOUNT k k"] {
        pair.check_line(line);
    }
}

#[test]
#[ignore = "needs Redis"]
fn spop_removes_exactly_the_members_of_its_reply() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for number in 0..200 {
        pair.check_line(&format!("SADD k {number}"));
    }
    for line in ["SPOP k 0", "SPOP k -1", "SPOP k x"] {
        pair.check_line(line);
    }
    for (words, count) in [(&["SPOP", "k"][..], 1), (&["SPOP", "k", "70"], 70)] {
        let popped = match Reply::take(&mut &pair.ours(words)[..]).unwrap() {
            Reply::Array(members) => members,
            member => vec![member],
        };
        assert_eq!(popped.len(), count);
        for member in popped {
            let Reply::Bulk(member) = member else { panic!("{member:?} is not a member") };
            assert_eq!(pair.theirs(&[&b"SREM"[..], b"k", &member]), b":1\r\n");
        }
        pair.check_line("SMEMBERS k");
    }
}
