//! Filters the logs and messages in a debug bundle.
//!
//! Our binaries write plain words, numbers and addresses, and they quote the strings that clients
//! choose. Only those plain parts are kept, together with the names and directories of the hosts.
//! URLs, other paths, quoted strings and the output of other programs are hidden.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use hosts::Inventory;

const HIDDEN: &str = "<hidden>";

/// The log fields whose quoted value is a message from our binaries, rather than a client's string.
const MESSAGE_FIELDS: [&str; 6] = ["error=", "why=", "kind=", "file=", "address=", "words=["];

/// How the lines without a timestamp start that the Rust runtime and our `main` functions print. Any
/// other such line continues a message, and may quote a settings file or the data of a panic.
const UNTIMED_LINES: [&str; 5] =
    ["error: ", "  caused by: ", "thread '", "memory allocation of ", "fatal runtime error: "];

/// A kernel message is included if it contains one of these, in lowercase.
const KERNEL_TOPICS: [&str; 13] = [
    "paxos",
    "out of memory",
    "oom-kill",
    "i/o error",
    "ext4-fs",
    "xfs (",
    "btrfs",
    "nvme",
    "blocked for more than",
    "lockup",
    "link is",
    "syn flooding",
    "clocksource",
];

const FILE_EXTENSIONS: [&str; 5] = [".toml", ".json", ".log", ".service", ".sock"];

pub(super) struct TextFilter<'a> {
    /// The cluster's name, and the names and addresses of its hosts.
    names: BTreeSet<&'a str>,
    directories: BTreeSet<&'a str>,
}

impl<'a> TextFilter<'a> {
    pub(super) fn new(inventory: &'a Inventory) -> TextFilter<'a> {
        let mut names = BTreeSet::from([inventory.cluster.name.as_str()]);
        let mut directories = BTreeSet::new();
        for host in inventory.all_hosts() {
            names.extend([&host.name, &host.address, &host.advertise].map(String::as_str));
            directories
                .extend([&host.deploy_dir, &host.data_dir].iter().flat_map(|it| it.to_str()));
        }
        TextFilter { names, directories }
    }

    fn is_name(&self, text: &str) -> bool {
        self.names.contains(text)
    }

    pub(super) fn log(&self, text: &str) -> String {
        let mut filtered = String::new();
        for line in text.lines() {
            let has_timestamp =
                line.get(4..11).is_some_and(|it| it.starts_with('-') && it.ends_with('T'));
            match has_timestamp || UNTIMED_LINES.iter().any(|start| line.starts_with(start)) {
                true => filtered += &self.message(line),
                false => filtered += HIDDEN,
            }
            filtered.push('\n');
        }
        filtered
    }

    /// Returns the kernel's messages about memory, disks, links, clocks and our processes.
    pub(super) fn kernel_log(&self, text: &str) -> String {
        let is_relevant = |line: &&str| {
            let line = line.to_lowercase();
            KERNEL_TOPICS.iter().any(|topic| line.contains(topic)) && !line.contains("command line")
        };
        text.lines().filter(is_relevant).map(|line| self.words(line) + "\n").collect()
    }

    /// Returns the harmless parts of the first line of `text`.
    pub(super) fn message(&self, text: &str) -> String {
        let line = text.lines().next().unwrap_or_default();
        // The backup job quotes the output of the operator's command.
        match line.split_once(" backup: failed: ") {
            Some((before, _)) => format!("{} backup: failed: {HIDDEN}", self.words(before)),
            None => self.words(line),
        }
    }

    /// Returns the harmless parts of a `paxosctl` command line. The names and rules of Redis users
    /// may look like plain words, so only options are kept after `user VERB`.
    pub(super) fn command(&self, line: &str) -> String {
        let tokens = tokens(line);
        let user_at = tokens.iter().position(|token| *token == "user");
        let mut filtered = Vec::new();
        for (at, token) in tokens.iter().enumerate() {
            filtered.push(
                match user_at.is_some_and(|it| at > it + 1) && !token.starts_with("--") {
                    true => HIDDEN.to_owned(),
                    false => self.token(token),
                },
            );
        }
        filtered.join(" ")
    }

    fn words(&self, line: &str) -> String {
        Vec::from_iter(tokens(line).into_iter().map(|token| self.token(token))).join(" ")
    }

    fn token(&self, token: &str) -> String {
        if let Some(field) = MESSAGE_FIELDS.iter().find(|it| token.starts_with(**it)) {
            return format!("{field}{}", self.quoted_message(&token[field.len()..]));
        }
        let (field, value) = match token.find('=') {
            Some(at) if trim_punctuation(&token[..at]).split('.').all(is_plain) => {
                token.split_at(at + 1)
            }
            _ => ("", token),
        };
        let word = trim_punctuation(value);
        let is_harmless = match word.starts_with(['"', '\'']) {
            true => self.is_name(word.trim_matches(['"', '\''])),
            false => self.is_harmless(word),
        };
        if is_harmless {
            token.to_owned()
        } else {
            format!("{field}{}", value.replacen(word, HIDDEN, 1))
        }
    }

    /// Filters a field's value, which is a message and may be in quotes.
    fn quoted_message(&self, value: &str) -> String {
        let Some(quoted) = value.strip_prefix('"') else {
            return if self.is_harmless(trim_punctuation(value)) { value } else { HIDDEN }
                .to_owned();
        };
        // An escape starts a nested quotation or another line.
        let (message, rest) = quoted.split_at(quoted.find(['"', '\\']).unwrap_or(quoted.len()));
        let more = if rest.starts_with('\\') { HIDDEN } else { "" };
        let punctuation = rest.rsplit_once('"').map_or("", |(_, after)| after);
        let punctuation = if trim_punctuation(punctuation).is_empty() { punctuation } else { "" };
        format!("\"{}{more}\"{punctuation}", self.words(message))
    }

    fn is_harmless(&self, word: &str) -> bool {
        let host = word.rsplit_once(':').filter(|(_, port)| is_number(port)).map(|(host, _)| host);
        let in_directory = |directory: &&str| {
            let rest = word.strip_prefix(directory);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let file = FILE_EXTENSIONS.iter().find_map(|it| word.strip_suffix(it));
        is_plain(file.unwrap_or(word))
            || is_number(word)
            || is_ip_address(word)
            || is_source_location(word)
            || self.is_name(host.unwrap_or(word))
            || self.directories.iter().any(in_directory)
            || word == "I/O"
    }
}

/// Splits a line at the spaces outside of quotes. A quotation without an end runs to the end of the
/// line.
fn tokens(line: &str) -> Vec<&str> {
    let (mut tokens, mut start) = (Vec::new(), 0);
    let (mut quote, mut previous) = (None, ' ');
    let mut characters = line.char_indices();
    while let Some((at, character)) = characters.next() {
        match (quote, character) {
            (Some(_), '\\') => drop(characters.next()),
            (Some(open), _) if open == character => quote = None,
            // An apostrophe opens no quotation.
            (None, '\'') if previous.is_alphanumeric() => {}
            (None, '"' | '\'') => quote = Some(character),
            (None, ' ') => {
                tokens.push(&line[start..at]);
                start = at + 1;
            }
            _ => {}
        }
        previous = character;
    }
    tokens.push(&line[start..]);
    tokens
}

fn trim_punctuation(token: &str) -> &str {
    token.trim_matches(|c| "()[]{}<>,.;:!?`".contains(c))
}

/// Returns whether `word` consists of ordinary words, numbers and release names, such as `Run`, `TLS`,
/// `--dry-run`, `node's`, `phase1_us` or `systemd[1]`.
fn is_plain(word: &str) -> bool {
    word.split(['-', '_', '\'', '[', '(', ':']).all(|part| {
        let letters = part.strip_suffix(|c: char| c.is_ascii_digit()).unwrap_or(part);
        let is_word = letters.bytes().skip(1).all(|byte| byte.is_ascii_lowercase());
        let is_acronym = letters.trim_end_matches('s').bytes().all(|it| it.is_ascii_uppercase());
        let is_alphabetic = letters.bytes().all(|byte| byte.is_ascii_alphabetic());
        (is_alphabetic && letters.len() <= 16 && (is_word || is_acronym))
            || is_number(part)
            || ["KiB", "MiB", "GiB"].contains(&part)
            || crate::digest::is_name(part)
    })
}

/// Returns whether `word` is a number with an optional unit, a timestamp, a version or a ballot.
fn is_number(word: &str) -> bool {
    let digits = word.strip_prefix('c').unwrap_or(word).trim_end_matches(['k', 'B', 'u', 'µ', 's']);
    digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.chars().all(|c| c.is_ascii_digit() || ".,:+-/%TZdhm".contains(c))
}

/// Accepts an address with or without a port. The `[` of an IPv6 address has been trimmed.
fn is_ip_address(word: &str) -> bool {
    word.parse::<IpAddr>().is_ok() || format!("[{word}").parse::<SocketAddr>().is_ok()
}

/// Returns whether `word` is the location of a panic, such as `node/src/data.rs:12:5`.
fn is_source_location(word: &str) -> bool {
    word.split_once(".rs:").is_some_and(|(path, line)| !path.contains(':') && is_number(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "2026-12-21T03:11:42.123456Z";

    fn inventory() -> Inventory {
        let text = "schema = 1\ncluster.name = 'demo'\n\
                    [[host]]\nname = 'n1'\nid = 1\naddress = 'db1.example.com'";
        hosts::parse(text, "mine.toml", "/".as_ref()).unwrap()
    }

    fn assert_filtered(line: &str, expected: &str) {
        let filtered = TextFilter::new(&inventory()).log(&format!("{TIME} {line}"));
        assert_eq!(filtered, format!("{TIME} {expected}\n"));
    }

    #[test]
    fn ordinary_log_lines_are_unchanged() {
        for line in [
            " INFO this node leads ballot=c3/7.2 adopted=0 phase1_us=412",
            r#" INFO node started name="n1" client=[fd00::1]:6379 peer=10.0.0.1:7380"#,
            r#" INFO connected peer=n2 address="db1.example.com:7380" lane=control"#,
            " WARN cannot write /var/lib/paxos/starts: No space left on device (os error 28)",
            " WARN node.toml has lease_ms = 100; run `paxosctl member settings --lease-ms 5`",
            r#"ERROR journal I/O failed; check this node's disk error="fsync took 1.5s" ms=3"#,
            "ERROR panicked at node/src/data.rs:12:5:",
            "agent: release 0123456789ab was rolled back after 1m30s",
        ] {
            assert_filtered(line, line);
        }
    }

    #[test]
    fn client_strings_urls_and_other_paths_are_hidden() {
        for (line, expected) in [
            (r#"closed name="a \" b=c" bytes=1"#, "closed name=<hidden> bytes=1"),
            (r#"flush user="ann" count=1"#, "flush user=<hidden> count=1"),
            (
                r#"admin words=["user", "add", "ann"]"#,
                r#"admin words=["user", <hidden>, <hidden>]"#,
            ),
            ("see https://a/b, ann@a.b or /home/ann.", "see <hidden>, <hidden> or <hidden>."),
            ("bad T0KEN, aBcD and 'key name", "bad <hidden>, <hidden> and <hidden>"),
            (r#"error="got \"key\" twice""#, r#"error="got <hidden>""#),
            ("backup: failed: bad password abc", "backup: failed: <hidden>"),
            ("panicked at a.rs:1:2:\nthe value is secret", "panicked at a.rs:1:2:\n<hidden>"),
        ] {
            assert_filtered(line, expected);
        }
    }

    #[test]
    fn command_keeps_its_verb_options_and_hosts() {
        let inventory = inventory();
        for (line, expected) in [
            ("user add ann --rules '~orders:* -get'", "user add <hidden> --rules <hidden>"),
            ("restore --set-aside /home/ann/backup", "restore --set-aside <hidden>"),
            ("member rebuild n1", "member rebuild n1"),
            (
                "release (of ann@pc for user remove bob)",
                "release (of <hidden> for user remove <hidden>",
            ),
        ] {
            assert_eq!(TextFilter::new(&inventory).command(line), expected);
        }
    }

    #[test]
    fn kernel_log_keeps_only_relevant_lines() {
        let kill = "[ 9.5] Out of memory: Killed process 812 (paxos-node) total-vm:1024kB\n";
        let log = format!("[ 0.1] Command line: nvme.x=1 key=abc\n[ 1.2] CIFS: user ann\n{kill}");
        assert_eq!(TextFilter::new(&inventory()).kernel_log(&log), kill);
    }
}
