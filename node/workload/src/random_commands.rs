//! Generates random scripts and commands on all data types. The simulator, the nemesis and
//! `run --chaos` send them, then compare the nodes' state hashes.
//!
//! No model predicts the replies; see [`crate::encodings`] for commands whose results are checked.
//! An unexpected error is still a violation, and [`CommandGenerator::untested_commands`] lists the
//! commands that never had an effect. The commands use few keys, so the data set stays small.

mod table;

use bytes::Bytes;
use redis_client::Command;
use redis_client::resp::Reply;

use table::{Capture, Expect, ROWS, Row};

/// Returns a random number below its argument.
pub type RandomBelow<'a> = &'a mut dyn FnMut(u64) -> u64;

/// Generates random requests from the command table. All clients in a run share one generator, so a
/// client calls scripts that another client loaded, usually through a different node.
#[derive(Debug)]
pub struct CommandGenerator {
    /// For each row of the command table, how many of its requests had an effect.
    effects: Vec<u64>,
    /// The SHA-1 of each script whose `SCRIPT LOAD` was acknowledged. These scripts are never sent
    /// with `EVAL`.
    shas: Vec<Bytes>,
    /// The latest reply to `DUMP`.
    payload: Option<Bytes>,
    /// Whether a `FUNCTION LOAD` was acknowledged.
    has_library: bool,
}

#[derive(Clone, Debug)]
pub struct Sample {
    row: usize,
    /// The commands to send. If there are several, they must be sent as one transaction.
    pub commands: Vec<Command>,
}

impl Sample {
    pub fn is_read(&self) -> bool {
        ROWS[self.row].is_read
    }

    /// Whether this request must fail with this error, even without a fault.
    pub fn expects(&self, error_word: &str) -> bool {
        matches!(ROWS[self.row].expect, Expect::Error(expected) if expected == error_word)
    }

    /// Whether one of the commands is a `SELECT`.
    pub fn has_select(&self) -> bool {
        self.commands.iter().any(|command| command[0] == "SELECT")
    }
}

impl Default for CommandGenerator {
    fn default() -> CommandGenerator {
        CommandGenerator {
            effects: vec![0; ROWS.len()],
            shas: Vec::new(),
            payload: None,
            has_library: false,
        }
    }
}

impl CommandGenerator {
    /// Picks a random request. Prefers commands that have not had an effect yet, so that even short
    /// runs cover the whole command table.
    pub fn draw(&self, random_below: RandomBelow<'_>) -> Sample {
        let mut rows: Vec<usize> = self.rows_without_effect().collect();
        if rows.is_empty() || random_below(2) == 0 {
            rows = (0..ROWS.len()).collect();
        }
        let row = rows[random_below(rows.len() as u64) as usize];
        let command = |text: &'static str| -> Option<Command> {
            text.split_whitespace().map(|word| self.fill(&ROWS[row], word, random_below)).collect()
        };
        match ROWS[row].text.split(';').map(command).collect() {
            Some(commands) => Sample { row, commands },
            None => self.draw(random_below),
        }
    }

    /// Expands a placeholder. Returns `None` if it depends on an earlier reply, such as a script's
    /// SHA-1, that has not arrived yet.
    fn fill(&self, row: &Row, word: &'static str, random_below: RandomBelow<'_>) -> Option<Bytes> {
        let text = match word {
            "$script" => row.script.replace("$number", &random_below(200).to_string()),
            "$sha" => {
                return self
                    .shas
                    .get(random_below(self.shas.len().max(1) as u64) as usize)
                    .cloned();
            }
            "$payload" => return self.payload.clone(),
            "$function" => return self.has_library.then(|| Bytes::from("shuffle")),
            "$member" => format!("m{}", random_below(8)),
            "$value" => "v".repeat(random_below(80) as usize),
            "$small" => (1 + random_below(4)).to_string(),
            "$number" => random_below(2_000).to_string(),
            "$float" => format!("{}.{}", random_below(60), random_below(1_000)),
            "$ms" => (1 + random_below(2_000)).to_string(),
            "$any" => {
                let types = ["hash", "list", "set", "zset", "stream", "bitmap", "hll", "geo"];
                format!(
                    "v:{}:{}",
                    types[random_below(types.len() as u64) as usize],
                    random_below(2)
                )
            }
            _ => match word.strip_prefix('@') {
                Some(family) => format!("v:{family}:{}", random_below(2)),
                None => return Some(Bytes::from(word)),
            },
        };
        Some(text.into())
    }

    /// Records the reply to a request, or to its `EXEC`. Do not pass cluster-level rejections such
    /// as `CLUSTERDOWN`. Returns an error if a correct server would never send this reply.
    pub fn record_reply(&mut self, request: &Sample, reply: &Reply) -> Result<(), String> {
        let row = &ROWS[request.row];
        let replies = match reply {
            Reply::Array(replies) if request.commands.len() > 1 => &replies[..],
            reply => std::slice::from_ref(reply),
        };
        let has_effect = match (row.expect, replies.iter().find_map(Reply::error_code)) {
            (Expect::Success | Expect::SuccessOr(_), None) => replies.iter().all(shows_effect),
            (Expect::SuccessOr(allowed), Some(word)) if word == allowed => false,
            (Expect::Error(expected), Some(word)) if word == expected => true,
            // An earlier request in the same log entry ran too long, which reduced this request's
            // budget of steps (units of work).
            (_, Some("BUSY")) => false,
            _ => return Err(format!("`{}` got the reply {reply:?}", row.name())),
        };
        self.effects[request.row] += u64::from(has_effect);
        match (row.captures, reply) {
            (Some(Capture::Sha), Reply::Bulk(sha)) if !self.shas.contains(sha) => {
                self.shas.push(sha.clone());
            }
            (Some(Capture::Payload), Reply::Bulk(payload)) => self.payload = Some(payload.clone()),
            (Some(Capture::Library), _) => self.has_library = true,
            _ => {}
        }
        Ok(())
    }

    /// Returns the number of requests that had an effect.
    pub fn effects(&self) -> u64 {
        self.effects.iter().sum()
    }

    /// Lists the command table rows whose requests have had no effect yet.
    pub fn untested_commands(&self) -> Vec<String> {
        self.rows_without_effect().map(|row| ROWS[row].name()).collect()
    }

    fn rows_without_effect(&self) -> impl Iterator<Item = usize> {
        (0..ROWS.len()).filter(|row| self.effects[*row] == 0)
    }
}

/// Returns false for replies that mean the command found or changed nothing.
fn shows_effect(reply: &Reply) -> bool {
    match reply {
        Reply::Nil => false,
        Reply::Integer(number) => *number > 0,
        // Hash field commands return nil or a negative number for each field they did not find or
        // change.
        Reply::Array(elements) => {
            elements.iter().any(|it| !matches!(it, Reply::Nil | Reply::Integer(..0)))
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(beginning: &str) -> Sample {
        let row = ROWS.iter().position(|row| row.text.starts_with(beginning)).unwrap();
        Sample { row, commands: vec![Vec::new(); ROWS[row].text.split(';').count()] }
    }

    #[test]
    fn unexpected_errors_and_unexpected_successes_are_reported() {
        let mut generator = CommandGenerator::default();
        let error = |text: &str| Reply::Error(text.to_owned());
        assert!(
            generator.record_reply(&request("EVALSHA"), &error("NOSCRIPT No matching")).is_err()
        );
        let in_transaction = Reply::Array(vec![Reply::Integer(1), error("ERR syntax error")]);
        assert!(generator.record_reply(&request("SELECT"), &in_transaction).is_err());
        assert!(
            generator.record_reply(&request("EVAL $script 1 @list $value"), &Reply::Nil).is_err()
        );
    }

    #[test]
    fn only_replies_that_show_an_effect_count() {
        let mut generator = CommandGenerator::default();
        generator.record_reply(&request("SPOP"), &Reply::Array(Vec::new())).unwrap();
        generator
            .record_reply(&request("XREADGROUP"), &Reply::Error("NOGROUP".to_owned()))
            .unwrap();
        assert_eq!(generator.untested_commands().len(), ROWS.len());
        generator.record_reply(&request("SPOP"), &Reply::Array(vec![Reply::Integer(1)])).unwrap();
        assert_eq!(generator.untested_commands().len(), ROWS.len() - 1);
    }
}
