//! The admin requests `user …`. The data thread sends them through the log, and answers them.

use anyhow::{Result, anyhow};
use hex::FromHex;
use monitoring::users::{User, UserList, fingerprint};
use serde_json::json;
use store::{Digest, UserChange, Users, UsersRefusal, UsersRequest, check_rules};

use super::admin::{Reply, invalid, number, try_again};
use crate::exchange::UsersAnswer;
use crate::mailboxes::Order;

/// `words` follow the verb `user`.
pub(super) fn order(words: &[&str], reply: Reply) -> Result<Order> {
    let answer = UsersAnswer::new(move |outcome| {
        // Ignore an error, because it only means that the administrator has disconnected.
        let _ = reply.send(match outcome {
            Ok(users) => Ok(json!(list(users))),
            Err(UsersRefusal::TryAgain(why)) => Err(try_again(why)),
            Err(UsersRefusal::Invalid(why)) => Err(anyhow!(why)),
        });
    });
    Ok(Order::Users(request(words)?, answer))
}

fn request(words: &[&str]) -> Result<UsersRequest> {
    if words == ["list"] {
        return Ok(UsersRequest::List);
    }
    let [verb, revision, name, rest @ ..] = words else { return Err(invalid("user")) };
    let change = match (*verb, rest) {
        ("add", [hex, text]) => UserChange::Add { digest: digest(hex)?, rules: rules(text)? },
        ("rules", [text]) => UserChange::SetRules(rules(text)?),
        ("add-password", [hex]) => UserChange::AddPassword(digest(hex)?),
        ("drop-old-password", []) => UserChange::DropOldPassword,
        ("remove", []) => UserChange::Remove,
        _ => return Err(invalid("user")),
    };
    let revision = number("REVISION", revision, 0..=u32::MAX.into())?.try_into()?;
    let name = config::validate::word(name).map_err(|why| anyhow!("invalid NAME: {why}"))?;
    Ok(UsersRequest::Change { revision, name, change })
}

fn digest(hex: &str) -> Result<Digest> {
    Digest::from_hex(hex).map_err(|_| anyhow!("invalid DIGEST: write 64 hex digits"))
}

fn rules(text: &str) -> Result<String> {
    check_rules(text).map_err(|why| anyhow!(why))
}

fn list(users: &Users) -> UserList {
    let listed = users.iter().map(|user| User {
        name: user.name.clone(),
        rules: user.rules.clone(),
        fingerprints: user
            .passwords
            .iter()
            .map(|(_, digest)| fingerprint(&hex::encode(digest)))
            .collect(),
    });
    UserList { revision: users.revision().into(), users: listed.collect() }
}
