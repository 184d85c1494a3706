//! Tells the user which data `recover` has saved, and which data is lost.

use api::backup::Merged;
use deploy::manage::lost_members::LostMember;

#[derive(Default)]
pub(super) struct Report {
    /// The nodes whose disks were read.
    pub(super) from: Vec<String>,
    /// The nodes that have data, but are not named by `--from`.
    pub(super) left_out: Vec<String>,
    /// The nodes in `from` that have refused their data at their last start.
    pub(super) refusing: Vec<String>,
    /// The name of each node with a damaged disk, and what could not be read there.
    pub(super) damages: Vec<(String, String)>,
    /// The members whose disks were not read.
    pub(super) lost: Vec<LostMember>,
    /// The lost members that may still run.
    pub(super) unknown: Vec<String>,
    pub(super) merged: Merged,
}

impl Report {
    /// Returns why the backup may lack more than the last writes of the lost members.
    pub(super) fn damage(&self) -> Option<String> {
        let damaged = Vec::from_iter(self.damages.iter().map(|(name, _)| name.as_str()));
        match self.merged.missing {
            0 if damaged.is_empty() => None,
            0 => Some(format!("a part of the data of {} is unreadable", damaged.join(", "))),
            slots => Some(format!("the saved data lacks the writes of {slots} slots")),
        }
    }

    /// Tells the user which writes are saved, which are lost, and which risks remain.
    /// `place` describes the backup, and `time` its last write.
    pub(super) fn explain(&self, place: &str, time: Option<String>) -> String {
        let time = time.map_or_else(String::new, |time| format!(" ({time})"));
        let from = self.from.join(", ");
        let lost = Vec::from_iter(self.lost.iter().map(|member| member.name.as_str())).join(", ");
        let Merged { below, missing, missing_last, unusable, unconfirmed, .. } = self.merged;
        let last_saved_slot = below.saturating_sub(1).saturating_sub(missing_last);
        let extent = if self.damage().is_some() { "the usable" } else { "all" };
        let mut text = format!(
            "Saved in {place}: {extent} data of {from}, up to slot {last_saved_slot}{time}.\n"
        );
        for (name, damage) in &self.damages {
            text += &format!("Unreadable on {name}: {damage}\n");
        }
        if !self.damages.is_empty() && missing == 0 {
            text += &format!(
                "Together, the disks still have each slot up to slot {last_saved_slot}.\n"
            );
        }
        text += &match lost.as_str() {
            "" => "These writes are lost permanently, because disks are damaged:".to_owned(),
            lost => format!("Without the disks of {lost}, these writes are lost permanently:"),
        };
        text += &format!(" all writes after slot {last_saved_slot}");
        text += &match missing_last {
            0 => ", if there were any".to_owned(),
            slots => format!(" (at least {slots} slots)"),
        };
        text += &match missing - missing_last {
            0 => ".\n".to_owned(),
            slots => format!(", and the writes in {slots} earlier slots.\n"),
        };
        if unusable > 0 {
            text += &format!(
                "{unusable} of these slots are on the remaining disks, but cannot be used, because an \
                 earlier change of the members or settings is lost.\n"
            );
        }
        if unconfirmed > 0 {
            text += &format!(
                "The last {unconfirmed} slots may contain writes whose clients got no reply.\n"
            );
        }
        if !self.left_out.is_empty() {
            text += &format!(
                "`--from` leaves out {}. Earlier writes that only these disks hold are lost too.\n",
                self.left_out.join(", ")
            );
        }
        if !self.refusing.is_empty() && self.from.len() > 1 {
            text += &format!(
                "The data of {} may be an older copy. If clients have written to such a copy, this backup \
                 mixes two histories. Then do not continue, and choose one history with `--from NODE`.\n",
                self.refusing.join(", ")
            );
        }
        if !self.unknown.is_empty() {
            text += &format!(
                "It is unknown whether {0} still run. Neither this machine nor the other hosts got a clear \
                 answer from their addresses. They may still serve clients behind a network failure. Make \
                 sure that {0} do not run.\n",
                self.unknown.join(", ")
            );
        }
        if !lost.is_empty() {
            text += &format!(
                "Never start {lost} again with the former data, because they could continue the former \
                 cluster beside the new one.\n"
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole() -> Report {
        let merged = Merged { below: 500, ..Merged::default() };
        Report { from: vec!["n3".to_owned()], merged, ..Report::default() }
    }

    #[test]
    fn missing_slots_at_the_end_are_not_called_saved() {
        let said = whole().explain("x.paxos", None);
        assert!(said.contains("all data of n3, up to slot 499."), "{said}");
        assert!(said.contains("after slot 499, if there were any."), "{said}");
        let merged = Merged { below: 1_000, missing: 503, missing_last: 500, ..Merged::default() };
        let said = Report { merged, ..whole() }.explain("x.paxos", None);
        assert!(said.contains("the usable data of n3, up to slot 499."), "{said}");
        let lost = "after slot 499 (at least 500 slots), and the writes in 3 earlier slots.";
        assert!(said.contains(lost), "{said}");
    }

    #[test]
    fn unreadable_file_is_named_even_if_no_slot_is_known_to_be_missing() {
        let damages = vec![("n3".to_owned(), "segment-1".to_owned())];
        let said = Report { damages, ..whole() }.explain("x.paxos", None);
        assert!(
            said.contains("Unreadable on n3: segment-1") && !said.contains("all data"),
            "{said}"
        );
    }
}
