//! Parses and encodes the requests of a benchmark case. `cases.toml` describes their syntax.

use std::io::Write;

use bytes::BytesMut;

/// The commands that a client sends before it waits for replies.
#[derive(Clone, Debug)]
pub(crate) struct Trip {
    commands: Vec<Vec<Word>>,
    /// Whether the commands change data, so that a Redis client must wait for a replica.
    pub(crate) writes: bool,
}

type Word = Vec<Piece>;

#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Number,
    Client,
    Value,
    Sha,
}

/// What replaces the placeholders.
pub(crate) struct Values<'a> {
    pub(crate) number: u32,
    pub(crate) client: usize,
    pub(crate) value: &'a [u8],
    pub(crate) sha: &'a [u8],
}

impl Trip {
    /// Parses round trips separated by `|`. Panics on a syntax error, because the table is part of
    /// the binary.
    pub(crate) fn parse_all(text: &str) -> Vec<Trip> {
        text.split('|').filter(|trip| !trip.trim().is_empty()).map(Trip::parse).collect()
    }

    fn parse(text: &str) -> Trip {
        let mut commands = Vec::from_iter(text.split(';').map(str::trim));
        let writes = commands.pop_if(|last| *last == "WAIT").is_some();
        Trip { commands: commands.into_iter().map(parse_command).collect(), writes }
    }

    pub(crate) fn in_transaction(mut self) -> Trip {
        self.commands.insert(0, parse_command("MULTI"));
        self.commands.push(parse_command("EXEC"));
        self
    }

    /// Turns each command into the arguments of the case's script.
    pub(crate) fn in_script(mut self) -> Trip {
        for command in &mut self.commands {
            command.splice(0..0, parse_command("EVALSHA {sha} 0"));
        }
        self
    }

    /// Appends the commands to `out`, and returns their number.
    pub(crate) fn encode(&self, values: &Values<'_>, out: &mut BytesMut) -> usize {
        let mut word = Vec::new();
        for command in &self.commands {
            put_length(out, b'*', command.len());
            for pieces in command {
                let bytes = match &pieces[..] {
                    [Piece::Text(text)] => text.as_bytes(),
                    [Piece::Value] => values.value,
                    _ => {
                        word.clear();
                        for piece in pieces {
                            piece.put(values, &mut word).expect("a vector has room");
                        }
                        &word
                    }
                };
                put_length(out, b'$', bytes.len());
                out.extend_from_slice(bytes);
                out.extend_from_slice(b"\r\n");
            }
        }
        self.commands.len()
    }
}

impl Piece {
    fn put(&self, values: &Values<'_>, out: &mut Vec<u8>) -> std::io::Result<()> {
        match self {
            Piece::Text(text) => out.write_all(text.as_bytes()),
            Piece::Number => write!(out, "{}", values.number),
            Piece::Client => write!(out, "{}", values.client),
            Piece::Value => out.write_all(values.value),
            Piece::Sha => out.write_all(values.sha),
        }
    }
}

fn put_length(out: &mut BytesMut, kind: u8, length: usize) {
    out.extend_from_slice(&[kind]);
    out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn parse_command(text: &str) -> Vec<Word> {
    text.split_whitespace().map(parse_word).collect()
}

fn parse_word(text: &str) -> Word {
    // Every second part is the name of a placeholder.
    let parts = text.split(['{', '}']).enumerate().filter(|(_, part)| !part.is_empty());
    let piece = |(index, part): (usize, &str)| match part {
        _ if index.is_multiple_of(2) => Piece::Text(part.to_owned()),
        "n" => Piece::Number,
        "client" => Piece::Client,
        "value" => Piece::Value,
        "sha" => Piece::Sha,
        _ => panic!("`{text}` has an unknown placeholder"),
    };
    parts.map(piece).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_and_wait_is_not_sent() {
        let trips = Trip::parse_all("SET k{n}:{client} {value}; WAIT | GET k");
        assert_eq!(Vec::from_iter(trips.iter().map(|trip| trip.writes)), [true, false]);
        let values = Values { number: 12, client: 3, value: b"vv", sha: b"abc" };
        let (mut out, mut expected) = (BytesMut::new(), BytesMut::new());
        assert_eq!(trips[0].clone().in_script().in_transaction().encode(&values, &mut out), 3);
        for words in [&["MULTI"][..], &["EVALSHA", "abc", "0", "SET", "k12:3", "vv"], &["EXEC"]] {
            redis_client::resp::encode(&mut expected, words);
        }
        assert_eq!(out, expected);
    }
}
