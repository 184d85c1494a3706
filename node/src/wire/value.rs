//! The encoding of ballots, slots, values and configurations.

use paxos::{Ballot, BatchId, Configuration, LeaseTerms, Member, NodeId, Role, Slot, Value};

use super::WireError;
use super::bytes::{Input, Out};
use super::field::{Field, Numbered, fields, variants};

fields!(Slot { 0: u64 });
fields!(NodeId { 0: u32 });
fields!(Ballot { configuration: u32, round: u64, node: NodeId });
fields!(BatchId { incarnation: u64, counter: u64 });
fields!(LeaseTerms { lease_us: u64, drift_percent: u32 });
variants!(Role { 0 => Voter, 1 => Learner, });

variants!(Value {
    0 => Noop,
    1 => Batch { id, payload },
    2 => Configuration { id, configuration },
});

impl Field for Member {
    const LEN_MIN: usize = 1 + 8 + 5 * 2;

    fn put(&self, out: &mut impl Out) {
        self.role.put(out);
        self.incarnation.put(out);
        out.short(&self.public_key);
        for text in [&self.peer_address, &self.client_address, &self.http_address, &self.name] {
            text.put(out);
        }
    }

    fn take(input: &mut Input, _what: &'static str) -> Result<Member, WireError> {
        Ok(Member {
            role: Field::take(input, "member role")?,
            incarnation: Field::take(input, "member incarnation")?,
            public_key: input.short("member public key")?,
            peer_address: Field::take(input, "member peer address")?,
            client_address: Field::take(input, "member client address")?,
            http_address: Field::take(input, "member http address")?,
            name: Field::take(input, "member name")?,
        })
    }
}

impl Field for Configuration {
    fn put(&self, out: &mut impl Out) {
        self.number.put(out);
        self.store_version.put(out);
        self.slot.put(out);
        self.lease_terms.put(out);
        out.count(self.removed.len());
        self.removed.iter().for_each(|id| id.put(out));
        out.count(self.members.len());
        for (id, member) in &self.members {
            id.put(out);
            member.put(out);
        }
    }

    fn take(input: &mut Input, _what: &'static str) -> Result<Configuration, WireError> {
        let mut configuration = Configuration {
            number: input.u32("configuration number")?,
            store_version: input.u32("store version")?,
            slot: Field::take(input, "configuration slot")?,
            lease_terms: Field::take(input, "lease settings")?,
            removed: Vec::take(input, "removed members")?.into_iter().collect(),
            members: Default::default(),
        };
        for _ in 0..input.count::<(NodeId, Member)>("configuration members")? {
            let (id, member) = Field::take(input, "configuration member")?;
            if configuration.members.insert(id, member).is_some() {
                return Err(WireError::Duplicate { what: "configuration member", id: id.0 });
            }
        }
        Ok(configuration)
    }
}
