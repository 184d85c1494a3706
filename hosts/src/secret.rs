//! Parses `"$NAME"`, with which an inventory refers to a secret.

use config::validate::Parsed;

const USE_A_VARIABLE: &str = "secrets must stay out of the inventory: write \"$NAME\" here, and \
                              put NAME='value' in the file named by `environment`";

/// Parses an environment variable reference of the form `$NAME`.
pub(crate) fn variable_name(text: &str) -> Parsed<String> {
    let is_name = |name: &&str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let name = text.strip_prefix('$').filter(is_name).ok_or(USE_A_VARIABLE)?;
    Ok(name.to_owned())
}
