//! Applies the inventory's users.

use api::users::Edit;
use paxos_host::protocol::TextFile;

use crate::discovery::facts::DeclaredUsers;
use crate::error::{Kind, Result};
use crate::execute::run::Run;
use crate::manage::users::{Change, Nodes};
use crate::remote::fleet::Member;

pub(crate) async fn declare(member: &Member, users: &DeclaredUsers) -> Result<()> {
    let json = serde_json::to_string(users).expect("all keys are strings");
    member.write_file(TextFile::Users, (!users.is_empty()).then_some(json)).await
}

pub(crate) async fn change(run: &Run<'_>, name: &str, edits: &[Edit]) -> Result<()> {
    let nodes = Nodes::of(run.fleet, |id| run.is_participant(id));
    for edit in edits {
        let users = nodes.read().await?;
        let change = Change::plan(name, edit.clone(), &users.list)?;
        // Only the nodes know which command names are valid in rules.
        nodes.change(&users, &change).await.map_err(|error| match error.kind {
            Kind::Usage => error.hint(format!("correct the [[user]] {name} in the inventory")),
            _ => error,
        })?;
    }
    Ok(())
}
