//! What each acknowledged write means to its client, in plain collections. It shares no code with
//! the store. The data after an undo must be the result of all writes except the mistakes.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{Cluster, ERROR, NULL};

pub(super) const LIBRARIES: [&str; 2] = ["lib0", "lib1"];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    String(String),
    List(Vec<String>),
    /// Each field has a value, and perhaps a deadline.
    Hash(BTreeMap<String, (String, Option<u64>)>),
    Set(BTreeSet<String>),
    SortedSet(BTreeMap<String, i64>),
    /// The entries, and the one group's last delivered ID and pending IDs. All IDs are equally long.
    Stream(BTreeMap<String, String>, Option<(String, BTreeSet<String>)>),
    Library(String),
}

/// Each key has a value, and perhaps a deadline.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Data(pub(super) BTreeMap<String, (Value, Option<u64>)>);

/// Evaluates `$work` with the key's value, which starts empty. Fails if it has another type.
macro_rules! edit {
    ($data:ident[$key:expr] as $kind:ident($($part:ident),+) => $work:expr) => {{
        let empty = Value::$kind($({ let $part = Default::default(); $part }),+);
        let entry = $data.0.entry($key.to_string()).or_insert((empty, None));
        let Value::$kind($($part),+) = &mut entry.0 else { return None };
        let _ = $work;
    }};
}

fn number(word: &str) -> i64 {
    word.parse().unwrap()
}

fn add(text: &mut String, amount: &str) -> Option<()> {
    let old = if text.is_empty() { 0 } else { text.parse::<i64>().ok()? };
    *text = old.checked_add(number(amount))?.to_string();
    Some(())
}

impl Data {
    /// Removes what has expired, and empty collections.
    pub(super) fn tidy(&mut self, now_ms: u64) {
        let is_live = |deadline: Option<u64>| deadline.is_none_or(|it| it > now_ms);
        self.0.retain(|_, (value, deadline)| {
            let is_empty = match value {
                Value::List(items) => items.is_empty(),
                Value::Hash(fields) => {
                    fields.retain(|_, (_, deadline)| is_live(*deadline));
                    fields.is_empty()
                }
                Value::Set(members) => members.is_empty(),
                Value::SortedSet(members) => members.is_empty(),
                Value::String(_) | Value::Stream(..) | Value::Library(_) => false,
            };
            is_live(*deadline) && !is_empty
        });
    }

    /// Applies a write that was answered with `reply`. Returns `None`, and may leave its first key in
    /// any state, if the client could not have got that answer.
    pub(super) fn apply(&mut self, words: &[&str], reply: &[&str], now_ms: u64) -> Option<()> {
        let (data, after) = (self, |ms: &str| Some(now_ms + number(ms).unsigned_abs()));
        let string = |text: &str| Value::String(text.into());
        match (words, reply) {
            (_, [ERROR | NULL]) | (["SETNX", ..], ["0"]) => {}
            (["SET", key, value], _) => _ = data.0.insert(key.to_string(), (string(value), None)),
            (["PSETEX", key, ms, value], _) => {
                data.0.insert(key.to_string(), (string(value), after(ms)));
            }
            (["SETNX", key, value], _) => {
                data.0.insert(key.to_string(), (string(value), None)).is_none().then_some(())?;
            }
            (["INCRBY", key, amount], _) => edit!(data[key] as String(it) => add(it, amount)?),
            (["APPEND", key, text], _) => edit!(data[key] as String(it) => it.push_str(text)),
            (["DEL", key], _) => _ = data.0.remove(*key),
            (["PEXPIRE", key, ms], _) => _ = data.0.get_mut(*key).map(|it| it.1 = after(ms)),
            (["PERSIST", key], _) => _ = data.0.get_mut(*key).map(|it| it.1 = None),
            (["RENAME", key, other], _) => {
                let moved = data.0.remove(*key)?;
                data.0.insert(other.to_string(), moved);
            }
            (["FLUSHALL"], _) => data.0.retain(|key, _| LIBRARIES.contains(&key.as_str())),

            (["LPUSH", key, items @ ..], _) => edit!(data[key] as List(it) => {
                it.splice(..0, items.iter().rev().map(|it| it.to_string()));
            }),
            (["RPUSH", key, items @ ..], _) => {
                edit!(data[key] as List(it) => it.extend(items.iter().map(|it| it.to_string())));
            }
            // A worker has got this item, so it must never be delivered again.
            (["LPOP" | "RPOP", key], [item]) => {
                if let Some((Value::List(items), _)) = data.0.get_mut(*key) {
                    let mut equal = (0..items.len()).filter(|index| items[*index] == *item);
                    let found = if words[0] == "LPOP" { equal.next() } else { equal.next_back() };
                    found.map(|index| items.remove(index));
                }
            }
            (["LREM", key, "0", item], _) => {
                edit!(data[key] as List(it) => it.retain(|it| it != item))
            }
            (["LTRIM", key, start, stop], _) => edit!(data[key] as List(it) => {
                it.truncate(usize::try_from(number(stop)).map_or(usize::MAX, |stop| stop + 1));
                it.drain(..it.len().min(start.parse().unwrap()));
            }),
            (["LSET", key, "0", item], _) => {
                edit!(data[key] as List(it) => *it.first_mut()? = item.to_string());
            }

            (["HSET", key, pairs @ ..], _) => edit!(data[key] as Hash(it) => {
                it.extend(pairs.chunks(2).map(|pair| (pair[0].into(), (pair[1].into(), None))));
            }),
            (["HINCRBY", key, name, amount], _) => {
                edit!(data[key] as Hash(it) => add(&mut it.entry(name.to_string()).or_default().0, amount)?);
            }
            (["HDEL", key, name], _) => edit!(data[key] as Hash(it) => it.remove(*name)),
            (["HPEXPIRE", key, ms, _, _, name], _) => {
                edit!(data[key] as Hash(it) => it.get_mut(*name).map(|it| it.1 = after(ms)));
            }

            (["SADD", key, members @ ..], _) => {
                edit!(data[key] as Set(it) => it.extend(members.iter().map(|it| it.to_string())));
            }
            (["SREM", key, member], _) => edit!(data[key] as Set(it) => it.remove(*member)),
            (["SPOP", key], [member]) => {
                if let Some((Value::Set(members), _)) = data.0.get_mut(*key) {
                    members.remove(*member);
                }
            }

            (["ZADD", key, pairs @ ..], _) => edit!(data[key] as SortedSet(it) => {
                it.extend(pairs.chunks(2).map(|pair| (pair[1].into(), number(pair[0]))));
            }),
            (["ZINCRBY", key, amount, member], _) => {
                edit!(data[key] as SortedSet(it) => *it.entry(member.to_string()).or_default() += number(amount));
            }
            (["ZREM", key, member], _) => edit!(data[key] as SortedSet(it) => it.remove(*member)),
            (["ZPOPMIN", key], popped) => {
                if let Some((Value::SortedSet(members), _)) = data.0.get_mut(*key) {
                    popped.first().map(|member| members.remove(*member));
                }
            }

            (["XADD", key, "*", _, value], [id]) => edit!(data[key] as Stream(entries, _group) => {
                entries.insert(id.to_string(), value.to_string())
            }),
            (["XGROUP", "CREATE", key, ..], _) => edit!(data[key] as Stream(_entries, group) => {
                group.replace(("0-0".into(), BTreeSet::new())).is_none().then_some(())?
            }),
            (["XDEL" | "XTRIM" | "XACK", key, ..], _) if !data.0.contains_key(*key) => {}
            (["XGROUP", _, key, ..] | ["XREADGROUP", .., key, ">"], _)
                if !data.0.contains_key(*key) =>
            {
                return None;
            }
            (["XGROUP", "DESTROY", key, _], _) => {
                edit!(data[key] as Stream(_entries, group) => group.take());
            }
            (["XDEL", key, id], _) => {
                edit!(data[key] as Stream(entries, _group) => entries.remove(*id))
            }
            (["XTRIM", key, _, count], _) => edit!(data[key] as Stream(entries, _group) => {
                while entries.len() > count.parse().unwrap() {
                    entries.pop_first();
                }
            }),
            (["XREADGROUP", .., key, ">"], [_, id, ..]) => {
                edit!(data[key] as Stream(entries, group) => {
                    let (last, pending) = group.as_mut()?;
                    *last = entries.keys().find(|it| *it > last).filter(|it| it == id)?.clone();
                    pending.insert(last.clone())
                })
            }
            (["XACK", key, _, id], _) => {
                edit!(data[key] as Stream(_entries, group) => group.as_mut().map(|it| it.1.remove(*id)));
            }

            (["FUNCTION", "LOAD", _, source], [name]) => {
                let result = source.split('\'').nth(3).unwrap();
                data.0.insert(name.to_string(), (Value::Library(result.into()), None));
            }
            (["FUNCTION", "DELETE", name], _) => _ = data.0.remove(*name),
            (["FUNCTION", "FLUSH"], _) => {
                data.0.retain(|key, _| !LIBRARIES.contains(&key.as_str()))
            }
            _ => panic!("the model does not know {words:?} with the reply {reply:?}"),
        }
        Some(())
    }

    /// Reads the data from the store, as a client would.
    pub(super) fn read(cluster: &Cluster) -> Data {
        let mut data = Data::default();
        for key in cluster.read("KEYS *") {
            let ask = |command: &str| cluster.read(&command.replace('?', &key));
            let deadline = |command: &str| ask(command)[0].parse().ok();
            let value = match &*ask("TYPE ?")[0] {
                "string" => Value::String(ask("GET ?").remove(0)),
                "list" => Value::List(ask("LRANGE ? 0 -1")),
                "set" => Value::Set(ask("SMEMBERS ?").into_iter().collect()),
                "hash" => Value::Hash(BTreeMap::from_iter(ask("HGETALL ?").chunks(2).map(|it| {
                    let deadline = deadline(&format!("HPEXPIRETIME ? FIELDS 1 {}", it[0]));
                    (it[0].clone(), (it[1].clone(), deadline))
                }))),
                "zset" => Value::SortedSet(BTreeMap::from_iter(
                    ask("ZRANGE ? 0 -1 WITHSCORES")
                        .chunks(2)
                        .map(|it| (it[0].clone(), number(&it[1]))),
                )),
                _ => {
                    let (entries, groups) = (ask("XRANGE ? - +"), ask("XINFO GROUPS ?"));
                    assert_eq!(ask("XLEN ?"), [(entries.len() / 3).to_string()]);
                    let group = groups.get(7).map(|last| {
                        let pending = ask("XPENDING ? g - + 10000").into_iter().step_by(4);
                        (last.clone(), pending.collect())
                    });
                    let entries = entries.chunks(3).map(|it| (it[0].clone(), it[2].clone()));
                    Value::Stream(entries.collect(), group)
                }
            };
            data.0.insert(key.clone(), (value, deadline("PEXPIRETIME ?")));
        }
        for name in LIBRARIES {
            let result = cluster.read(&format!("FCALL {name} 0")).remove(0);
            if result != ERROR {
                data.0.insert(name.into(), (Value::Library(result), None));
            }
        }
        data
    }
}
