//! Undoes random writes of random histories, and compares the result with the model.
//! `UNDO_SEEDS=100000` runs more of them.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::log::{Cluster, ERROR, NULL, Planner};
use super::model::{Data, Value};

/// `$s`, `$l`, `$h`, `$e`, `$z` and `$x` are keys of the six types, and `$k` is any. `$v` is a small
/// number, `$u` a unique word, `$t` a TTL, and `$i` a stream ID.
const WRITES_WITH_CLEAR_EFFECT: &str = "SET $s $v|INCRBY $s $v|INCRBY $s $v|DEL $k|\
    RPUSH $l $u $v|LPUSH $l $u|LPUSH $l $v|LPOP $l|RPOP $l|RPOPLPUSH $l $l|LREM $l 0 $v|\
    HSET $h f$v $v|HINCRBY $h f$v $v|HDEL $h f$v|SADD $e $v m$v|SREM $e $v|SPOP $e|\
    ZADD $z $v m$v|ZINCRBY $z $v m$v|ZREM $z m$v|ZPOPMIN $z|XADD $x * f $u|XADD $x * f $u|XDEL $x $i";
const OTHER_WRITES: &str = "PSETEX $s $t $v|SETNX $s $v|APPEND $s $v|PEXPIRE $k $t|PERSIST $k|\
    RENAME $k $k|LTRIM $l 0 $v|LTRIM $l $v -1|LSET $l 0 $u|HPEXPIRE $h $t FIELDS 1 f$v|\
    XTRIM $x MAXLEN $v|XGROUP CREATE $x g 0 MKSTREAM|XGROUP CREATE $x g 0 MKSTREAM|\
    XREADGROUP GROUP g c$v COUNT 1 STREAMS $x >|XREADGROUP GROUP g c$v COUNT 1 STREAMS $x >|\
    XACK $x g $i|XGROUP DESTROY $x g|blind|doubling|watching|draining|library|large";
const RARE_WRITES: &str = "FLUSHALL|FUNCTION FLUSH|FUNCTION DELETE lib0";

struct History {
    random: SmallRng,
    cluster: Cluster,
    /// The results of all writes, and of all except the mistakes.
    actual: Data,
    wanted: Data,
    mistakes: Vec<u64>,
    /// The keys without a right value. If `SETNX` has taken one, that ends at its old deadline.
    conflicts: BTreeMap<String, Option<u64>>,
    /// Keys that the planner may call conflicts, because it compares encodings and not values.
    doubtful: BTreeSet<String>,
    stream_ids: Vec<String>,
    story: String,
}

impl History {
    /// Writes a history with mistakes.
    fn new(seed: u64) -> History {
        let (actual, wanted, mistakes, conflicts, doubtful) = Default::default();
        let mut history = History {
            random: SmallRng::seed_from_u64(seed),
            cluster: Cluster::new(),
            actual,
            wanted,
            mistakes,
            conflicts,
            doubtful,
            stream_ids: vec!["1-1".into()],
            story: format!("seed {seed}"),
        };
        // Few kinds of writes in each history make them meet more often.
        let mut writes =
            Vec::from_iter(WRITES_WITH_CLEAR_EFFECT.split('|').chain(OTHER_WRITES.split('|')));
        writes.retain(|it| *it == "DEL $k" || history.random.random_bool(0.5));
        let (before_count, after_count) =
            (history.random.random_range(0..80), history.random.random_range(1..60));
        for index in 0..before_count + after_count {
            let is_mistake =
                index == before_count || index > before_count && history.random.random_bool(0.1);
            let is_rare = history.random.random_bool(if is_mistake { 0.15 } else { 0.005 });
            let choices = if is_rare { &Vec::from_iter(RARE_WRITES.split('|')) } else { &writes };
            let template = *choices.choose(&mut history.random).unwrap();
            history.write(template, is_mistake);
            history.cluster.time_ms += *[0, 0, 0, 100, 3_000].choose(&mut history.random).unwrap();
        }
        history
    }

    fn fill(&mut self, template: &str) -> String {
        let mut parts = template.split('$');
        let mut line = parts.next().unwrap().to_owned();
        for (kind, rest) in parts.map(|part| part.split_at(1)) {
            let random = &mut self.random;
            line += &match kind {
                "v" => random.random_range(1..6).to_string(),
                "u" => format!("u{}", random.random::<u32>()),
                "t" => [50, 5_000, 500_000].choose(random).unwrap().to_string(),
                "i" => self.stream_ids.choose(random).unwrap().clone(),
                _ => {
                    let any = *["s", "l", "h", "e", "z", "x"].choose(random).unwrap();
                    let kind = if kind == "k" || random.random_bool(0.03) { any } else { kind };
                    format!("{kind}{}", u8::from(random.random_bool(0.3)))
                }
            };
            line += rest;
        }
        line
    }

    /// Executes a request. Returns the simple writes that it amounts to, with their replies, and
    /// the key that it has based a decision on.
    fn execute(&mut self, template: &str) -> (Vec<(String, Vec<String>)>, Option<String>) {
        let line = match template {
            "library" => {
                let name = format!("lib{}", self.random.random_range(0..2));
                let function = self.fill("function()~return~'$u'~end");
                format!("FUNCTION LOAD REPLACE #!lua~name={name}\nredis.register_function('{name}',{function})")
            }
            "large" => {
                let kinds = [("RPUSH $l", " $u"), ("SADD $e", " $u"), ("HSET $h", " $u $v"), ("ZADD $z", " $v $u")];
                let (command, element) = kinds.choose(&mut self.random).unwrap();
                let count = self.random.random_range(100..700);
                self.fill(&(command.to_string() + &element.repeat(count)))
            }
            "blind" => self.fill("EVAL return~redis.call('INCRBY',KEYS[1],ARGV[1]) 1 $s $v"),
            "doubling" => self.fill(
                "EVAL local~v=(redis.call('GET',KEYS[1])~or~'')..'7';redis.call('SET',KEYS[1],v);return~v 1 $s",
            ),
            "watching" => self.fill("SET $s $v"),
            "draining" => self.fill("DEL $l"),
            _ => self.fill(template),
        };
        let words = Vec::from_iter(line.split(' '));
        let reply = match template {
            "watching" => self.cluster.transaction(&[words[1]], &[&line]),
            "draining" => {
                self.cluster.transaction(&[], &[&format!("LRANGE {} 0 -1", words[1]), &line])
            }
            _ => self.cluster.write(&line),
        };
        self.story += &format!(
            "\n{} at {}: {template} {line:.90} => {:.60}",
            self.cluster.slot(),
            self.cluster.time_ms % 1_000_000,
            reply.join(" ")
        );
        let has_failed = reply.first().is_some_and(|it| it == ERROR || it == NULL);
        let (lines, decisive) = match (template, &words[..]) {
            ("draining", [_, key]) => {
                let key = key.to_string();
                self.doubtful.insert(key.clone());
                return (vec![(line, Vec::new())], (!has_failed).then_some(key));
            }
            _ if has_failed => (Vec::new(), None),
            ("blind", [.., key, amount]) => (vec![format!("INCRBY {key} {amount}")], None),
            ("doubling", [.., key]) => (vec![format!("SET {key} {}", reply[0])], Some(key)),
            (_, ["RPOPLPUSH", from, to]) => {
                (vec![format!("LPUSH {to} {}", reply[0]), format!("RPOP {from}")], None)
            }
            ("watching" | "LTRIM $l $v -1", [_, key, ..]) | (_, ["LSET" | "RENAME", key, ..]) => {
                (vec![line.clone()], Some(key))
            }
            _ => (vec![line.clone()], None),
        };
        if words[0] == "XADD" && !has_failed {
            self.stream_ids.push(reply[0].clone());
        }
        (
            lines.into_iter().map(|line| (line, reply.clone())).collect(),
            decisive.map(|key| key.to_string()),
        )
    }

    fn write(&mut self, template: &str, is_mistake: bool) {
        let (writes, decisive) = self.execute(template);
        self.pass_time();
        if is_mistake {
            self.mistakes.push(self.cluster.slot());
            self.story += " (a mistake)";
        }
        let now_ms = self.cluster.time_ms;
        for (line, reply) in &writes {
            let words = Vec::from_iter(line.split(' '));
            let reply = Vec::from_iter(reply.iter().map(String::as_str));
            let before = self.actual.clone();
            self.actual.apply(&words, &reply, now_ms);
            self.actual.tidy(now_ms);
            if !is_mistake {
                self.keep(&words, &reply, &before, decisive.as_deref());
            }
        }
    }

    /// Applies a write that is no mistake to the wanted data. `before` is the actual data before it.
    fn keep(&mut self, words: &[&str], reply: &[&str], before: &Data, decisive: Option<&str>) {
        let is_key =
            |word: &&&str| word.len() == 2 && word.starts_with(['s', 'l', 'h', 'e', 'z', 'x']);
        let keys = Vec::from_iter(words.iter().filter(is_key).map(|key| key.to_string()));
        let (old, now_ms) = (self.wanted.clone(), self.cluster.time_ms);
        let is_possible = self.wanted.apply(words, reply, now_ms).is_some();
        let value = |data: &Data, key: &str| data.0.get(key).map(|it| it.0.clone());
        let is_misled = decisive.is_some_and(|key| value(&old, key) != value(before, key));
        if decisive.is_some() || !is_possible {
            self.doubtful.extend(keys.iter().cloned());
        }
        if is_misled || !is_possible {
            self.wanted = old.clone();
            let key = keys[0].clone();
            if *before != self.actual && !self.conflicts.contains_key(&key) {
                let deadline = old.0.get(&key).and_then(|it| it.1).filter(|_| words[0] == "SETNX");
                self.conflicts.insert(key, deadline);
            }
        }
        match words {
            // The destination gets whatever the source really had.
            ["RENAME", _, key] => {
                self.wanted.0.remove(*key);
                self.wanted
                    .0
                    .extend(self.actual.0.get(*key).map(|it| (key.to_string(), it.clone())));
            }
            ["SET" | "PSETEX" | "DEL", key, ..] if decisive.is_none() => {
                _ = self.conflicts.remove(*key)
            }
            ["FLUSHALL"] => self.conflicts.clear(),
            _ => {}
        }
        self.wanted.tidy(now_ms);
    }

    fn pass_time(&mut self) {
        self.actual.tidy(self.cluster.time_ms);
        self.wanted.tidy(self.cluster.time_ms);
    }

    /// Checks the data after the undo. Returns the keys that it has left alone.
    fn check(&mut self, planner: &mut Planner, normalize: fn(&mut Value)) -> BTreeSet<String> {
        self.pass_time();
        let plan = planner.plan(&self.cluster);
        for (key, cause) in &plan {
            assert!(cause.is_some(), "{key} is still wrong");
            assert!(self.doubtful.contains(key), "{key} is no conflict");
        }
        let [mut found, mut wanted] = [Data::read(&self.cluster), self.wanted.clone()];
        let mut left = BTreeSet::from_iter(plan.keys().cloned());
        for (key, deadline) in &self.conflicts {
            let has_lapsed = deadline.is_some_and(|ms| ms <= self.cluster.time_ms);
            assert!(has_lapsed || plan.contains_key(key), "the undo has guessed {key}");
            left.insert(key.clone());
        }
        for data in [&mut found, &mut wanted] {
            data.0.retain(|key, _| !left.contains(key));
            data.0.values_mut().for_each(|(value, _)| normalize(value));
        }
        assert_same(&found, &wanted);
        left
    }
}

impl Drop for History {
    #[expect(clippy::print_stderr, reason = "a failure shows its history")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.story);
        }
    }
}

#[track_caller]
fn assert_same(found: &Data, wanted: &Data) {
    for key in found.0.keys().chain(wanted.0.keys()) {
        let [found, wanted] = [found, wanted].map(|data| format!("{:?}", data.0.get(key)));
        assert!(found == wanted, "{key} is {found:.400}, but should be {wanted:.400}");
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("UNDO_SEEDS").map_or(300, |count| count.parse().unwrap())
}

#[test]
pub(crate) fn undo_gives_the_data_without_the_mistakes_and_can_be_undone() {
    let (mut changed_count, mut conflict_count) = (0, 0);
    for seed in seeds() {
        let mut history = History::new(seed);
        history.cluster.rest();
        history.pass_time();
        let before = Data::read(&history.cluster);
        assert_same(&before, &history.actual);
        let mut planner = Planner::new(&history.mistakes);
        let plan = planner.plan(&history.cluster);
        let patches = history.cluster.undo(&mut planner);
        let left = history.check(&mut planner, |_| ());

        let after = Data::read(&history.cluster);
        for key in after.0.keys().chain(history.actual.0.keys()) {
            let is_planned = plan.get(key) == Some(&None);
            let is_unchanged = after.0.get(key) == history.actual.0.get(key);
            assert!(is_planned || is_unchanged, "the plan omits {key}");
        }
        let again = Planner::new(&history.mistakes).patches(&history.cluster);
        assert!(again.is_empty(), "a second undo changes something");

        history.cluster.undo(&mut Planner::new(&patches));
        history.pass_time();
        assert_same(&Data::read(&history.cluster), &history.actual);
        changed_count += usize::from(!patches.is_empty());
        conflict_count += usize::from(!left.is_empty());
    }
    let count = seeds().count();
    assert!(
        changed_count > count / 2 && conflict_count > count / 20,
        "{changed_count}, {conflict_count}"
    );
}

/// Two operators run the same undo, and are interrupted, while applications keep writing.
#[test]
pub(crate) fn undo_is_exact_beside_applications_interruptions_and_another_operator() {
    for seed in seeds() {
        let mut history = History::new(seed);
        let writes = Vec::from_iter(WRITES_WITH_CLEAR_EFFECT.split('|'));
        let mut operators = [(); 2].map(|()| (Planner::new(&history.mistakes), Vec::new()));
        for _ in 0..60 {
            let (planner, patches) = &mut operators[history.random.random_range(0..2)];
            match history.random.random_range(0..12) {
                0 => (*planner, *patches) = (Planner::new(&history.mistakes), Vec::new()),
                1 => *patches = planner.patches(&history.cluster),
                2 | 3 if !patches.is_empty() => {
                    // If the reply is lost, the patch may be sent again.
                    let is_lost = history.random.random_bool(0.3);
                    let patch = if is_lost { patches[0].clone() } else { patches.remove(0) };
                    let outcome = history.cluster.patch(&patch);
                    history.story +=
                        &format!("\n{}: a patch => {outcome:?}", history.cluster.slot());
                    history.actual = Data::read(&history.cluster);
                }
                _ => {
                    let template = *writes.choose(&mut history.random).unwrap();
                    history.write(template, false);
                }
            }
        }
        let [(mut planner, _), _] = operators;
        history.cluster.undo(&mut planner);
        // No item of a list is moved while workers may take it.
        history.check(&mut planner, |value| {
            if let Value::List(items) = value {
                items.sort();
            }
        });
    }
}
