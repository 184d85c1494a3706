//! Reads the passwords of the inventory's users from the operator's environment file.

use std::collections::{BTreeMap, BTreeSet};

use hosts::Inventory;

use crate::artifacts::environment;
use crate::error::{Error, Result};

/// The nodes accept no other format, because only 256 random bits make their fast hash safe.
const HEX_DIGITS: usize = 64;
const DIFFERENT_DIGITS_MIN: usize = 10;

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
                Some(password) if !has_node_format(password) => "does not have 64 hex digits",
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
                .hint("set it to the output of `openssl rand -hex 32`"));
        }
    }
    Ok(passwords)
}

fn has_node_format(password: &str) -> bool {
    password.len() == HEX_DIGITS && password.bytes().all(|it| it.is_ascii_hexdigit())
}

fn is_weak(password: &str) -> bool {
    let digits = password.as_bytes();
    let repeats =
        (1..=digits.len() / 2).any(|period| digits[period..] == digits[..digits.len() - period]);
    BTreeSet::from_iter(digits).len() < DIFFERENT_DIGITS_MIN || repeats
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_random_hex_digits_make_a_password() {
        let random = crate::digest::of_bytes(b"any");
        assert!(has_node_format(&random) && !is_weak(&random));
        for other in ["", "correct horse battery staple", &random[1..], &random.replace('a', "g")] {
            assert!(!has_node_format(other), "{other}");
        }
        for weak in ["0123456789abcdef".repeat(4), format!("{:064}", 1234)] {
            assert!(has_node_format(&weak) && is_weak(&weak), "{weak}");
        }
    }
}
