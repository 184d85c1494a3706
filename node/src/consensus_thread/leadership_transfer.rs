//! Leadership transfers requested by an administrator. The transfer during a leader's shutdown is
//! in `shutdown.rs`.

use anyhow::{Result, anyhow};
use paxos::{NodeId, Note, Now, TransferRejection};
use serde_json::{Value, json};

use super::ConsensusThread;
use super::admin::{Reply, try_again};

/// The administrator gets a reply within this time, even if the outcome is not known yet.
const REPLY_TIMEOUT_US: u64 = 5_000_000;

#[derive(Debug)]
pub(super) struct RequestedTransfer {
    begun_us: u64,
    reply: Reply,
}

impl ConsensusThread {
    /// Handles `admin transfer [ID]`. The reply is sent when the transfer succeeds or fails.
    pub(super) fn transfer(
        &mut self,
        now: Now,
        target: Option<NodeId>,
        reply: &Reply,
    ) -> Result<()> {
        if self.requested_transfer.is_some() {
            return Err(try_again("another leadership transfer is in progress: try again later"));
        }
        let to = self
            .consensus
            .transfer_leadership(now, target)
            .map_err(|rejection| self.rejection_error(rejection))?;
        tracing::info!(%to, "transferring leadership");
        let (begun_us, reply) = (now.mono_us, reply.clone());
        self.requested_transfer = Some(RequestedTransfer { begun_us, reply });
        Ok(())
    }

    /// After `REPLY_TIMEOUT_US`, tells the administrator that the leadership transfer has not
    /// succeeded yet. Call this on every tick.
    pub(super) fn tick_requested_transfer(&mut self, now: Now) {
        let Some(transfer) = &self.requested_transfer else { return };
        if now.mono_us.saturating_sub(transfer.begun_us) > REPLY_TIMEOUT_US {
            let text = "no node has taken over yet: check again shortly which node is the leader";
            self.reply_to_transfer(Err(try_again(text)));
        }
    }

    fn name_of(&self, id: NodeId) -> String {
        let member = self.consensus.configuration().members.get(&id);
        member.map_or_else(|| id.to_string(), |member| format!("{} ({id})", member.name))
    }

    fn rejection_error(&self, rejection: TransferRejection) -> anyhow::Error {
        let text = self.rejection_message(rejection);
        if rejection.is_transient() { try_again(text) } else { anyhow!(text) }
    }

    pub(super) fn rejection_message(&self, rejection: TransferRejection) -> String {
        use TransferRejection::*;
        let name = |id| self.name_of(id);
        let about_node = |id, text: &str| format!("{} {text}", name(id));
        match rejection {
            NotLeading { leader: Some(leader) } => {
                format!("this node is not the leader: ask {}", name(leader))
            }
            NotLeading { leader: None } => {
                "this node is not the leader, and does not know of one".into()
            }
            UnderWay { to } => {
                format!("this node is already transferring leadership to {}", name(to))
            }
            ChangeUnderWay => {
                "a membership change is in progress: try again when it is done".into()
            }
            LeadsAlready => "this node is already the leader".into(),
            NotAVoter { to } => {
                about_node(to, "is not a voter in this cluster, so it cannot become leader")
            }
            Unreachable { to } => about_node(to, "is unreachable, or cannot reach this node"),
            CannotAccept { to } => {
                about_node(to, "cannot become leader now: its disk is full or unresponsive")
            }
            Behind { to, slots } => {
                format!("{} is {slots} slots behind: try again when it has caught up", name(to))
            }
            CouldNotBegin { to } => about_node(
                to,
                "cannot become leader now: it cannot reach a quorum, or is waiting for a \
                     snapshot",
            ),
            NoEligibleSuccessor => {
                "no other voter can take over: each one is unreachable, too far behind, or cannot \
                 write to its disk"
                    .into()
            }
        }
    }

    pub(super) fn on_transfer_note(&mut self, now: Now, note: &Note) {
        let Some(transfer) = &self.requested_transfer else { return };
        let took_us = now.mono_us.saturating_sub(transfer.begun_us);
        match *note {
            Note::Following { leader: Some(leader), .. } if leader != self.setup.identity.id => {
                let (id, name) = (leader.0, self.name_of(leader));
                self.reply_to_transfer(Ok(
                    json!({ "leader": id, "name": name, "took_us": took_us }),
                ));
            }
            Note::TransferTimedOut { to } => {
                let (name, took_ms) = (self.name_of(to), took_us / 1_000);
                self.reply_to_transfer(Err(try_again(format!(
                    "{name} did not take over within {took_ms} ms: this node is still the leader"
                ))));
            }
            _ => {}
        }
    }

    fn reply_to_transfer(&mut self, result: Result<Value>) {
        if let Some(transfer) = self.requested_transfer.take() {
            let _ = transfer.reply.send(result);
        }
    }
}
