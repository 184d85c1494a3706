//! What all uploads of a command share: the operator's link, and the compressed binaries.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// A host with a longer round trip gets compressed binaries. In a local network, compressing takes
/// longer than it saves.
pub(super) const NEARBY_ROUND_TRIP: Duration = Duration::from_millis(25);
/// With more concurrent uploads on a slow link, each would seem to have stalled.
static PERMITS: Semaphore = Semaphore::const_new(8);

/// Receives a host's name, and how many bytes of `paxos-host` it has received out of how many.
type Observer = Box<dyn Fn(&str, u64, u64) + Send + Sync>;
static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Sets who displays a slow upload of `paxos-host`, which any login may need.
pub fn observe_logins(observer: Observer) {
    drop(OBSERVER.set(observer));
}

pub(super) fn report_login(host: &str, done_bytes: u64, total_bytes: u64) {
    if let Some(observer) = OBSERVER.get() {
        observer(host, done_bytes, total_bytes);
    }
}

pub(super) async fn permit() -> SemaphorePermit<'static> {
    PERMITS.acquire().await.expect("the semaphore is never closed")
}

/// Returns a binary in the gzip format. Only the first call with this `name` runs `read`.
pub(super) async fn compressed(
    name: &str,
    read: impl FnOnce() -> io::Result<Vec<u8>> + Send + 'static,
) -> io::Result<Arc<[u8]>> {
    static CACHE: Mutex<BTreeMap<String, Arc<[u8]>>> = Mutex::const_new(BTreeMap::new());
    let mut cache = CACHE.lock().await;
    if !cache.contains_key(name) {
        let compress = || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&read()?)?;
            encoder.finish()
        };
        cache.insert(name.to_owned(), tokio::task::spawn_blocking(compress).await??.into());
    }
    Ok(cache[name].clone())
}
