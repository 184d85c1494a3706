//! Reads the passwords of the inventory's users from the operator's environment file.

use std::collections::{BTreeMap, BTreeSet};

use hosts::Inventory;

use crate::artifacts::environment;
use crate::error::{Error, Result};

/// The nodes check passwords with a fast hash, so only the length protects against guessing.
const CHARS_MIN: usize = 20;
const DIFFERENT_CHARS_MIN: usize = 8;

/// The passwords of each user, by name.
pub type Passwords = BTreeMap<String, Vec<String>>;

/// Returns no passwords if this machine does not have the file. Fails if one is missing from the
/// file, is weak, or is used twice.
pub fn read(inventory: &Inventory) -> Result<Passwords> {
    let mut passwords = Passwords::new();
    let Some(path) = &inventory.passwords_file else { return Ok(passwords) };
    let Some(variables) = environment::read(path)? else { return Ok(passwords) };
    let mut seen = BTreeSet::new();
    for user in &inventory.users {
        for variable in &user.passwords {
            let cause = match variables.get(variable) {
                None => "is not defined",
                Some(password) if is_weak(password) => "is too easy to guess",
                // A password without a user name would match either user.
                Some(password) if !seen.insert(password) => "is the same as another password",
                Some(password) => {
                    passwords.entry(user.name.clone()).or_default().push(password.clone());
                    continue;
                }
            };
            return Err(Error::usage(format!("cannot use the password of user {}", user.name))
                .because(format!("{variable} in {} {cause}", path.display()))
                .hint(format!(
                    "set it to at least {CHARS_MIN} random characters, such as the output of \
                     `openssl rand -hex 32`"
                )));
        }
    }
    Ok(passwords)
}

fn is_weak(password: &str) -> bool {
    let chars = Vec::from_iter(password.chars());
    let repeats =
        (1..=chars.len() / 2).any(|period| chars[period..] == chars[..chars.len() - period]);
    chars.len() < CHARS_MIN || BTreeSet::from_iter(&chars).len() < DIFFERENT_CHARS_MIN || repeats
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_monotonous_and_repeated_passwords_are_weak() {
        for password in ["", "Tr0ub4dor&3", "aaaabbbbccccddddeeeefff", "password12password12pass"] {
            assert!(is_weak(password), "{password}");
        }
        assert!(!is_weak("9f2c41d07be35a68c1e4"));
    }
}
