//! Reports which data `recover` saved and which data is lost.

use api::backup::MergeReport;
use deploy::manage::lost_members::LostMember;

#[derive(Default)]
pub(super) struct Report {
    /// The nodes whose disks were read.
    pub(super) from: Vec<String>,
    /// The nodes that have data but are not listed in `--from`.
    pub(super) excluded: Vec<String>,
    /// The nodes in `from` whose last start attempt failed because their data was corrupt or stale.
    pub(super) unstartable: Vec<String>,
    /// The name of each node with a corrupt disk, and what could not be read from it.
    pub(super) corrupt_disks: Vec<(String, String)>,
    /// The members whose disks were not read.
    pub(super) lost: Vec<LostMember>,
    /// The lost members that may still be running.
    pub(super) unknown: Vec<String>,
    pub(super) merged: MergeReport,
}

impl Report {
    /// Describes any disk corruption or missing log slots. Either means that the backup may lack
    /// more than just the most recent writes.
    pub(super) fn corruption(&self) -> Option<String> {
        let corrupt = Vec::from_iter(self.corrupt_disks.iter().map(|(name, _)| name.as_str()));
        match self.merged.missing {
            0 if corrupt.is_empty() => None,
            0 => Some(format!("part of the data on {} is unreadable", corrupt.join(", "))),
            slots => Some(format!("the saved data is missing the writes of {slots} slots")),
        }
    }

    /// Explains which writes were saved, which are lost, and which risks remain. `location`
    /// describes the backup, and `time` is the time of its last write.
    pub(super) fn explain(&self, location: &str, time: Option<String>) -> String {
        let time = time.map_or_else(String::new, |time| format!(" ({time})"));
        let from = self.from.join(", ");
        let lost = Vec::from_iter(self.lost.iter().map(|member| member.name.as_str())).join(", ");
        let MergeReport { below, missing, missing_last, unusable, unconfirmed, .. } = self.merged;
        let last_saved_slot = below.saturating_sub(1).saturating_sub(missing_last);
        let extent = if self.corruption().is_some() { "the usable" } else { "all" };
        let mut text = format!(
            "Saved in {location}: {extent} data of {from}, up to slot {last_saved_slot}{time}.\n"
        );
        for (name, corruption) in &self.corrupt_disks {
            text += &format!("Unreadable on {name}: {corruption}\n");
        }
        if !self.corrupt_disks.is_empty() && missing == 0 {
            text += &format!(
                "Together, the disks still have every slot up to slot {last_saved_slot}.\n"
            );
        }
        text += &match lost.as_str() {
            "" => "These writes are permanently lost because of disk corruption:".to_owned(),
            lost => format!("Without the disks of {lost}, these writes are permanently lost:"),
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
                "{unusable} of these slots are on the surviving disks, but cannot be used because \
                 an earlier membership or settings change was lost.\n"
            );
        }
        if unconfirmed > 0 {
            text += &format!(
                "The last {unconfirmed} slots may contain writes whose clients never received a \
                 reply.\n"
            );
        }
        if !self.excluded.is_empty() {
            text += &format!(
                "`--from` excludes {}. Earlier writes that exist only on those disks are also \
                 lost.\n",
                self.excluded.join(", ")
            );
        }
        if !self.unstartable.is_empty() && self.from.len() > 1 {
            text += &format!(
                "The data of {} may be stale. If clients wrote to a stale copy, this backup mixes \
                 two histories. In that case, do not continue; choose one history with \
                 `--from NODE` instead.\n",
                self.unstartable.join(", ")
            );
        }
        if !self.unknown.is_empty() {
            text += &format!(
                "Cannot determine whether {0} are still running: neither this machine nor the \
                 other hosts got a clear response from their addresses. They may still be serving \
                 clients behind a network partition. Make sure that {0} are stopped.\n",
                self.unknown.join(", ")
            );
        }
        if !lost.is_empty() {
            text += &format!(
                "Never restart {lost} with the old data, because they could keep the old cluster \
                 running alongside the new one.\n"
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intact_report() -> Report {
        let merged = MergeReport { below: 500, ..MergeReport::default() };
        Report { from: vec!["n3".to_owned()], merged, ..Report::default() }
    }

    #[test]
    fn trailing_missing_slots_are_not_reported_as_saved() {
        let output = intact_report().explain("x.paxos", None);
        assert!(output.contains("all data of n3, up to slot 499."), "{output}");
        assert!(output.contains("after slot 499, if there were any."), "{output}");
        let merged =
            MergeReport { below: 1_000, missing: 503, missing_last: 500, ..MergeReport::default() };
        let output = Report { merged, ..intact_report() }.explain("x.paxos", None);
        assert!(output.contains("the usable data of n3, up to slot 499."), "{output}");
        let lost = "after slot 499 (at least 500 slots), and the writes in 3 earlier slots.";
        assert!(output.contains(lost), "{output}");
    }

    #[test]
    fn unreadable_file_is_reported_even_if_no_slot_is_known_to_be_missing() {
        let corrupt_disks = vec![("n3".to_owned(), "segment-1".to_owned())];
        let output = Report { corrupt_disks, ..intact_report() }.explain("x.paxos", None);
        assert!(
            output.contains("Unreadable on n3: segment-1") && !output.contains("all data"),
            "{output}"
        );
    }
}
