//! Checks that each command and option of Redis 8.8 either behaves as in that release, or is in the
//! table of omissions. The manual's list comes from the same table.

use std::collections::BTreeSet;
use std::fmt::Write;

use store::commands::{self, OMISSIONS};
use store::resp::{CommandBuf, Reply};

use super::ours::Ours;
use super::real::{Connection, Real};
use super::{frames, words};

const SAMPLES: &str = include_str!("samples.txt");
const CLUSTER_MODE: &str = "# Redis runs in cluster mode.";
const DATA: &str = "MSET n 10 t text ; HSET h a 1 ; RPUSH l 1 2 ; SADD s 1 ; ZADD z 1 a ; \
    GEOADD g 1 1 a ; PFADD p a ; XADD x 1-1 f v ; XGROUP CREATE x g 0 ; \
    XREADGROUP GROUP g c STREAMS x > ; XADD x 2-1 f v";
const LIBRARY: &str = "#!lua name=lib\n\
    redis.register_function{function_name='f', callback=function() return 1 end, flags={'no-writes'}}";

fn samples(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).flat_map(|it| it.split(" | "))
}

fn call(redis: &mut Connection, command: &[Vec<u8>]) -> Vec<u8> {
    redis.send(&[command.to_vec()]);
    redis.receive()
}

/// Returns the names and values of a map in RESP2.
fn pairs(reply: &Reply) -> impl Iterator<Item = (String, &Reply)> {
    let Reply::Array(items) = reply else { panic!("{reply:?} is not a map") };
    items.chunks(2).map(|pair| (text(&pair[0]), &pair[1]))
}

fn field<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    pairs(reply).find(|(its_name, _)| its_name == name).map(|(_, value)| value)
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Integer(number) => number.to_string(),
        other => panic!("{other:?} is not a string"),
    }
}

/// Collects the options of a command, or of one of its arguments.
fn add_options(docs: &Reply, options: &mut BTreeSet<String>) {
    options.extend(field(docs, "token").map(text));
    if let Some(Reply::Array(arguments)) = field(docs, "arguments") {
        for argument in arguments {
            add_options(argument, options);
        }
    }
}

fn without_marks(call: &str) -> &str {
    call.trim_start_matches(['!', '~'])
}

/// Collects each command in a reply to `COMMAND DOCS`, such as `CLIENT KILL`, with its options.
fn add_commands(docs: &Reply, all: &mut Vec<(String, BTreeSet<String>)>) {
    for (name, docs) in pairs(docs) {
        if let Some(subcommands) = field(docs, "subcommands") {
            add_commands(subcommands, all);
        } else {
            let mut options = BTreeSet::new();
            add_options(docs, &mut options);
            all.push((name.to_uppercase().replace('|', " "), options));
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn each_command_and_option_of_redis_has_a_sample_or_is_omitted() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    let docs = call(&mut real.connect(), &words("COMMAND DOCS"));
    let mut all = Vec::new();
    add_commands(&Reply::take(&mut &docs[..]).unwrap(), &mut all);
    assert!(all.len() > 400, "only {} commands", all.len());

    let mut wrong = Vec::new();
    for (name, options) in all {
        let calls = samples(SAMPLES).flat_map(|it| it.split(" ; ")).map(without_marks);
        let calls =
            Vec::from_iter(calls.filter(|it| format!("{it} ").starts_with(&format!("{name} "))));
        let is_omitted = commands::omission(&name).is_some();
        let spec = commands::find(CommandBuf::of(name.split(' ')).as_command());
        let is_implemented = spec.is_ok_and(|spec| !spec.flags.contains("unsupported"));
        if is_omitted == is_implemented || is_implemented && calls.is_empty() {
            wrong.push(name.clone());
        }
        for option in options.iter().filter(|_| is_implemented) {
            let is_used = |call: &&str| {
                call.split(' ').any(|it| it == option || it == "_" && option.is_empty())
            };
            let name = format!("{name} … {option}");
            if calls.iter().any(is_used) == commands::omission(&name).is_some() {
                wrong.push(name);
            }
        }
    }
    assert!(wrong.is_empty(), "these need either a sample or an omission, but not both: {wrong:?}");
}

/// Runs one sample on both servers, and returns the first difference. The replies must be equal if
/// they depend only on the data. Otherwise they must have the same type.
fn compare(real: &Real, data: &str, sample: &str) -> Result<(), String> {
    let (mut ours, mut redis) = (Ours::new(), real.connect());
    for line in data.split(" ; ").filter(|it| !it.is_empty()) {
        ours.run(&words(line));
        call(&mut redis, &words(line));
    }
    let mut replies = [Vec::new(), Vec::new()];
    for line in sample.split(" ; ") {
        let [our_command, their_command] = replies.map(|previous| {
            let expand = |word: Vec<u8>| match (&word[..], Reply::take(&mut &previous[..])) {
                (b"<reply>", Some(Reply::Bulk(bytes))) => bytes.to_vec(),
                (b"<reply>", Some(other)) => text(&other).into_bytes(),
                (b"<library>", _) => LIBRARY.into(),
                _ => word,
            };
            Vec::from_iter(words(without_marks(line)).into_iter().map(expand))
        });
        let ours = ours.raw(&frames::request(&our_command));
        let theirs = match line {
            "CLIENT REPLY OFF" | "CLIENT REPLY SKIP" => Vec::new(),
            _ => call(&mut redis, &their_command),
        };
        let spec = commands::find(CommandBuf::of(&our_command).as_command()).unwrap();
        let is_exact = (spec.is_data() && spec.tips.is_empty() || line.starts_with('!'))
            && !line.trim_start_matches('!').starts_with('~');
        let agree = match is_exact {
            true => frames::agree(&our_command, &ours, &theirs),
            false => ours.first() == theirs.first(),
        };
        if !agree || theirs.starts_with(b"-") != line.starts_with('!') {
            return Err(format!(
                "{line}: ours {}, Redis {}",
                ours.escape_ascii(),
                theirs.escape_ascii()
            ));
        }
        replies = [ours, theirs];
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis"]
fn each_sample_behaves_as_in_redis() {
    let (standalone, clustered) = SAMPLES.split_once(CLUSTER_MODE).unwrap();
    let data = format!("FLUSHALL ; FUNCTION FLUSH ; {DATA}");
    let mut differences = Vec::new();
    for (text, mode, data) in [(standalone, "no", &data[..]), (clustered, "yes", "")] {
        let Some(real) = Real::start_with("redis-8.8", &["--cluster-enabled", mode]) else {
            return;
        };
        differences.extend(samples(text).filter_map(|sample| compare(&real, data, sample).err()));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn manual_lists_the_omissions() {
    const HEADER: &str = "| not supported | why, and what to use instead |\n|---|---|\n";
    let mut table = HEADER.to_owned();
    for omission in OMISSIONS {
        let names = Vec::from_iter(omission.names().map(|name| format!("`{name}`"))).join(", ");
        let (first, rest) = omission.reason.split_at(1);
        writeln!(table, "| {names} | {}{rest} |", first.to_uppercase()).unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/manual/redis.md");
    let manual = std::fs::read_to_string(path).unwrap();
    let current = format!("{}{table}", manual.split_once(HEADER).expect("the table exists").0);
    if std::env::var_os("FORMATS").is_some_and(|value| value == "write") {
        return std::fs::write(path, current).unwrap();
    }
    assert!(manual == current, "run `FORMATS=write cargo test manual_lists_the_omissions`");
}
