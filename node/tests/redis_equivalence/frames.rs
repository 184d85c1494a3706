//! Splits a byte stream into replies, and compares the two servers' replies.

/// Encodes a command as a RESP request.
pub(crate) fn request(command: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
    for word in command {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Returns the length of the reply at the start of `bytes`, or `None` if the reply is incomplete.
pub(crate) fn length(bytes: &[u8]) -> Option<usize> {
    let line = bytes.windows(2).position(|pair| pair == b"\r\n")? + 2;
    let number = || {
        let text = std::str::from_utf8(&bytes[1..line - 2]).expect("a number is text");
        text.parse::<i64>().expect("a length is a number")
    };
    match bytes[0] {
        b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => Some(line),
        b'$' | b'=' => match number() {
            -1 => Some(line),
            length => {
                let end = line + length as usize + 2;
                (bytes.len() >= end).then_some(end)
            }
        },
        marker @ (b'*' | b'~' | b'>' | b'%') => {
            let items = number().max(0) * if marker == b'%' { 2 } else { 1 };
            let mut end = line;
            for _ in 0..items {
                end += length(&bytes[end..])?;
            }
            Some(end)
        }
        other => panic!("no reply starts with {:?}", char::from(other)),
    }
}

/// Splits the bytes of an array reply into the bytes of its items.
fn items(array: &[u8]) -> Vec<&[u8]> {
    let mut rest = &array[array.windows(2).position(|pair| pair == b"\r\n").unwrap() + 2..];
    let mut items = Vec::new();
    while !rest.is_empty() {
        let (item, tail) = rest.split_at(length(rest).unwrap());
        items.push(item);
        rest = tail;
    }
    items
}

/// Returns the reply with its keys in sorted order, because Redis does not define their order.
pub(crate) fn comparable(command: &[Vec<u8>], reply: &[u8]) -> Vec<u8> {
    // The two servers convert a hash from `listpack` to `hashtable` at different sizes, so treat
    // both encodings as equal.
    if let Some(at) = reply.windows(13).position(|it| it == b"$9\r\nhashtable") {
        return comparable(command, &[&reply[..at], b"$8\r\nlistpack", &reply[at + 13..]].concat());
    }
    let sorted = |array: &[u8]| {
        let mut items = items(array);
        items.sort_unstable();
        items.concat()
    };
    let head = |array: &[u8]| array.split(|byte| *byte == b'\n').next().unwrap().to_vec();
    let sorted_pairs = |array: &[u8]| {
        let mut pairs: Vec<Vec<u8>> = items(array).chunks(2).map(<[_]>::concat).collect();
        pairs.sort_unstable();
        [head(array), pairs.concat()].concat()
    };
    match command[0].to_ascii_lowercase().as_slice() {
        b"hgetall" if reply[0] != b'-' => sorted_pairs(reply),
        b"hscan" if reply[0] == b'*' => [items(reply)[0], &sorted_pairs(items(reply)[1])].concat(),
        // A count of 50 makes both servers return all fields. RESP2 returns a flat list, whereas
        // RESP3 nests each field-value pair in an array.
        b"hrandfield" if reply[0] == b'*' && command[2] == b"50" => {
            let is_flat = command.len() == 4 && items(reply).iter().all(|item| item[0] == b'$');
            if is_flat { sorted_pairs(reply) } else { [head(reply), sorted(reply)].concat() }
        }
        // The servers choose different fields. Compare only the number and the kind of the items.
        b"hrandfield" if reply[0] == b'*' => {
            [head(reply), items(reply).iter().map(|item| item[0]).collect()].concat()
        }
        b"hrandfield" if reply[0] == b'$' && reply[1] != b'-' => b"$".to_vec(),
        b"keys" | b"hkeys" | b"hvals" if reply[0] == b'*' => [head(reply), sorted(reply)].concat(),
        // There are few keys and `COUNT` is large, so both servers return all keys in one reply.
        b"scan" if reply[0] == b'*' => {
            let parts = items(reply);
            [parts[0], &sorted(parts[1])].concat()
        }
        _ => reply.to_vec(),
    }
}

/// Returns true if the replies are equal. Replies that contain a time may differ slightly, because
/// the two servers receive the command at different moments.
pub(crate) fn agree(command: &[Vec<u8>], ours: &[u8], theirs: &[u8]) -> bool {
    let apart_max = match command[0].to_ascii_lowercase().as_slice() {
        b"ttl" | b"expiretime" => 20,
        b"pttl" | b"pexpiretime" => 20_000,
        // The servers may return different keys. Compare only whether there is a key at all.
        b"randomkey" => {
            return (ours == b"$-1\r\n" || ours == b"_\r\n")
                == (theirs == b"$-1\r\n" || theirs == b"_\r\n");
        }
        _ => return ours == theirs,
    };
    match (integer(ours), integer(theirs)) {
        (Some(ours), Some(theirs)) if ours > 0 && theirs > 0 => ours.abs_diff(theirs) <= apart_max,
        _ => ours == theirs,
    }
}

fn integer(reply: &[u8]) -> Option<i64> {
    std::str::from_utf8(reply).ok()?.strip_prefix(':')?.strip_suffix("\r\n")?.parse().ok()
}
