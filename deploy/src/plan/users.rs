//! Plans the changes that make the cluster's users match the inventory's `[[user]]` tables.
//!
//! The nodes' hosts record which users were declared. Only those are ever removed, so the users of
//! `paxosctl user add` are left alone.

mod change;
mod connections;

use api::messages::{Message, message};
use api::users::{Edit, User, UserList, fingerprint};
use hosts::{Host, Inventory};
use rules::{required, rule};

use super::{
    Goal, HostPlan, Membership, Plan, Risk, RiskKind, Step, Transition, membership_of, operators,
};
use crate::artifacts::passwords::Passwords;
use crate::digest;
use crate::discovery::differences::Values;
use crate::discovery::facts::{AllFacts, DeclaredUser, DeclaredUsers, Facts};
pub use change::Change;
pub use connections::Connections;

/// The cluster's users, and the passwords that the operator has.
#[derive(Debug, Default)]
pub struct Found {
    pub list: UserList,
    pub connections: Connections,
    pub passwords: Passwords,
}

/// Returns whether the inventory declares users, or did so before.
pub fn are_declared(inventory: &Inventory, facts: &AllFacts) -> bool {
    !inventory.users.is_empty() || facts.values().any(|it| !it.installed.users.is_empty())
}

fn members<'a>(inventory: &'a Inventory, facts: &'a AllFacts) -> Vec<(&'a Host, &'a Facts)> {
    let is_member = |host: &&Host| membership_of(host.id, facts) == Membership::Member;
    let members = inventory.hosts.iter().filter(is_member);
    members.filter_map(|host| Some((host, facts.get(&host.id)?))).collect()
}

fn recorded(members: &[(&Host, &Facts)]) -> DeclaredUsers {
    members.iter().flat_map(|(_, facts)| facts.installed.users.clone()).collect()
}

/// Returns the step that gives a joining host the members' record, which must outlive their hosts.
pub(super) fn hand_down(inventory: &Inventory, facts: &AllFacts) -> Option<Step> {
    let users = recorded(&members(inventory, facts));
    are_declared(inventory, facts).then_some(Step::DeclareUsers { users, is_final: true })
}

/// Returns the plan. Its notes are the differences that it leaves, and its last host stands for the
/// cluster.
pub fn plan(inventory: &Inventory, facts: &AllFacts, found: &Found, operator: &str) -> Plan {
    let members = members(inventory, facts);
    let recorded = recorded(&members);
    let existing = |name: &str| found.list.users.iter().find(|user| user.name == name);
    let mut plan = Plan { notes: Vec::new(), ..Plan::new(inventory, facts, Goal::Users) };
    let (mut steps, mut risks, mut declared) = (Vec::new(), Vec::new(), DeclaredUsers::new());

    for user in &inventory.users {
        let (name, present) = (&user.name, existing(&user.name));
        let mut record = record_of(user);
        let passwords = found.passwords.get(name);
        if passwords.is_none()
            && (present.is_none()
                || recorded.get(name).is_none_or(|it| it.passwords != record.passwords))
        {
            plan.notes.push(missing_secret_note(inventory, name));
            record.passwords =
                recorded.get(name).map(|it| it.passwords.clone()).unwrap_or_default();
        }
        let digests = passwords
            .map(|all| Vec::from_iter(all.iter().map(|it| digest::of_bytes(it.as_bytes()))));
        let edits = edits(&user.rules, digests.as_deref(), present);
        if present.is_some() || !edits.is_empty() {
            declared.insert(name.clone(), record);
        }
        risks.extend(lockout_risk(name, &edits, found));
        steps.extend(step(name, edits));
    }
    for User { name, .. } in &found.list.users {
        if required!(UndeclaredUsersStay, recorded.contains_key(name))
            && !declared.contains_key(name)
        {
            risks.extend(lockout_risk(name, &[Edit::Remove], found));
            // Removals come first, because a renamed user keeps its password.
            steps.splice(0..0, step(name, vec![Edit::Remove]));
        }
    }

    for (host, host_facts) in members {
        let own = &host_facts.installed.users;
        let transition = Transition::new(values(own), values(&declared));
        let mut host_plan = HostPlan { transition, ..HostPlan::untouched(host, host_facts) };
        operators::record_transition(&mut host_plan, facts);
        if declared.keys().any(|name| !own.contains_key(name)) {
            let users = declared.clone().into_iter().chain(recorded.clone()).collect();
            host_plan.steps.push(Step::DeclareUsers { users, is_final: false });
        }
        if *own != declared {
            host_plan.steps.push(Step::DeclareUsers { users: declared.clone(), is_final: true });
        }
        plan.hosts.push(host_plan);
    }
    plan.hosts.push(HostPlan { name: "user".to_owned(), steps, ..HostPlan::default() });
    plan.find_undone(operator, facts);
    plan.risks.extend(plan.undone.iter().map(super::risks::undone_change_risk));
    plan.risks.extend(rule!(LockoutOfUserIsARisk, risks));
    plan
}

fn record_of(user: &hosts::User) -> DeclaredUser {
    let rules = digest::name(&digest::of_bytes(user.rules.as_bytes())).to_owned();
    DeclaredUser { rules, passwords: user.passwords.clone() }
}

fn values(users: &DeclaredUsers) -> Values {
    let describe =
        |it: &DeclaredUser| format!("rules {} with {}", it.rules, it.passwords.join(" and "));
    Values::of("user", users.iter().map(|(name, user)| (name, describe(user))))
}

fn missing_secret_note(inventory: &Inventory, name: &str) -> Message {
    let path =
        inventory.passwords_file.as_ref().expect("an inventory with users has the file").display();
    message!(
        "the password of user {name} is not set, because this machine cannot read {path}: run \
         `paxosctl up` on a machine that has this file"
    )
}

/// Returns the edits that give a user these rules and, if they are known, these passwords.
fn edits(rules: &str, digests: Option<&[String]>, present: Option<&User>) -> Vec<Edit> {
    let (mut edits, rules) = (Vec::new(), rules.to_owned());
    let mut current = present.map(|user| user.fingerprints.clone()).unwrap_or_default();
    match (present, digests) {
        (Some(user), _) if user.rules != rules => edits.push(Edit::SetRules { rules }),
        (None, Some([digest, ..])) => {
            current.push(fingerprint(digest));
            edits.push(Edit::Add { digest: digest.clone(), rules });
        }
        _ => {}
    }
    let Some(digests) = digests else { return edits };
    // A user has one or two passwords, and only the older one can be removed.
    loop {
        let missing = digests.iter().find(|it| !current.contains(&fingerprint(it)));
        match missing {
            None if current.len() <= digests.len() => return edits,
            Some(digest) if current.len() < 2 => {
                current.push(fingerprint(digest));
                edits.push(Edit::AddPassword { digest: digest.clone() });
            }
            _ => {
                current.remove(0);
                edits.push(Edit::DropOldPassword);
            }
        }
    }
}

fn step(name: &str, edits: Vec<Edit>) -> Option<Step> {
    let describe = |edit: &Edit| match edit {
        Edit::Add { rules, .. } => format!("add, with the rules {rules}"),
        Edit::SetRules { rules } => format!("set the rules to {rules}"),
        Edit::AddPassword { .. } => "add a password".to_owned(),
        Edit::DropOldPassword => "remove the older password".to_owned(),
        Edit::Remove => "remove".to_owned(),
    };
    let effect = Vec::from_iter(edits.iter().map(describe)).join(", then ");
    (!edits.is_empty()).then(|| Step::ChangeUser { name: name.to_owned(), effect, edits })
}

/// Only the last step of a rotation removes a password unasked, and only if no client uses it.
fn lockout_risk(name: &str, edits: &[Edit], found: &Found) -> Option<Risk> {
    let first = Change::plan(name, edits.first()?.clone(), &found.list).ok()?;
    let added = edits.iter().find_map(|edit| match edit {
        Edit::AddPassword { digest } => Some(fingerprint(digest)),
        _ => None,
    });
    let older = first.before.as_ref().and_then(|user| user.fingerprints.first());
    let drop = Change { edit: Edit::DropOldPassword, ..first.clone() };
    let (effect, remedy) = if edits == [Edit::Remove] {
        (
            format!("removes user {name}, and locks out its clients"),
            "to keep the user, put its [[user]] back",
        )
    } else if !edits.contains(&Edit::DropOldPassword) {
        return first.default_user_risk(&found.list);
    } else if added.is_some() && added.as_ref() == older {
        (
            format!("closes all connections of user {name}, and removes its newer password"),
            "only the older password can be removed, so it is removed and added again",
        )
    } else if added.is_some() {
        let remedy = r#"check that your secrets are current. To change a password without an outage, list both first: password = ["$OLD", "$NEW"]"#;
        (format!("replaces a password of user {name}, and locks out its clients"), remedy)
    } else {
        found.connections.risk_of(&drop)?;
        let remedy =
            "first switch the clients to the new password. `paxosctl user list` counts them";
        (format!("removes the older password of user {name}, which clients may be using"), remedy)
    };
    Some(RiskKind::Lockout.risk(effect, remedy))
}
