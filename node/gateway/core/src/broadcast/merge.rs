//! Merges the replies of several nodes. Each function returns `None` if the reply of the caller's
//! own node stands as it is.

use resp::gateway::{BROADCAST_NAME, MISSING_FIELD};
use rustc_hash::FxHashSet;

/// The reply to `CLIENT KILL address` of a node that does not have this client.
pub(super) const NO_SUCH_CLIENT: &[u8] = b"-ERR No such client\r\n";
/// The fields of `INFO clients` that count connections.
const CLIENT_COUNTS: [&str; 5] = [
    "connected_clients",
    "blocked_clients",
    "tracking_clients",
    "pubsub_clients",
    "watching_clients",
];

/// Merges replies to `CLIENT LIST`.
pub(super) fn lists(own: &[u8], others: &[Vec<u8>]) -> Option<Vec<u8>> {
    let texts = others.iter().filter_map(|reply| text_of(reply));
    let (mut merged, mut listed) = (String::new(), FxHashSet::default());
    for text in [text_of(own)?].into_iter().chain(texts) {
        // A client that has just been rerouted is on two nodes. Two lines of one node are always
        // different clients.
        let identity = |line| (field(line, "addr="), field(line, "name="));
        for line in text.split_inclusive('\n') {
            let is_broadcast = field(line, "name=") == Some(BROADCAST_NAME);
            if !is_broadcast && !listed.contains(&identity(line)) {
                merged.push_str(line);
            }
        }
        listed.extend(text.split_inclusive('\n').map(identity));
    }
    Some(encode_like(own, &merged))
}

fn field<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.split_ascii_whitespace().find_map(|field| field.strip_prefix(prefix))
}

/// Merges replies to `CLIENT KILL` or `CLIENT UNBLOCK`.
pub(super) fn counts(own: &[u8], others: &[Vec<u8>]) -> Option<Vec<u8>> {
    // `CLIENT KILL address` replies with a status instead of a count.
    if own == NO_SUCH_CLIENT {
        return others.iter().find(|reply| *reply == b"+OK\r\n").cloned();
    }
    let count = |reply: &[u8]| {
        str::from_utf8(reply.strip_prefix(b":")?).ok()?.trim_end().parse::<u32>().ok()
    };
    let other_count: u64 = others.iter().filter_map(|reply| count(reply)).map(u64::from).sum();
    Some(format!(":{}\r\n", u64::from(count(own)?) + other_count).into_bytes())
}

/// Adds the other nodes' replies to `INFO clients` to a reply that has this section. `missing`
/// names what the counts leave out.
pub(super) fn info(own: &[u8], others: &[Vec<u8>], missing: &[&str]) -> Option<Vec<u8>> {
    let value = |line: &str, name: &str| {
        line.strip_prefix(name)?.strip_prefix(':')?.trim_end().parse::<u32>().ok()
    };
    let total = |line: &str| {
        let (name, own) =
            CLIENT_COUNTS.iter().find_map(|name| Some((*name, value(line, name)?)))?;
        let texts = others.iter().filter_map(|reply| text_of(reply));
        let values = texts.filter_map(|text| text.lines().find_map(|line| value(line, name)));
        let sum: u64 = values.map(u64::from).sum();
        Some(format!("{name}:{}\r\n", u64::from(own) + sum))
    };
    let mut merged = String::new();
    for line in text_of(own)?.split_inclusive('\n').filter(|it| !it.starts_with(MISSING_FIELD)) {
        merged.push_str(total(line).as_deref().unwrap_or(line));
        if line.starts_with("connected_clients:") && !missing.is_empty() {
            merged.push_str(&format!("{MISSING_FIELD}:{}\r\n", missing.join(",")));
        }
    }
    Some(encode_like(own, &merged))
}

/// Returns the text of a bulk string, or of a RESP3 verbatim string.
fn text_of(reply: &[u8]) -> Option<&str> {
    let (header, body) = str::from_utf8(reply).ok()?.strip_suffix("\r\n")?.split_once("\r\n")?;
    match header.as_bytes().first()? {
        b'$' => Some(body),
        b'=' => body.strip_prefix("txt:"),
        _ => None,
    }
}

/// Encodes `text` as the same type as `reply`.
fn encode_like(reply: &[u8], text: &str) -> Vec<u8> {
    let (kind, format) = if reply.starts_with(b"=") { ('=', "txt:") } else { ('$', "") };
    format!("{kind}{}\r\n{format}{text}\r\n", format.len() + text.len()).into_bytes()
}
