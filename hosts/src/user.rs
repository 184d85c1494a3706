//! Reads the `[[user]]` tables, which declare Redis users.

use api::users::{ALL_PERMISSIONS, normalize_rules};
use config::Problem;
use config::reader::Section;
use config::validate::{Parsed, word};

use crate::secret::variable_name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// Redis ACL rules, separated by single spaces.
    pub rules: String,
    /// The names of the one or two variables that hold the passwords.
    pub passwords: Vec<String>,
}

/// Reads all users. `has_file` says whether the inventory names a file with their passwords.
pub(crate) fn read(root: &Section<'_>, has_file: bool) -> Vec<User> {
    let mut users: Vec<User> = Vec::new();
    root.tables("user", |table| {
        let reject = |message: String, hint: &str| {
            table.findings.add(Problem::error(table.content.span_of("name"), message).hint(hint));
        };
        let Some(user) = read_one(table) else { return };
        let name = &user.name;
        if users.iter().any(|other| other.name == *name) {
            reject(format!("two users have the name {name}"), "remove one of them");
        } else if !(1..=2).contains(&user.passwords.len()) {
            let hint = r#"write password = "$NAME", or ["$OLD", "$NEW"] during a rotation"#;
            reject(format!("user {name} must have one or two passwords"), hint);
        } else if !has_file {
            let hint = r#"under [security], write environment = "~/.config/paxos/users.env""#;
            reject(format!("no environment file defines the password of user {name}"), hint);
        }
        users.push(user);
    });
    users
}

fn read_one(table: &Section<'_>) -> Option<User> {
    table.require(&["name", "password"]);
    let name = table.parsed("name", word);
    let rules = table.parsed("rules", parse_rules);
    let passwords = match table.get("password")?.as_str() {
        Some(_) => vec![table.parsed("password", variable_name)?],
        None => table.list("password", variable_name)?,
    };
    Some(User {
        name: name?,
        rules: rules.unwrap_or_else(|| ALL_PERMISSIONS.to_owned()),
        passwords,
    })
}

/// Only the nodes know the command names. A pasted line of an ACL file must fail here, because plans
/// show the rules.
fn parse_rules(text: &str) -> Parsed<String> {
    if text.split_whitespace().any(|rule| rule.starts_with(['>', '<', '#', '!'])) {
        return Err(
            "rules cannot set a password: remove the rule that starts with >, <, # or !".into()
        );
    }
    Ok(normalize_rules(text)?)
}
