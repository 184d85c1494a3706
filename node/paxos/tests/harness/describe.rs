//! Formats messages, journal records and notes (replica events) as single lines for the output of
//! the test scripts.

use paxos::{Accepted, Configuration, Deposed, Message, Note, PromisedEntry, Record, Value};

pub fn value(value: &Value) -> String {
    match value {
        Value::Noop => "no-op".to_owned(),
        Value::Batch { payload, .. } => {
            // Scripts pad large values with megabytes of spaces. Show only the text before the
            // padding.
            let padding = payload.windows(2).position(|pair| pair == b"  ");
            let text = &payload[..padding.unwrap_or(payload.len())];
            String::from_utf8_lossy(text).trim_end().to_owned()
        }
        Value::Configuration { configuration, .. } => {
            let voters: Vec<String> = configuration.voters().map(|id| id.to_string()).collect();
            let settings = settings(configuration);
            format!("configuration {} {{{}}}{settings}", configuration.number, voters.join(" "))
        }
    }
}

/// Describes the lease terms and the store version of a configuration, if it sets them.
fn settings(configuration: &Configuration) -> String {
    let terms = configuration.lease_terms.map_or(String::new(), |terms| {
        format!(" leases of {} ms, drift {}%", terms.lease_us / 1_000, terms.drift_percent)
    });
    match configuration.store_version {
        0 | 1 => terms,
        store_version => format!("{terms}, store version {store_version}"),
    }
}

fn values(list: &[Value]) -> String {
    list.iter().map(value).collect::<Vec<_>>().join(", ")
}

pub fn accepted(accepted: Accepted) -> String {
    match accepted {
        Accepted::Under(ballot) => ballot.to_string(),
        Accepted::Chosen => "chosen".to_owned(),
    }
}

fn entries(list: &[PromisedEntry]) -> String {
    let entry = |entry: &PromisedEntry| {
        let held = entry.value.as_ref().map_or("(held by candidate)".to_owned(), value);
        format!("{}:{held}@{}", entry.slot, accepted(entry.accepted))
    };
    list.iter().map(entry).collect::<Vec<_>>().join(", ")
}

pub fn message(message: &Message) -> String {
    match message {
        Message::Prepare { ballot, from_slot, holds, release } => {
            let holds: Vec<String> =
                holds.iter().map(|(slot, ballot)| format!("{slot}@{ballot}")).collect();
            let holds = if holds.is_empty() {
                String::new()
            } else {
                format!(" holds {}", holds.join(", "))
            };
            let release = release.map_or(String::new(), |released| format!(" released {released}"));
            format!("Prepare {ballot} from {from_slot}{holds}{release}")
        }
        Message::Promise { ballot, from_slot, to_slot, entries: list, first_unchosen, .. } => {
            let to = to_slot.map_or(String::new(), |slot| format!(" to {slot}"));
            format!(
                "Promise {ballot} from {from_slot}{to} [{}] first_unchosen={first_unchosen}",
                entries(list)
            )
        }
        Message::Nack { ballot, promised } => format!("Nack {ballot} promised={promised}"),
        Message::Behind { ballot, first_kept, first_unchosen } => {
            format!("Behind {ballot} first_kept={first_kept} first_unchosen={first_unchosen}")
        }
        Message::Accept { ballot, slot, value: proposed, chosen_below } => {
            format!("Accept {ballot} {slot}:{} hint={chosen_below}", value(proposed))
        }
        Message::Accepted { ballot, slot, first_unchosen } => {
            format!("Accepted {ballot} {slot} first_unchosen={first_unchosen}")
        }
        Message::Heartbeat(heartbeat) => {
            let leading = heartbeat.leading.map_or(String::new(), |ballot| {
                format!(" leading={ballot} hint={}", heartbeat.chosen_below)
            });
            let happy = heartbeat
                .working_leader
                .map_or(String::new(), |node| format!(" working_leader={node}"));
            let grey = if heartbeat.can_accept { "" } else { " cannot accept" };
            let full = if heartbeat.full { " full" } else { "" };
            let quorum = if heartbeat.quorum_connected { "" } else { " no quorum" };
            format!(
                "Heartbeat {}/{} promised={}{leading}{happy} first_unchosen={}{grey}{full}{quorum}",
                heartbeat.sequence, heartbeat.echo, heartbeat.promised, heartbeat.first_unchosen
            )
        }
        Message::Ping => "Ping".to_owned(),
        Message::Chosen { first, values: list } => {
            format!("Chosen from {first} [{}]", values(list))
        }
        Message::Learned { first_unchosen } => format!("Learned first_unchosen={first_unchosen}"),
        Message::CatchUp { first_unchosen } => format!("CatchUp first_unchosen={first_unchosen}"),
        Message::Confirm { ballot, round } => format!("Confirm {ballot} round={round}"),
        Message::Confirmed { ballot, round } => format!("Confirmed {ballot} round={round}"),
        Message::Grant { ballot, sequence, length_us } => {
            format!("Grant {ballot} heartbeat {sequence} for {} ms", length_us / 1_000)
        }
        Message::Release { ballot, first_unchosen } => {
            format!("Release {ballot} first_unchosen={first_unchosen}")
        }
        Message::ReadIndex { read } => format!("ReadIndex {read}"),
        Message::ReadFrom { read, slot: Some(slot), .. } => format!("ReadFrom {read} slot {slot}"),
        Message::ReadFrom { read, slot: None, .. } => format!("ReadFrom {read} not the leader"),
        Message::Forward { .. } | Message::AcceptHeld { .. } | Message::ChosenBelow { .. } => {
            message.kind().to_owned()
        }
    }
}

pub fn record(record: &Record) -> String {
    match record {
        Record::Promised(ballot) => format!("promised {ballot}"),
        Record::Accepted { slot, ballot, value: held } => {
            format!("accepted {slot}:{}@{ballot}", value(held))
        }
        Record::Chosen { slot, value: held } => format!("chosen {slot}:{}", value(held)),
        Record::ChosenRange { from, below } => format!("chosen from {from} below {below}"),
        Record::TrimmedBelow(slot) => format!("trimmed below {slot}"),
        Record::Configuration(configuration) => {
            format!("configuration {} in effect above {}", configuration.number, configuration.slot)
        }
    }
}

pub fn note(note: &Note) -> String {
    match note {
        Note::Preparing { ballot } => format!("prepares {ballot}"),
        Note::Elected { ballot, adopted, noops, .. } => {
            format!("leads {ballot} (adopted {adopted}, no-ops {noops})")
        }
        Note::Deposed { ballot, led, reason } => {
            let did = if *led { "stops leading" } else { "stops preparing" };
            format!("{did} {ballot}: {}", reason_text(*reason))
        }
        Note::Following { leader: Some(leader), ballot } => {
            format!("follows {leader} under {ballot}")
        }
        Note::Following { leader: None, .. } => "has no leader".to_owned(),
        Note::Rejected { ballot, promised } => format!("rejects {ballot}, promised {promised}"),
        Note::RepliedBehind { to } => format!("tells {to} that it is behind"),
        Note::MarkedChosen { count } => format!("marks {count} chosen by hint"),
        Note::Tallied { slot, .. } => format!("has a quorum for slot {slot}"),
        Note::Queued { ballot } => format!("defers {ballot} until its lease grant expires"),
        Note::Leased { ballot } => format!("acquires the lease for {ballot}"),
        Note::Released { ballot, to } => format!("releases {ballot} and asks {to} to take over"),
        Note::Slow { to, .. } => format!("is much slower than {to}"),
        Note::BetterConnected { to } => format!("reaches fewer members than {to}"),
        Note::TransferTimedOut { to } => format!("times out waiting for {to} to take over"),
        Note::ConfigurationKnown { number, slot } => {
            format!("knows configuration {number}, in effect above {slot}")
        }
        Note::ConfigurationAdopted { number, slot } => {
            format!("adopts configuration {number} in slot {slot} and proposes nothing above")
        }
        Note::TallyVoided { ballot } => format!("discards the votes for {ballot}"),
        Note::UnknownConfiguration { ballot } => {
            format!("does not know the configuration of {ballot}")
        }
        Note::Removed { number } => {
            format!("is removed by configuration {number}, and no longer needed")
        }
    }
}

fn reason_text(reason: Deposed) -> &'static str {
    match reason {
        Deposed::Nacked => "a peer promised a higher ballot",
        Deposed::OwnPromise => "its own acceptor promised a higher ballot",
        Deposed::Superseded => "superseded",
        Deposed::LostQuorum => "lost its quorum",
        Deposed::HigherId => "a node with a higher id is available",
        Deposed::GaveUp => "ballot abandoned",
        Deposed::NewConfiguration => "a newer configuration is known",
        Deposed::TransferredLeadership => "leadership transferred",
    }
}
