//! Reads the tables of user-written configuration files.
//!
//! A [`Section`] returns the values of one table by key. Afterwards it reports every key that was
//! never requested as unknown, so there is no separate list of known keys to maintain.
//!
//! A getter returns `None` if the key is missing or its value is invalid, and the caller falls back
//! to a default. An invalid value also adds a problem to the [`Findings`]. Reading continues, so
//! that one pass finds all problems. Finally, [`Findings::into_result`] returns these problems
//! instead of the settings.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use crate::problem::{KEPT_MAX, Problem, Problems, Severity, Span};
use crate::spanned::{Key, Spanned, Value};
use crate::validate::{self, Parsed};

/// Size limits for lists and strings. Without them, a file from a compromised host could consume
/// excessive memory and time, because every host in an inventory gets a copy of the values in
/// `[defaults]`.
const VALUES_MAX: usize = 1_000;
const STRING_BYTES_MAX: usize = 4_096;

/// The keys whose strings messages may quote once they have been validated: names, addresses and
/// directories.
const QUOTED_KEYS: [&str; 8] =
    ["name", "address", "advertise", "deploy_dir", "data_dir", "client", "peer", "http"];

#[derive(Default)]
pub struct Findings {
    problems: RefCell<Vec<Problem>>,
    /// The parts of the file that messages may quote: keys, the values of the settings that take a
    /// number, a boolean or a keyword, and the valid values of [`QUOTED_KEYS`].
    harmless: RefCell<Vec<Span>>,
}

impl Findings {
    /// Records a problem, unless the limit for its severity has been reached. The limit exists
    /// because the file may come from a compromised host.
    pub fn add(&self, problem: Problem) {
        let mut kept = self.problems.borrow_mut();
        if kept.iter().filter(|other| other.severity == problem.severity).count() < KEPT_MAX {
            kept.push(problem);
        }
    }

    fn reveal(&self, span: &Span) {
        self.harmless.borrow_mut().push(span.clone());
    }

    pub fn has_errors_in(&self, range: &Span) -> bool {
        let is_inside = |problem: &Problem| {
            problem.severity == Severity::Error && range.contains(&problem.span.start)
        };
        self.problems.borrow().iter().any(is_inside)
    }

    /// Returns the value and the warnings. If there is an error, returns all problems instead.
    pub fn into_result<T>(
        self,
        value: Option<T>,
        file: &str,
        text: &str,
    ) -> Result<(T, Problems), Problems> {
        let problems = Problems::revealing(
            &self.harmless.into_inner(),
            file,
            text,
            self.problems.into_inner(),
        );
        if problems.has_errors() {
            return Err(problems);
        }
        Ok((value.expect("an error is recorded if there is no value"), problems))
    }
}

pub struct Section<'a> {
    pub findings: &'a Findings,
    pub content: &'a Spanned,
    /// The table's name in error messages, such as `[guard]` or `host n2`.
    title: String,
    known: RefCell<Vec<&'static str>>,
}

impl<'a> Section<'a> {
    /// Reads a table with `read`, and reports its unknown keys. Returns `None` if `content` is not
    /// a table.
    pub fn read<T>(
        title: impl Into<String>,
        content: &'a Spanned,
        findings: &'a Findings,
        read: impl FnOnce(&Section<'a>) -> T,
    ) -> Option<T> {
        let known = RefCell::default();
        let section = Section { findings, content, title: title.into(), known };
        if !matches!(content.value, Value::Table(_)) {
            return section.wrong_type(&section.title, content, "a table");
        }
        for (key, _) in content.entries() {
            findings.reveal(&key.span);
        }
        let value = read(&section);
        section.report_unknown_keys();
        Some(value)
    }

    pub fn table<T>(&self, key: &'static str, read: impl FnOnce(&Section<'a>) -> T) -> Option<T> {
        Section::read(format!("[{key}]"), self.get(key)?, self.findings, read)
    }

    /// Reads a list of tables such as `[[host]]`.
    pub fn tables<T>(&self, key: &'static str, mut read: impl FnMut(&Section<'a>) -> T) -> Vec<T> {
        let Some(list) = self.get(key) else { return Vec::new() };
        if !matches!(list.value, Value::Array(_)) {
            self.wrong_type::<()>(key, list, &format!("a list of tables, written as [[{key}]]"));
        }
        let read_one = |table: &'a Spanned| {
            let name = table.get("name").and_then(Spanned::as_str);
            let title = match name.filter(|name| validate::word(name).is_ok()) {
                Some(name) => format!("{key} {name}"),
                None => format!("[[{key}]]"),
            };
            Section::read(title, table, self.findings, &mut read)
        };
        list.items().iter().filter_map(read_one).collect()
    }

    /// Returns the value of a key without checking its type.
    pub fn get(&self, key: &'static str) -> Option<&'a Spanned> {
        let mut known = self.known.borrow_mut();
        if !known.contains(&key) {
            known.push(key);
        }
        self.content.get(key)
    }

    /// Returns all entries of the table `key`, whose keys are user-defined (label names, for
    /// example).
    pub fn entries(&self, key: &'static str) -> &'a [(Key, Spanned)] {
        let Some(table) = self.get(key) else { return &[] };
        if !matches!(table.value, Value::Table(_)) {
            self.wrong_type::<()>(key, table, "a table");
        }
        for (key, _) in table.entries() {
            self.findings.reveal(&key.span);
        }
        table.entries()
    }

    /// Reads an integer. `T` must be able to hold every value in `allowed`. If the range ends at
    /// `i64::MAX`, messages do not mention an upper limit.
    pub fn integer<T: TryFrom<i128>>(
        &self,
        key: &'static str,
        allowed: RangeInclusive<i128>,
    ) -> Option<T> {
        let item = self.get(key)?;
        let Value::Integer(number) = item.value else {
            return self.wrong_type(key, item, "an integer");
        };
        self.findings.reveal(&item.span);
        if allowed.contains(&number) {
            return Some(T::try_from(number).ok().expect("`T` can hold every allowed number"));
        }
        let (low, high) = allowed.into_inner();
        let has_limit = high != i64::MAX.into();
        let range = if has_limit { format!("{low} to {high}") } else { format!("{low} or more") };
        let problem = Problem::error(&item.span, format!("{key} = {number} is out of range"));
        self.findings.add(problem.label(range));
        None
    }

    pub fn boolean(&self, key: &'static str) -> Option<bool> {
        let item = self.get(key)?;
        match item.value {
            Value::Boolean(value) => {
                self.findings.reveal(&item.span);
                Some(value)
            }
            _ => self.wrong_type(key, item, "true or false"),
        }
    }

    pub fn parsed<T>(&self, key: &'static str, parse: impl Fn(&str) -> Parsed<T>) -> Option<T> {
        self.parse(key, self.get(key)?, parse)
    }

    /// Reads a string of any length.
    pub(crate) fn long_text(&self, key: &'static str) -> Option<String> {
        let item = self.get(key)?;
        item.as_str().map(str::to_owned).or_else(|| self.wrong_type(key, item, "a string"))
    }

    pub fn list<T>(&self, key: &'static str, parse: impl Fn(&str) -> Parsed<T>) -> Option<Vec<T>> {
        let list = self.get(key)?;
        if !matches!(list.value, Value::Array(_)) {
            return self.wrong_type(key, list, "a list of strings");
        }
        if let Some(extra) = list.items().get(VALUES_MAX) {
            let message = format!("{key} can have at most {VALUES_MAX} values");
            self.findings.add(Problem::error(&extra.span, message));
            return None;
        }
        Some(list.items().iter().filter_map(|item| self.parse(key, item, &parse)).collect())
    }

    pub fn word<T: Word>(&self, key: &'static str) -> Option<T> {
        let item = self.get(key)?;
        let Some(text) = item.as_str() else { return self.wrong_type(key, item, "a string") };
        if let Some((_, value)) = T::WORDS.iter().find(|(word, _)| *word == text) {
            self.findings.reveal(&item.span);
            return Some(*value);
        }
        let words: Vec<&str> = T::WORDS.iter().map(|(word, _)| *word).collect();
        let problem = Problem::error(&item.span, format!("{key} has an invalid value"))
            .label(format!("one of \"{}\"", words.join("\", \"")));
        self.findings.add(match nearest(text, &words) {
            Some(word) => problem.hint(format!("did you mean \"{word}\"?")),
            None => problem,
        });
        None
    }

    /// Reads the file format version, which must be 1. `remedy` is the hint to show for a higher
    /// version.
    pub fn schema(&self, remedy: &str) -> Option<u32> {
        let schema: i128 = self.integer("schema", 1..=i64::MAX.into())?;
        if schema == 1 {
            return Some(1);
        }
        let message = format!(
            "schema = {schema} is newer than 1, the newest format that this release can read"
        );
        self.findings.add(Problem::error(self.content.span_of("schema"), message).hint(remedy));
        None
    }

    pub fn require(&self, keys: &[&str]) {
        for key in keys.iter().filter(|key| self.content.get(key).is_none()) {
            let problem =
                Problem::error(&self.content.span, format!("{} has no {key}", self.title));
            self.findings.add(problem.label(format!("{key} = … is missing")));
        }
    }

    /// Parses one string value. `name` identifies the value in error messages. The errors of `parse`
    /// must not quote the value, because it may be a secret.
    pub fn parse<T>(
        &self,
        name: &str,
        item: &Spanned,
        parse: impl Fn(&str) -> Parsed<T>,
    ) -> Option<T> {
        let Some(text) = item.as_str() else { return self.wrong_type(name, item, "a string") };
        if text.len() > STRING_BYTES_MAX {
            let message = format!("{name} can have at most {STRING_BYTES_MAX} bytes");
            self.findings.add(Problem::error(&item.span, message));
            return None;
        }
        let reject = |why: String| {
            let problem = Problem::error(&item.span, format!("{name} has an invalid value"));
            self.findings.add(problem.hint(why));
        };
        let value = parse(text).map_err(reject).ok()?;
        if QUOTED_KEYS.contains(&name) {
            self.findings.reveal(&item.span);
        }
        Some(value)
    }

    fn wrong_type<T>(&self, name: &str, item: &Spanned, expected: &str) -> Option<T> {
        let message = format!("{name} must be {expected}, not {}", item.value.kind());
        self.findings.add(Problem::error(&item.span, message));
        None
    }

    fn report_unknown_keys(&self) {
        let known = self.known.borrow();
        let is_unknown = |key: &&Key| !known.contains(&key.name.as_str());
        for key in self.content.entries().iter().map(|(key, _)| key).filter(is_unknown) {
            let message = format!("{} has an unknown key `{}`", self.title, key.name);
            let hint = match nearest(&key.name, &known) {
                Some(name) => format!("did you mean `{name}`?"),
                None => format!("the known keys are {}", known.join(", ")),
            };
            self.findings.add(Problem::error(&key.span, message).hint(hint));
        }
    }
}

/// Overwrites `value` with the setting from the file (`configured`), if there is one. Otherwise
/// `value` keeps its default.
pub fn set<T>(value: &mut T, configured: Option<T>) {
    if let Some(configured) = configured {
        *value = configured;
    }
}

/// Returns the word that is most similar to `text`, or `None` if no word is similar enough.
pub fn nearest<'w>(text: &str, words: &[&'w str]) -> Option<&'w str> {
    words
        .iter()
        .map(|word| (strsim::damerau_levenshtein(text, word), *word))
        .filter(|(distance, word)| *distance <= 1 + word.len() / 5)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, word)| word)
}

/// Defines a struct for the settings in one table. Each row gives a setting's name, type and
/// default, and the [`Section`] method (with its argument) that reads it.
macro_rules! settings {
    ($name:ident {
        $($(#[$about:meta])* $key:ident: $type:ty = $default:expr, $read:ident($($how:expr)?);)*
    }) => {
        #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
        pub struct $name {
            $($(#[$about])* pub $key: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($key: $default,)* }
            }
        }

        impl $name {
            pub fn read(table: &Section<'_>) -> $name {
                let mut own = $name::default();
                $(set(&mut own.$key, table.$read(stringify!($key) $(, $how)?));)*
                own
            }
        }
    };
}

pub(crate) use settings;

/// An enum that is written as a keyword in the file, such as `lease` or `quorum`.
pub trait Word: Copy + 'static {
    const WORDS: &'static [(&'static str, Self)];
}

/// Defines the keyword that represents each enum variant in files and messages.
#[macro_export]
macro_rules! words {
    ($type:ident { $($variant:ident = $word:literal),+ }) => {
        impl $crate::reader::Word for $type {
            const WORDS: &'static [(&'static str, Self)] = &[$(($word, Self::$variant)),+];
        }

        impl ::std::fmt::Display for $type {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.pad(match self {
                    $(Self::$variant => $word),+
                })
            }
        }

        impl ::serde::Serialize for $type {
            fn serialize<S: ::serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }
    };
}
