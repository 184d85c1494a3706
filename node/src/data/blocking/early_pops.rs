//! The pushes that have just joined the open batch and that blocked clients are waiting for.
//!
//! An *early pop* is proposed before its push has been applied. If the push fails or another client
//! takes the element, the pop finds nothing and goes back to sleep, like any woken pop.

use std::collections::BTreeMap;

use rules::rule;
use store::apply::Forecast;
use store::commands::AwaitedKey;

use crate::data::clients::ClientId;

/// Maximum number of early pops per list and iteration. Further sleepers are woken when the pushes
/// have been applied.
const POPS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct ExpectedPushes {
    by_list: BTreeMap<AwaitedKey, Expected>,
}

#[derive(Debug, Default)]
struct Expected {
    /// The client that pushes each element.
    pushers: Vec<ClientId>,
    /// Whether another command writes to the key too. It could change the key's type. An early pop
    /// would then fail, whereas a blocked client must stay blocked.
    has_other_write: bool,
}

impl ExpectedPushes {
    pub(super) fn add(&mut self, list: AwaitedKey, client: ClientId, forecast: Forecast) {
        let expected = self.by_list.entry(list).or_default();
        match forecast {
            Forecast::Pushes(count) => {
                expected.pushers.resize(POPS_MAX.min(expected.pushers.len() + count), client);
            }
            Forecast::OtherWrite => {
                expected.has_other_write = rule!(EarlyPopFollowsOnlyPushes, true)
            }
        }
    }

    /// Removes all pushes. Returns the lists that only get pushes, each with the client that pushes
    /// each element.
    pub(super) fn take(&mut self) -> impl Iterator<Item = (AwaitedKey, Vec<ClientId>)> + use<> {
        let all = std::mem::take(&mut self.by_list).into_iter();
        all.filter(|(_, it)| !it.has_other_write).map(|(list, it)| (list, it.pushers))
    }
}
