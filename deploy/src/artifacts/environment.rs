//! Parses the operator's environment file, which holds secrets as `NAME=value` lines.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use crate::error::{Error, Result};

/// Reads the `NAME=value` lines of a file. Returns `None` if the file is missing or access is
/// denied, which can be the case on another operator's machine.
pub fn read(path: &Path) -> Result<Option<BTreeMap<String, String>>> {
    let error = || Error::usage(format!("cannot read the variables in {}", path.display()));
    let text = match config::text::read(path) {
        Err(cause) if matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Ok(None);
        }
        text => text.map_err(|cause| error().because(cause))?,
    };
    let mut variables = BTreeMap::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // Never quote the line in a message, because it contains a secret.
        let (name, value) = parse_variable(line).map_err(|remedy| {
            error().because(format!("line {} is invalid", index + 1)).hint(remedy)
        })?;
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(Some(variables))
}

/// Parses `NAME=value`. If the line is invalid, returns a hint for the operator.
///
/// Rejects values that a shell would interpret differently. The operator may source the same file in
/// a shell to fetch a backup, and would otherwise discover only then that the backup job used a
/// different password.
fn parse_variable(line: &str) -> Result<(&str, &str), &'static str> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let parts = line.strip_prefix("export ").unwrap_or(line).trim_start().split_once('=');
    let (name, value) = parts.filter(|(name, _)| is_name(name)).ok_or("use the form NAME=value")?;
    if name == "PATH" {
        return Err("remove PATH, and use the executable's full path in `send`");
    }
    let quoted = |quote| value.strip_prefix(quote)?.split_once(quote);
    let ((value, rest), forbidden) = match (quoted('\''), quoted('"')) {
        (Some(parts), _) => (parts, "\0"),
        (_, Some(parts)) => (parts, "$`\\\0"),
        _ => (value.split_at(value.find([' ', '\t']).unwrap_or(value.len())), "'\"$`\\;&|<>()~\0"),
    };
    let is_comment = rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#');
    match value.contains(|c| forbidden.contains(c)) || !(rest.is_empty() || is_comment) {
        true => Err(
            "quote a value with spaces or special characters as NAME='value', with only a comment \
             after the closing quote",
        ),
        false => Ok((name, value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_parsed_as_a_shell_would_or_rejected() {
        for (line, value) in [
            ("A=s3:http://b/c=+", "s3:http://b/c=+"),
            ("export A='$b c'", "$b c"),
            ("A=\"b'\"", "b'"),
            ("A=north # near us", "north"),
            ("A=b#c\t#'", "b#c"),
            ("A='b # c'  # it's d", "b # c"),
            ("A= # none", ""),
        ] {
            assert_eq!(parse_variable(line), Ok(("A", value)));
        }
        for line in [
            "secret",
            "=b",
            "A = b",
            "A=$b",
            "A=b c",
            "A=\"$b\"",
            "A='b",
            "A='b'#c",
            "A='b''c'",
            "PATH=/bin",
        ] {
            assert!(parse_variable(line).is_err(), "{line}");
        }
    }
}
