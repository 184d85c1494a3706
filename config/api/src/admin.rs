//! The requests of `paxos-node admin`. A request is a list of words, both on the command line and
//! on the admin socket. Only this module builds and parses these lists.
//!
//! Nodes and tools from different releases exchange requests, so the encoding of a request must
//! never change. The parser checks syntax and numeric ranges; the node validates names, addresses,
//! keys and ACL rules.

use std::ops::RangeInclusive;

use crate::users::Edit;

pub const USAGE: &str = include_str!("admin/usage.txt");

/// Maximum injected fsync delay. A longer delay would look like a failed disk.
const SLOWER_MS_MAX: u64 = 10_000;
/// Maximum injected wall-clock offset: two years.
const CLOCK_OFF_MS_MAX: u64 = 2 * 366 * 24 * 3_600_000;
const FAULT_SECONDS_MAX: u64 = 3_600;

/// An admin request. [`USAGE`] documents each variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Status,
    Version,
    LogLevel { filter: String },
    Reload { file: Option<String> },
    Transfer { to: Option<IdOrName> },
    Snapshot { below: u64 },
    Scrub,
    ScrubSlowly,
    Stop,
    ListMembers,
    ExportMembers,
    ImportMembers { exported: String },
    Meet(Node),
    ChangeMembers(MemberChange),
    ListUsers,
    ChangeUser { revision: u64, name: String, edit: Edit },
    Patch { base64: String },
    Chaos(Fault),
    TestAlert { seconds: u64 },
    Silence(SilenceChange),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SilenceChange {
    Cluster { seconds: u32, operator: String },
    Hosts { seconds: u32, operator: String, names: Vec<String> },
    Expire,
}

/// The id or name of a member. Only a node can resolve a name to an id, because that requires the
/// cluster configuration.
pub type IdOrName = String;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    Add { node: Node, in_place_of: Option<IdOrName>, store_version_newest: Option<u32> },
    Promote(IdOrName),
    Remove(IdOrName),
    Replace { old: IdOrName, new: IdOrName },
    Voters(Vec<IdOrName>),
    Move { member: IdOrName, to: Addresses },
    Settings(Settings),
}

/// The identity and addresses of a node, which may not be a member yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: u32,
    pub name: String,
    /// Hex-encoded.
    pub incarnation: String,
    /// Hex-encoded. Empty if the node has no key.
    pub public_key: String,
    pub addresses: Addresses,
}

/// Each address is `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    pub peer: String,
    pub client: String,
    pub http: String,
}

/// New cluster settings. `None` keeps the current value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub lease_ms: Option<u64>,
    pub drift_percent: Option<u32>,
    pub store_version: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Partition { from: Vec<u32>, seconds: u64 },
    Disk { slower_ms: u64, seconds: u64 },
    Clock { off_ms: i64, seconds: u64 },
    Data { seconds: u64 },
    Consensus { seconds: u64 },
    Heal,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("unknown verb `{0}`: `paxos-node admin --help` lists all requests")]
    UnknownVerb(String),
    /// The arguments are invalid for this verb. Contains the [`USAGE`] lines that show the verb's
    /// valid forms.
    #[error("invalid arguments: expected `{}`", .0.join("` or `"))]
    Arguments(Vec<&'static str>),
    #[error("{name} = `{text}` is not a number from {} to {}", .range.start(), .range.end())]
    Number { name: String, text: String, range: RangeInclusive<u64> },
}

type Result<T> = std::result::Result<T, ParseError>;

/// Builds a `Vec<String>` from values of different types. `; rest` appends an iterator of strings.
macro_rules! words {
    ($($word:expr),+ $(; $rest:expr)?) => {
        [$($word.to_string()),+].into_iter()$(.chain($rest))?.collect::<Vec<String>>()
    };
}

impl Request {
    /// Encodes the request for the admin socket.
    pub fn words(&self) -> Vec<String> {
        [self.operands(), self.options()].concat()
    }

    /// Returns the command-line arguments that make `paxos-node` send this request.
    pub fn arguments(&self) -> Vec<String> {
        words!["admin"; self.words()]
    }

    /// Encodes the request for logging, without password digests.
    pub fn redacted_words(&self) -> Vec<String> {
        let mut words = self.words();
        if let Request::ChangeUser { .. } = self {
            // Keep only the first four words, `user VERB REVISION NAME`. A digest would come after
            // them.
            words.truncate(4);
        }
        words
    }

    /// Returns the request's positional arguments, which precede its options.
    pub fn operands(&self) -> Vec<String> {
        match self {
            Request::Status => words!["status"],
            Request::Version => words!["version"],
            Request::LogLevel { filter } => words!["log-level", filter],
            Request::Reload { file } => words!["reload"; file.clone()],
            Request::Transfer { to } => words!["transfer"; to.clone()],
            Request::Snapshot { below } => words!["snapshot", below],
            Request::Scrub => words!["scrub"],
            Request::ScrubSlowly => words!["scrub", "slowly"],
            Request::Stop => words!["stop"],
            Request::ListMembers => words!["members"],
            Request::ExportMembers => words!["member", "export"],
            Request::ImportMembers { exported } => words!["member", "import", exported],
            Request::Meet(node) => words!["member", "meet"; node.words()],
            Request::ChangeMembers(change) => words!["member"; change.operands()],
            Request::ListUsers => words!["user", "list"],
            Request::ChangeUser { revision, name, edit } => match edit {
                Edit::Add { digest, rules } => words!["user", "add", revision, name, digest, rules],
                Edit::SetRules { rules } => words!["user", "rules", revision, name, rules],
                Edit::AddPassword { digest } => {
                    words!["user", "add-password", revision, name, digest]
                }
                Edit::DropOldPassword => words!["user", "drop-old-password", revision, name],
                Edit::Remove => words!["user", "remove", revision, name],
            },
            Request::Patch { base64 } => words!["patch", base64],
            Request::Chaos(fault) => words!["chaos"; fault.words()],
            Request::TestAlert { seconds } => words!["test-alert", seconds],
            Request::Silence(SilenceChange::Cluster { seconds, operator }) => {
                words!["silence", "cluster", seconds, operator]
            }
            Request::Silence(SilenceChange::Hosts { seconds, operator, names }) => {
                words!["silence", "hosts", seconds, operator; names.clone()]
            }
            Request::Silence(SilenceChange::Expire) => words!["silence", "expire"],
        }
    }

    fn options(&self) -> Vec<String> {
        fn option(name: &str, value: Option<impl ToString>) -> Vec<String> {
            value.map_or_else(Vec::new, |value| words![name, value])
        }
        match self {
            Request::ChangeMembers(MemberChange::Add { store_version_newest, .. }) => {
                option("--store-version-newest", *store_version_newest)
            }
            Request::ChangeMembers(MemberChange::Settings(settings)) => [
                option("--lease-ms", settings.lease_ms),
                option("--drift-percent", settings.drift_percent),
                option("--store-version", settings.store_version),
            ]
            .concat(),
            _ => Vec::new(),
        }
    }

    pub fn parse(words: &[impl AsRef<str>]) -> Result<Request> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        Ok(match words[..] {
            ["status"] => Request::Status,
            ["version"] => Request::Version,
            ["log-level", filter] => Request::LogLevel { filter: filter.into() },
            ["reload"] => Request::Reload { file: None },
            ["reload", file] => Request::Reload { file: Some(file.into()) },
            ["transfer"] => Request::Transfer { to: None },
            ["transfer", to] => Request::Transfer { to: Some(to.into()) },
            ["snapshot", slot] => {
                Request::Snapshot { below: parse_number("SLOT", slot, 0..=u64::MAX)? }
            }
            ["scrub"] => Request::Scrub,
            ["scrub", "slowly"] => Request::ScrubSlowly,
            ["stop"] => Request::Stop,
            ["members"] | ["member", "list"] => Request::ListMembers,
            ["member", "export"] => Request::ExportMembers,
            ["member", "import", text] => Request::ImportMembers { exported: text.into() },
            ["member", "meet", ref node @ ..] => match Node::parse(node)? {
                (node, []) => Request::Meet(node),
                _ => return Err(invalid_arguments("member")),
            },
            ["member", ref change @ ..] => Request::ChangeMembers(MemberChange::parse(change)?),
            ["user", "list"] => Request::ListUsers,
            ["user", verb, revision, name, ref values @ ..] => Request::ChangeUser {
                edit: parse_edit(verb, values)?,
                revision: parse_u32("REVISION", revision)?.into(),
                name: name.into(),
            },
            ["patch", base64] => Request::Patch { base64: base64.into() },
            ["chaos", ref fault @ ..] => Request::Chaos(Fault::parse(fault)?),
            ["test-alert", seconds] => {
                Request::TestAlert { seconds: parse_number("SECONDS", seconds, 0..=u64::MAX)? }
            }
            ["silence", "cluster", seconds, operator] => Request::Silence(SilenceChange::Cluster {
                seconds: parse_u32("SECONDS", seconds)?,
                operator: operator.into(),
            }),
            ["silence", "hosts", seconds, operator, ref names @ ..] => {
                Request::Silence(SilenceChange::Hosts {
                    seconds: parse_u32("SECONDS", seconds)?,
                    operator: operator.into(),
                    names: names.iter().map(|&name| name.into()).collect(),
                })
            }
            ["silence", "expire"] => Request::Silence(SilenceChange::Expire),
            _ => return Err(invalid_arguments(words.first().unwrap_or(&""))),
        })
    }
}

impl MemberChange {
    fn operands(&self) -> Vec<String> {
        match self {
            MemberChange::Add { node, in_place_of, .. } => {
                words!["add"; node.words().into_iter().chain(in_place_of.clone())]
            }
            MemberChange::Promote(member) => words!["promote", member],
            MemberChange::Remove(member) => words!["remove", member],
            MemberChange::Replace { old, new } => words!["replace", old, new],
            MemberChange::Voters(members) => words!["voters"; members.clone()],
            MemberChange::Move { member, to } => {
                words!["move", member, to.peer, to.client, to.http]
            }
            MemberChange::Settings(_) => words!["settings"],
        }
    }

    fn parse(words: &[&str]) -> Result<MemberChange> {
        Ok(match *words {
            ["add", ref rest @ ..] => {
                let (node, rest) = Node::parse(rest)?;
                let (rest, store_version_newest) = match rest {
                    [rest @ .., "--store-version-newest", n] => (rest, Some(parse_u32("N", n)?)),
                    rest => (rest, None),
                };
                let in_place_of = match *rest {
                    [] => None,
                    [old] => Some(old.into()),
                    _ => return Err(invalid_arguments("member")),
                };
                MemberChange::Add { node, in_place_of, store_version_newest }
            }
            ["promote", member] => MemberChange::Promote(member.into()),
            ["remove", member] => MemberChange::Remove(member.into()),
            ["replace", old, new] => MemberChange::Replace { old: old.into(), new: new.into() },
            ["voters", _, ..] => {
                MemberChange::Voters(words[1..].iter().map(|&member| member.into()).collect())
            }
            ["move", member, peer, client, http] => {
                MemberChange::Move { member: member.into(), to: Addresses::new(peer, client, http) }
            }
            ["settings", _, ..] => MemberChange::Settings(Settings::parse(&words[1..])?),
            _ => return Err(invalid_arguments("member")),
        })
    }
}

impl Node {
    fn words(&self) -> Vec<String> {
        let Addresses { peer, client, http } = &self.addresses;
        let key = if self.public_key.is_empty() { "-" } else { &self.public_key };
        words![self.id, self.name, self.incarnation, key, peer, client, http]
    }

    /// Parses a node from the leading words, and returns it with the remaining words.
    fn parse<'w>(words: &'w [&'w str]) -> Result<(Node, &'w [&'w str])> {
        let [id, name, incarnation, key, peer, client, http, ref rest @ ..] = *words else {
            return Err(invalid_arguments("member"));
        };
        if key.is_empty() {
            return Err(invalid_arguments("member"));
        }
        let node = Node {
            id: parse_node_id(id)?,
            name: name.into(),
            incarnation: incarnation.into(),
            public_key: if key == "-" { String::new() } else { key.into() },
            addresses: Addresses::new(peer, client, http),
        };
        Ok((node, rest))
    }
}

impl Addresses {
    pub fn new(peer: &str, client: &str, http: &str) -> Addresses {
        Addresses { peer: peer.into(), client: client.into(), http: http.into() }
    }
}

impl Settings {
    fn parse(words: &[&str]) -> Result<Settings> {
        let mut settings = Settings::default();
        for pair in words.chunks(2) {
            match *pair {
                [name @ "--lease-ms", n] => {
                    settings.lease_ms = Some(parse_number(name, n, 10..=10_000)?)
                }
                [name @ "--drift-percent", n] => settings.drift_percent = Some(parse_u32(name, n)?),
                [name @ "--store-version", n] => settings.store_version = Some(parse_u32(name, n)?),
                _ => return Err(invalid_arguments("member")),
            }
        }
        Ok(settings)
    }
}

impl Fault {
    fn words(&self) -> Vec<String> {
        match self {
            Fault::Partition { from, seconds } => {
                let ids: Vec<String> = from.iter().map(u32::to_string).collect();
                words!["partition", ids.join(","), seconds]
            }
            Fault::Disk { slower_ms, seconds } => words!["disk", slower_ms, seconds],
            Fault::Clock { off_ms, seconds } => words!["clock", off_ms, seconds],
            Fault::Data { seconds } => words!["data", seconds],
            Fault::Consensus { seconds } => words!["consensus", seconds],
            Fault::Heal => words!["heal"],
        }
    }

    fn parse(words: &[&str]) -> Result<Fault> {
        let seconds = |text| parse_number("SECONDS", text, 1..=FAULT_SECONDS_MAX);
        Ok(match *words {
            ["partition", ids, time] => Fault::Partition {
                from: ids.split(',').map(parse_node_id).collect::<Result<_>>()?,
                seconds: seconds(time)?,
            },
            ["disk", ms, time] => Fault::Disk {
                slower_ms: parse_number("MS", ms, 1..=SLOWER_MS_MAX)?,
                seconds: seconds(time)?,
            },
            ["clock", ms, time] => {
                let (sign, digits) = ms.strip_prefix('-').map_or((1, ms), |digits| (-1, digits));
                let off_ms = sign * parse_number("MS", digits, 1..=CLOCK_OFF_MS_MAX)? as i64;
                Fault::Clock { off_ms, seconds: seconds(time)? }
            }
            ["data", time] => Fault::Data { seconds: seconds(time)? },
            ["consensus", time] => Fault::Consensus { seconds: seconds(time)? },
            ["heal"] => Fault::Heal,
            _ => return Err(invalid_arguments("chaos")),
        })
    }
}

fn parse_edit(verb: &str, values: &[&str]) -> Result<Edit> {
    Ok(match (verb, values) {
        ("add", &[digest, rules]) => Edit::Add { digest: digest.into(), rules: rules.into() },
        ("rules", &[rules]) => Edit::SetRules { rules: rules.into() },
        ("add-password", &[digest]) => Edit::AddPassword { digest: digest.into() },
        ("drop-old-password", []) => Edit::DropOldPassword,
        ("remove", []) => Edit::Remove,
        _ => return Err(invalid_arguments("user")),
    })
}

/// Returns the error for invalid arguments to `verb`.
fn invalid_arguments(verb: &str) -> ParseError {
    let requests = USAGE.lines().filter_map(|line| line.strip_prefix("  "));
    let forms: Vec<_> = requests.filter(|form| form.split(' ').next() == Some(verb)).collect();
    if verb.is_empty() || forms.is_empty() {
        return ParseError::UnknownVerb(verb.into());
    }
    ParseError::Arguments(forms)
}

fn parse_number(name: &str, text: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| ParseError::Number { name: name.into(), text: text.into(), range })
}

fn parse_u32(name: &str, text: &str) -> Result<u32> {
    Ok(parse_number(name, text, 0..=u32::MAX.into())? as u32)
}

fn parse_node_id(text: &str) -> Result<u32> {
    Ok(parse_number("ID", text, 1..=u32::MAX.into())? as u32)
}

#[cfg(test)]
mod tests;
