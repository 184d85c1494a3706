//! Reads the `[backup]` table, which makes the hosts send snapshots to an operator-supplied
//! command.

use std::path::PathBuf;
use std::time::Duration;

use config::Problem;
use config::reader::Section;
use config::validate::{Parsed, duration};

const EVERY_MIN: Duration = Duration::from_secs(1);
const EVERY_MAX: Duration = Duration::from_secs(744 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub every: Duration,
    /// The command to run on the hosts, and its arguments. Never empty.
    pub send: Vec<String>,
    /// A file on the operator's machine that defines the command's secret environment variables.
    pub environment: Option<PathBuf>,
}

/// Reads `[backup]`. Returns `None` if an error was reported. `resolve` makes a local path
/// absolute.
pub(crate) fn read(table: &Section<'_>, resolve: impl Fn(&str) -> PathBuf) -> Option<Backup> {
    table.require(&["every", "send"]);
    let every = table.parsed("every", interval);
    let environment = table.parsed("environment", |text| Ok(resolve(text)));
    let send = table.list("send", |word| Ok(word.to_owned()))?;
    if !send.first().is_some_and(|word| is_command(word)) {
        let message =
            "send must start with the name or the full path of an executable on the hosts";
        let hint = r#"write each argument as a separate string, such as send = ["restic", "backup", "--stdin"]"#;
        table.findings.add(Problem::error(table.content.span_of("send"), message).hint(hint));
        return None;
    }
    Some(Backup { every: every?, send, environment })
}

fn interval(text: &str) -> Parsed<Duration> {
    let every = duration(text)?;
    match (EVERY_MIN..=EVERY_MAX).contains(&every) {
        true => Ok(every),
        false => Err("write a duration from 1s to 744h, such as `1h`".to_owned()),
    }
}

/// Returns whether `word` is an absolute path, or a name to look up in `PATH`.
fn is_command(word: &str) -> bool {
    word.starts_with('/') || !word.is_empty() && !word.contains(['/', ' '])
}

#[cfg(test)]
mod tests {
    #[test]
    fn invalid_table_is_an_error_instead_of_disabling_backups() {
        for (table, expected) in [
            ("send = ['restic']", "has no every"),
            ("every = '1ms'\nsend = ['restic']", "from 1s to 744h"),
            ("every = '1h'\nsend = 'restic backup'", "a list of strings"),
            ("every = '1h'\nsend = ['restic backup']", "each argument as a separate string"),
            ("every = '1h'\nsend = ['./mine']", "the full path"),
            ("every = '1h'\nsend = []", "send must start"),
        ] {
            let text =
                format!("{}\n[backup]\n{table}", include_str!("../inventories/loopback.toml"));
            let output = crate::parse(&text, "mine.toml", "/".as_ref()).unwrap_err().to_string();
            assert!(output.contains(expected), "{output}");
        }
    }
}
