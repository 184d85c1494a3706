//! Proposes the patches of `paxosctl undo`, and tells the operator what became of them.

use store::apply::{PATCH_SINCE, Patch, PatchError};

use super::Data;
use super::batching::{BatchedRequest, RequestKind, STEPS_MAX};
use super::clients::NO_CLIENT;
use crate::exchange::{PatchFailure, PatchReply};
use crate::log::batch::Mode;

impl Data {
    pub fn request_patch(&mut self, encoded: &[u8], responder: PatchReply) {
        if let Some(reason) = self.consensus_status.service.not_ready_reason() {
            return (responder.0)(Err(PatchFailure::TryAgain(reason.to_lowercase())));
        }
        // A node of an older release would not know the command.
        if self.store.version() < PATCH_SINCE {
            let why = format!("a patch needs store version {PATCH_SINCE}");
            return (responder.0)(Err(PatchFailure::Final(why)));
        }
        let command = Patch::command(encoded);
        self.batches.add_command(Mode::default(), &[command.as_command().encoded()], true);
        self.batches.add_request(NO_CLIENT, RequestKind::Patch(responder), STEPS_MAX);
    }

    /// `request` is `None` if the patch was proposed by another node, or before a restart.
    pub(super) fn finish_patch(
        &self,
        request: Option<BatchedRequest>,
        outcome: Result<(), PatchError>,
    ) {
        let Some(BatchedRequest { kind: RequestKind::Patch(responder), .. }) = request else {
            return;
        };
        (responder.0)(outcome.map_err(|error| match error {
            PatchError::Outdated => PatchFailure::TryAgain("another undo is running".into()),
            PatchError::Invalid => PatchFailure::Final("the patch is invalid".into()),
            PatchError::Limit(limit) => PatchFailure::Final(self.store.limit_error(limit)),
        }));
    }
}
