//! A user's permissions, parsed from Redis ACL rules. `commands/acl.rs` checks commands against
//! them.
//!
//! This module does not depend on the command table, so all releases parse a given set of rules
//! identically.

mod categories;

pub use self::categories::Categories;
use crate::budget::{Budget, Limit};
use crate::resp::glob;

const RULES_BYTES_MAX: usize = 4 << 10;
/// The request is charged one budget step per this many comparisons (of bytes or of rules).
const COMPARISONS_PER_STEP: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Permissions {
    /// Whether a command is allowed if no rule in `commands` matches it.
    allows_other_commands: bool,
    /// The last matching rule wins.
    commands: Vec<CommandRule>,
    has_all_keys: bool,
    keys: Vec<(String, KeyAccess)>,
    has_all_channels: bool,
    channels: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandRule {
    allows: bool,
    /// Lowercase, such as `get`, `client|list` or `@read`.
    name: String,
    category: Option<Categories>,
}

/// The access that a key pattern grants, or that a command requires. `EXISTS` requires neither read
/// nor write access, so any matching pattern allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyAccess {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

pub(crate) static ALL_PERMISSIONS: Permissions = Permissions::all_or_none(true);
pub(crate) static NO_PERMISSIONS: Permissions = Permissions::all_or_none(false);

impl Permissions {
    const fn all_or_none(has_all: bool) -> Permissions {
        Permissions {
            allows_other_commands: has_all,
            commands: Vec::new(),
            has_all_keys: has_all,
            keys: Vec::new(),
            has_all_channels: has_all,
            channels: Vec::new(),
        }
    }

    /// Starts with no permissions, and applies the rules from left to right.
    pub(crate) fn parse(rules: &str) -> Result<Permissions, String> {
        if rules.len() > RULES_BYTES_MAX {
            return Err(format!(
                "the rules are longer than {RULES_BYTES_MAX} bytes: use categories and broader \
                 patterns"
            ));
        }
        let mut permissions = NO_PERMISSIONS.clone();
        for rule in rules.split_ascii_whitespace() {
            // This error must not echo the password.
            if rule.starts_with(['>', '<', '#', '!']) {
                return Err(
                    "rules cannot set a password: remove the rule that starts with >, <, # or !"
                        .to_owned(),
                );
            }
            permissions.add(rule).map_err(|why| format!("invalid rule {rule:?}: {why}"))?;
        }
        Ok(permissions)
    }

    fn add(&mut self, rule: &str) -> Result<(), &'static str> {
        if rule.contains(char::is_control) {
            return Err("it contains a control character");
        }
        match rule.to_ascii_lowercase().as_bytes() {
            b"allcommands" => return self.add("+@all"),
            b"nocommands" => return self.add("-@all"),
            b"+@all" | b"-@all" => {
                self.allows_other_commands = rule.starts_with('+');
                self.commands.clear();
            }
            word @ (b"~*" | b"allkeys" | b"resetkeys") => {
                self.has_all_keys = word != b"resetkeys";
                self.keys.clear();
            }
            word @ (b"&*" | b"allchannels" | b"resetchannels") => {
                self.has_all_channels = word != b"resetchannels";
                self.channels.clear();
            }
            [sign @ (b'+' | b'-'), ..] => return self.add_command(*sign == b'+', &rule[1..]),
            [b'~' | b'%', ..] => return self.add_keys(rule),
            [b'&', ..] if self.has_all_channels => {
                return Err("an earlier rule already allows all channels; remove one of the two");
            }
            [b'&', ..] => self.channels.push(rule[1..].to_owned()),
            [b'(', ..] => return Err("selectors are not supported; add a second user"),
            _ => {
                return Err(
                    "expected +command, -command, +@category, -@category, ~keys, %R~keys, %W~keys \
                     or &channels",
                );
            }
        }
        Ok(())
    }

    fn add_command(&mut self, allows: bool, name: &str) -> Result<(), &'static str> {
        let category = match name.as_bytes() {
            [b'@', name @ ..] => {
                Some(Categories::named(name).ok_or("no such category; ACL CAT lists them")?)
            }
            _ => None,
        };
        self.commands.push(CommandRule { allows, name: name.to_ascii_lowercase(), category });
        Ok(())
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), &'static str> {
        const FORMS: &str = "expected ~keys, %R~keys or %W~keys";
        if self.has_all_keys {
            return Err("an earlier rule already allows all keys; remove one of the two");
        }
        let (prefix, pattern) = rule.split_once('~').ok_or(FORMS)?;
        let added = match prefix.to_ascii_uppercase().as_str() {
            "" | "%RW" | "%WR" => KeyAccess { reads: true, writes: true },
            "%R" => KeyAccess { reads: true, writes: false },
            "%W" => KeyAccess { reads: false, writes: true },
            _ => return Err(FORMS),
        };
        match self.keys.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, access)) => {
                access.reads |= added.reads;
                access.writes |= added.writes;
            }
            None => self.keys.push((pattern.to_owned(), added)),
        }
        Ok(())
    }

    pub(crate) fn is_unrestricted(&self) -> bool {
        self.allows_other_commands
            && self.commands.is_empty()
            && self.has_all_keys
            && self.has_all_channels
    }

    pub(crate) fn has_all_keys(&self) -> bool {
        self.has_all_keys
    }

    pub(crate) fn may_read_all_keys(&self) -> bool {
        self.has_all_keys
            || self.keys.iter().any(|(pattern, access)| pattern == "*" && access.reads)
    }

    /// Returns the commands and subcommands that the rules mention by name.
    pub(crate) fn command_names(&self) -> impl Iterator<Item = &str> {
        self.commands.iter().filter(|rule| rule.category.is_none()).map(|rule| rule.name.as_str())
    }

    /// Whether the rules allow this Redis command. A rule for a command such as `client` also
    /// matches its subcommands.
    pub(crate) fn allows_command(
        &self,
        name: &str,
        categories: Categories,
        budget: &Budget,
    ) -> Result<bool, Limit> {
        budget.spend(self.commands.len() / COMPARISONS_PER_STEP)?;
        let matches = |rule: &&CommandRule| match rule.category {
            Some(category) => category.overlap(categories),
            None => name
                .strip_prefix(&rule.name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('|')),
        };
        Ok(self
            .commands
            .iter()
            .rfind(matches)
            .map_or(self.allows_other_commands, |rule| rule.allows))
    }

    /// Whether the rules allow the `needed` access to `key`. As in Redis, a single pattern must
    /// grant all the access that the command requires.
    pub(crate) fn allows_key(
        &self,
        key: &[u8],
        needed: KeyAccess,
        budget: &Budget,
    ) -> Result<bool, Limit> {
        budget.spend(self.keys.len() / COMPARISONS_PER_STEP)?;
        for (pattern, access) in &self.keys {
            let is_enough = (access.reads || !needed.reads) && (access.writes || !needed.writes);
            if is_enough && matches(pattern, key, budget)? {
                return Ok(true);
            }
        }
        Ok(self.has_all_keys)
    }

    pub(crate) fn allows_channel(&self, channel: &[u8], budget: &Budget) -> Result<bool, Limit> {
        for pattern in &self.channels {
            if matches(pattern, channel, budget)? {
                return Ok(true);
            }
        }
        Ok(self.has_all_channels)
    }

    /// Whether the rules allow subscribing to `pattern`. As in Redis, a `PSUBSCRIBE` pattern must
    /// be literally equal to a rule's pattern.
    pub(crate) fn allows_channel_pattern(
        &self,
        pattern: &[u8],
        budget: &Budget,
    ) -> Result<bool, Limit> {
        budget.spend(self.channels.len())?;
        Ok(self.has_all_channels || self.channels.iter().any(|own| own.as_bytes() == pattern))
    }

    pub(crate) fn command_rules(&self) -> String {
        let sign = |allows| if allows { '+' } else { '-' };
        let mut rules = vec![format!("{}@all", sign(self.allows_other_commands))];
        rules.extend(self.commands.iter().map(|it| format!("{}{}", sign(it.allows), it.name)));
        rules.join(" ")
    }

    pub(crate) fn key_rules(&self) -> String {
        let rules = self.keys.iter().map(|(pattern, access)| match access {
            KeyAccess { writes: false, .. } => format!("%R~{pattern}"),
            KeyAccess { reads: false, .. } => format!("%W~{pattern}"),
            _ => format!("~{pattern}"),
        });
        if self.has_all_keys { "~*".to_owned() } else { Vec::from_iter(rules).join(" ") }
    }

    pub(crate) fn channel_rules(&self) -> String {
        let rules = self.channels.iter().map(|pattern| format!("&{pattern}"));
        if self.has_all_channels { "&*".to_owned() } else { Vec::from_iter(rules).join(" ") }
    }
}

fn matches(pattern: &str, name: &[u8], budget: &Budget) -> Result<bool, Limit> {
    let comparisons_max = budget.steps_left().saturating_mul(COMPARISONS_PER_STEP);
    let mut comparisons_left = comparisons_max;
    let matches = glob::matches(pattern.as_bytes(), name, &mut comparisons_left);
    budget.spend(1 + (comparisons_max - comparisons_left) / COMPARISONS_PER_STEP)?;
    matches.map_err(|_| Limit::Steps)
}
