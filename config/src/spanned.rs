//! Parses TOML into a tree that records the source span of every key and value.

use std::collections::BTreeSet;

use toml::de::{DeTable, DeValue};

use crate::problem::{Problem, Span};

/// A value and its span in the source. For a table, this is the header's span. The root table has
/// no header, so its span is [`NOWHERE`](crate::NOWHERE).
#[derive(Clone, Debug)]
pub struct Spanned {
    pub span: Span,
    pub value: Value,
}

#[derive(Clone, Debug)]
pub enum Value {
    /// The table's entries, in source order.
    Table(Vec<(Key, Spanned)>),
    Array(Vec<Spanned>),
    String(String),
    Integer(i128),
    Boolean(bool),
    /// A value that no setting accepts, such as a float, a date or null. The field names its type.
    Other(&'static str),
}

#[derive(Clone, Debug)]
pub struct Key {
    pub name: String,
    pub span: Span,
}

/// Parses a TOML document, or returns all of its syntax errors.
pub fn parse(text: &str) -> Result<Spanned, Vec<Problem>> {
    let (table, errors) = DeTable::parse_recoverable(text);
    if errors.is_empty() {
        return Ok(convert(table.span(), DeValue::Table(table.into_inner())));
    }
    if is_another_format(text, &errors) {
        let problem = Problem::error(&crate::NOWHERE, "this is not a TOML file");
        return Err(vec![problem.hint(
            "check the path. A redis.conf or an Ansible inventory cannot be used; `paxosctl init` \
             writes an inventory",
        )]);
    }
    let problem = |error: &toml::de::Error| {
        let span = error.span().unwrap_or_default();
        Problem::error(&(span.start..span.end.max(span.start + 1)), error.message())
    };
    Err(errors.iter().map(problem).collect())
}

/// Returns whether most lines have a syntax error, so that listing the errors would not help.
fn is_another_format(text: &str, errors: &[toml::de::Error]) -> bool {
    const INVALID_LINES_MIN: usize = 3;
    let offsets = BTreeSet::from_iter(errors.iter().filter_map(|it| Some(it.span()?.start)));
    let (mut count, mut invalid_count, mut start) = (0, 0, 0);
    for line in text.split_inclusive('\n') {
        if !line.trim().is_empty() && !line.trim_start().starts_with('#') {
            count += 1;
            invalid_count += usize::from(offsets.range(start..start + line.len()).next().is_some());
        }
        start += line.len();
    }
    invalid_count >= INVALID_LINES_MIN && 2 * invalid_count >= count
}

fn convert(span: Span, value: DeValue<'_>) -> Spanned {
    let value = match value {
        DeValue::Table(table) => {
            let entries = table.into_iter().map(|(key, value)| {
                let key = Key { span: key.span(), name: key.into_inner().into_owned() };
                (key, convert(value.span(), value.into_inner()))
            });
            let mut entries: Vec<_> = entries.collect();
            // The TOML parser returns the keys sorted by name. Restore the source order.
            entries.sort_by_key(|(key, _)| key.span.start);
            Value::Table(entries)
        }
        DeValue::Array(items) => {
            let convert = |item: toml::Spanned<_>| convert(item.span(), item.into_inner());
            Value::Array(items.into_iter().map(convert).collect())
        }
        DeValue::String(text) => Value::String(text.into_owned()),
        DeValue::Integer(integer) => i128::from_str_radix(integer.as_str(), integer.radix())
            .map_or(Value::Other("a number with too many digits"), Value::Integer),
        DeValue::Boolean(value) => Value::Boolean(value),
        DeValue::Float(_) => Value::Other("a float"),
        DeValue::Datetime(_) => Value::Other("a date"),
    };
    Spanned { span, value }
}

impl Spanned {
    /// Returns the value at a dotted key path such as `security.peers`.
    pub fn get(&self, path: &str) -> Option<&Spanned> {
        path.split('.').try_fold(self, |table, name| {
            table.entries().iter().find(|(key, _)| key.name == name).map(|(_, value)| value)
        })
    }

    /// Returns the span of the value at a dotted key path such as `listen.peer`, or the span of
    /// `self` if there is no such value.
    pub fn span_of(&self, path: &str) -> &Span {
        &self.get(path).unwrap_or(self).span
    }

    /// Returns the range from the start of this value to the end of the last value inside it.
    pub fn range(&self) -> Span {
        let ends = self.entries().iter().map(|(_, value)| value.range().end);
        self.span.start..ends.max().unwrap_or(0).max(self.span.end)
    }

    pub fn entries(&self) -> &[(Key, Spanned)] {
        match &self.value {
            Value::Table(entries) => entries,
            _ => &[],
        }
    }

    pub fn items(&self) -> &[Spanned] {
        match &self.value {
            Value::Array(items) => items,
            _ => &[],
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match &self.value {
            Value::String(text) => Some(text),
            _ => None,
        }
    }
}

impl Value {
    /// Returns the name of the value's type, for messages like "id must be an integer, not a
    /// table".
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Table(_) => "a table",
            Value::Array(_) => "a list",
            Value::String(_) => "a string",
            Value::Integer(_) => "an integer",
            Value::Boolean(_) => "true or false",
            Value::Other(kind) => kind,
        }
    }
}
