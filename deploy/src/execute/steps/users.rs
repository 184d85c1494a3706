//! Applies the inventory's users.

use api::users::Edit;
use paxos_host::protocol::TextFile;

use crate::discovery::facts::DeclaredUsers;
use crate::error::Result;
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
        nodes.change(&users, &Change::plan(name, edit.clone(), &users.list)?).await?;
    }
    Ok(())
}
