//! The *marker* is a key on the target that identifies an unfinished migration, so that it can be
//! resumed after an interruption. A finished migration removes its marker, so that rerunning the
//! command cannot overwrite data that applications are now using.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, RandomState};

use redis_client::resp::Reply;

use crate::error::{Error, Obstacle, Result, Side};
use crate::ledger::Key;
use crate::plan::Plan;
use crate::replies;
use crate::server::Server;

/// The prefix of every marker key.
const NAME: &str = "paxosctl:move";

pub(crate) fn is_marker(key: &[u8]) -> bool {
    matches!(key.strip_prefix(NAME.as_bytes()), Some([] | [b':', ..]))
}

fn key_name(pattern: Option<&str>) -> String {
    pattern.map_or(NAME.to_owned(), |it| format!("{NAME}:{it}"))
}

/// Looks in the selected database `db` for the marker key of a migration of all keys, or of the
/// keys that match `pattern`. A scan for that pattern would miss both.
pub(crate) async fn find_covering(
    server: &mut Server<'_>,
    db: u32,
    pattern: &str,
) -> Result<Option<Key>> {
    for name in [None, Some(pattern)].map(key_name) {
        if let Reply::Integer(1) = server.query_key(&[b"EXISTS", name.as_bytes()]).await? {
            return Ok(Some(Key { db, name: name.as_bytes().into() }));
        }
    }
    Ok(None)
}

/// The obstacle for a source that has the marker key `key`.
pub(crate) fn unfinished_source(key: &Key) -> Obstacle {
    Obstacle {
        topic: "source",
        text: format!(
            "the source is an unfinished copy, as {key} shows, so it may be missing data"
        ),
        remedy: "finish the migration into the source first. To copy the source as it is, delete \
                 that key on it"
            .to_owned(),
    }
}

/// Returns the end of a marker's value, which identifies the target's own keys.
fn fingerprint(keys: &HashSet<Key>) -> String {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let sum = keys.iter().map(|key| hasher.hash_one(key)).fold(0, u64::wrapping_add);
    format!(", keeps {sum:x}")
}

pub(crate) struct Marker {
    /// The marker's key name. It includes the pattern, so that migrations of different keys can run
    /// concurrently.
    key: String,
    /// The prefix of the marker's value, which is the same for every run with the same source.
    origin: String,
    /// A longer prefix, which is the same for every run with the same plan.
    description: String,
    /// The marker value that this run wrote. `None` before it is written, or if the user is not
    /// permitted to write the marker key.
    written_value: Option<String>,
}

impl Marker {
    pub(crate) fn of(plan: &Plan) -> Marker {
        let key = key_name(plan.pattern.as_deref());
        let origin = format!("unfinished copy of {} (", plan.source.name);
        let description = format!("{origin}{:?}), ", plan.existing);
        Marker { key, origin, description, written_value: None }
    }

    async fn read(&self, server: &mut Server<'_>) -> Result<Option<String>> {
        server.select(0).await?;
        Ok(replies::text(server.query_key(&[b"GET", self.key.as_bytes()]).await?).ok())
    }

    /// Whether the target still has the marker key from an interrupted run with the same plan.
    pub(crate) async fn exists_from_earlier_run(&self, target: &mut Server<'_>) -> Result<bool> {
        Ok(self.read(target).await?.is_some_and(|value| value.starts_with(&self.description)))
    }

    /// Returns an obstacle if `target_only` may include keys that an interrupted run copied and
    /// that have since been deleted on the source. Keeping them would bring them back.
    pub(crate) async fn stale_keys(
        &self,
        target: &mut Server<'_>,
        target_only: &HashSet<Key>,
    ) -> Result<Option<Obstacle>> {
        let earlier = self.read(target).await?.filter(|value| value.starts_with(&self.origin));
        if target_only.is_empty()
            || earlier.is_none_or(|it| it.ends_with(&fingerprint(target_only)))
        {
            return Ok(None);
        }
        Ok(Some(Obstacle {
            topic: "target",
            text: format!(
                "the keys that exist only on the target ({}) may include some that an interrupted \
                 run copied and that were then deleted on the source",
                target_only.len()
            ),
            remedy: format!(
                "use --delete instead of --replace to delete all of them. To keep all of them, \
                 delete the key {:?} on the target",
                self.key
            ),
        }))
    }

    /// Writes the marker key, which flags the migration as unfinished. `kept` holds the target's
    /// keys that the migration leaves alone. Returns false if the user has no permission.
    pub(crate) async fn write(
        &mut self,
        target: &mut Server<'_>,
        kept: &HashSet<Key>,
    ) -> Result<bool> {
        let run = RandomState::new().hash_one(());
        let value = format!("{}run {run:x}{}", self.description, fingerprint(kept));
        target.select(0).await?;
        match target.query_key(&[b"SET", self.key.as_bytes(), value.as_bytes()]).await? {
            reply if reply.error_code() == Some("NOPERM") => {}
            Reply::Error(message) => return Err(Error::ErrorReply(Side::Target, message)),
            _ => self.written_value = Some(value),
        }
        Ok(self.written_value.is_some())
    }

    /// Whether this server has this run's marker key.
    pub(crate) async fn exists_on(&self, server: &mut Server<'_>) -> Result<bool> {
        Ok(self.written_value.is_some() && self.read(server).await? == self.written_value)
    }

    /// Fails if the target no longer has this run's marker key.
    pub(crate) async fn check(&self, target: &mut Server<'_>) -> Result<()> {
        if self.written_value.is_some() && !self.exists_on(target).await? {
            return Err(Error::MarkerChanged);
        }
        Ok(())
    }

    pub(crate) async fn remove(&mut self, target: &mut Server<'_>) -> Result<()> {
        self.check(target).await?;
        if self.written_value.take().is_some() {
            let reply = target.query_key(&[b"DEL", self.key.as_bytes()]).await?;
            replies::no_error(reply).map_err(|message| Error::ErrorReply(Side::Target, message))?;
        }
        Ok(())
    }
}
