//! Collects a debug bundle. Bundles are attached to public bug reports, so they include only what
//! is known to be harmless. The filters run here rather than on the hosts, so they also cover the
//! files and logs that an older release wrote.

mod documents;
mod text;

use hosts::{Host, Inventory};
use paxos_host::bundle::{Format, ITEMS};
use paxos_host::protocol::{Output, ReadItem};

use self::documents::{Documents, Syntax};
use self::text::TextFilter;
use crate::discovery::harmless;
use crate::error::Error;
use crate::remote::fleet::{Fleet, Member};

/// Maximum total size of one host's bundle items. It is enforced here because a compromised host
/// could ignore the per-item limit.
const HOST_BYTES_MAX: usize = 32 << 20;

/// The files of a bundle. Text can enter it only through a filter.
pub struct Bundle<'a> {
    words: TextFilter<'a>,
    documents: Documents,
    /// Each file's path, such as `n1/status.json`, and its contents.
    files: Vec<(String, String)>,
    /// Why items are missing or incomplete.
    problems: Vec<String>,
}

impl<'a> Bundle<'a> {
    pub fn new(inventory: &'a Inventory) -> Bundle<'a> {
        let (words, documents) = (TextFilter::new(inventory), Documents::default());
        Bundle { words, documents, files: Vec::new(), problems: Vec::new() }
    }

    /// Adds the items of all connected hosts, and records which hosts are unreachable.
    pub async fn collect(&mut self, fleet: &Fleet) {
        // Omit the causes and hints, which quote ssh's output and the operator's local paths.
        for Error { host, headline, .. } in &fleet.unreachable {
            self.add_problem(host.as_deref().unwrap_or("cluster"), headline);
        }
        let (hosts, _) = fleet.gather(async |member| Ok(read_items(&member).await)).await;
        for (member, outputs) in hosts {
            for ((file, ..), output) in ITEMS.iter().zip(outputs) {
                self.add(&member.host, file, output);
            }
        }
    }

    /// Adds the harmless parts of the item `file`, which must be one of [`ITEMS`], or records why it
    /// could not be read.
    pub fn add(&mut self, host: &Host, file: &str, output: Result<Output, String>) {
        let (_, format, _) = ITEMS.iter().find(|(name, ..)| *name == file).expect("a known item");
        let path = format!("{}/{file}", host.name);
        let output = match output {
            Ok(output) => output,
            Err(why) => return self.add_problem(&path, &why),
        };
        if output.status != 0 {
            self.add_problem(&path, &format!("exit status {}: {}", output.status, output.stderr));
        }
        match self.filter(*format, &output.stdout) {
            Some(text) => self.files.push((path, text)),
            None => self.add_problem(&path, "omitted, because it has a syntax error"),
        }
    }

    /// Returns the harmless parts of an item, or `None` if it cannot be parsed.
    fn filter(&mut self, format: Format, text: &str) -> Option<String> {
        let words = &self.words;
        let mut document =
            |syntax, allowlist| self.documents.filter(text, syntax, allowlist, words);
        match format {
            _ if text.is_empty() => Some(String::new()),
            Format::Facts => Some(text.to_owned()),
            Format::Metrics => {
                let is_private =
                    |line: &str| ["user=\"", "queue=\""].iter().any(|it| line.contains(it));
                Some(text.split_inclusive('\n').filter(|line| !is_private(line)).collect())
            }
            Format::Status => document(Syntax::Json, &harmless::STATUS),
            Format::State => document(Syntax::Json, &harmless::STATE),
            Format::Settings => document(Syntax::Toml, &harmless::SETTINGS),
            Format::Inventory => document(Syntax::TomlOrJson, &harmless::INVENTORY),
            Format::Audit => document(Syntax::JsonLines, &harmless::AUDIT),
            Format::Log => Some(words.log(text)),
            Format::KernelLog => Some(words.kernel_log(text)),
            Format::Messages => Some(text.lines().map(|line| words.message(line) + "\n").collect()),
        }
    }

    /// Records the first line of `why`. Further lines may quote a file.
    fn add_problem(&mut self, subject: &str, why: &str) {
        let why = self.words.message(why);
        self.problems.push(format!("{subject}: {why}"));
    }

    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// Returns the path and the contents of each file, including `PROBLEMS.txt`.
    pub fn into_files(mut self) -> Vec<(String, String)> {
        self.files.push(("PROBLEMS.txt".to_owned(), self.problems.join("\n") + "\n"));
        self.files
    }
}

/// Reads all [`ITEMS`] from one host, in order.
async fn read_items(member: &Member) -> Vec<Result<Output, String>> {
    let (mut outputs, mut bytes_left) = (Vec::new(), HOST_BYTES_MAX);
    for (file, ..) in ITEMS {
        outputs.push(match member.call("read this item", ReadItem(file.to_owned())).await {
            Ok(output) => within_budget(&mut bytes_left, output),
            Err(error) => Err(error.to_string()),
        });
    }
    outputs
}

/// Returns `output` if it fits in `bytes_left`, and deducts its length from that budget.
fn within_budget(bytes_left: &mut usize, output: Output) -> Result<Output, String> {
    let left = bytes_left.checked_sub(output.stdout.len() + output.stderr.len());
    *bytes_left =
        left.ok_or(format!("the host sent more than {} MiB in total", HOST_BYTES_MAX >> 20))?;
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_from_one_host_share_a_size_limit() {
        let output = Output { status: 0, stdout: "abc".to_owned(), stderr: "de".to_owned() };
        let mut bytes_left = 9;
        let [first, second] = [(); 2].map(|()| within_budget(&mut bytes_left, output.clone()));
        assert_eq!(first.unwrap().stdout, "abc");
        assert!(second.is_err());
    }
}
