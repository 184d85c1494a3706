//! Reads that look at all keys, such as `KEYS`. Each iteration does only a part of the work.

use std::collections::VecDeque;

use paxos::Now;

use super::clients::Stage;
use super::{Engine, IterationBudget, WaitingRead};
use crate::command::Handler;
use crate::store::{KeyList, SearchId};

const KEYS_PER_ITERATION: usize = 4_096;
/// Maximum number of searches at the same time. Each one slows down all writes a little, and keeps
/// its result in memory.
const UNDER_WAY_MAX: usize = 4;
/// Maximum number of finished searches that one iteration checks, to find a client that can receive
/// the next part of its result.
const TRIED_PER_ITERATION: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Searches {
    under_way: VecDeque<(WaitingRead, SearchId)>,
    /// Finished searches, with the part of the result that is not sent yet.
    answered: VecDeque<(WaitingRead, KeyList)>,
}

impl Searches {
    pub(super) fn take_under_way(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        std::mem::take(&mut self.under_way).into_iter().map(|(read, _)| read)
    }

    pub(super) fn len(&self) -> usize {
        self.under_way.len() + self.answered.len()
    }
}

impl Engine {
    /// Continues one search, and sends a part of one result. Returns false if neither was possible.
    pub(super) fn search_on(&mut self, now: Now) -> bool {
        let searched = !self.has_lent_store() && {
            self.begin_searches();
            self.search_slice(now)
        };
        self.hand_over_keys(now) || searched
    }

    fn begin_searches(&mut self) {
        while self.reads.searches.under_way.len() < UNDER_WAY_MAX
            && let Some(read) = self.reads.confirmed.take_search(&mut self.clients)
        {
            let reading = self.reading(&read);
            let Handler::Search(parse) = read.spec.handler else { unreachable!("it is a search") };
            let search = parse(&read.command.arguments.slices()).expect("the search was validated");
            match self.store.begin_search(reading, search) {
                Ok(search) => self.reads.searches.under_way.push_back((read, search)),
                Err(_) => self.reads.confirmed.put_back(read, self.first_unapplied()),
            }
        }
    }

    fn search_slice(&mut self, now: Now) -> bool {
        let under_way = &mut self.reads.searches.under_way;
        let Some((read, search)) = under_way.pop_front() else { return false };
        if self.clients.get(read.id.client_id).is_none() {
            self.store.end_search(search);
            return true;
        }
        match self.store.search_on(search, KEYS_PER_ITERATION) {
            None => under_way.push_back((read, search)),
            Some(Ok(found)) => {
                self.clients.set_stage(read.id, Stage::Read, found.len_bytes());
                self.reads.searches.answered.push_back((read, found));
            }
            Some(Err(reply)) => {
                self.counts.add_read(read.path);
                self.clients.complete(read.id, &reply);
                self.retry_held(now, &mut IterationBudget::full());
            }
        }
        true
    }

    /// Sends the next part of a result to one client. Returns false if no client could take a part.
    fn hand_over_keys(&mut self, now: Now) -> bool {
        for _ in 0..TRIED_PER_ITERATION {
            let answered = &mut self.reads.searches.answered;
            let Some((read, mut found)) = answered.pop_front() else { return false };
            let Some(client) = self.clients.get(read.id.client_id) else { continue };
            let sequence = read.id.sequence;
            if !client.is_first(sequence) || !client.takes_reply_to(sequence) {
                answered.push_back((read, found));
                continue;
            }
            let (part, is_last) = found.take_part();
            self.clients.set_stage(read.id, Stage::Read, found.len_bytes());
            self.clients.reply_part(read.id, part, is_last);
            if is_last {
                self.counts.add_read(read.path);
                // Later requests of this connection may have waited for this reply.
                self.retry_held(now, &mut IterationBudget::full());
            } else {
                self.reads.searches.answered.push_back((read, found));
            }
            return true;
        }
        false
    }
}
