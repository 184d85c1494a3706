//! The *marker* is a key on the target that identifies an unfinished migration, so that it can be
//! resumed after an interruption. A finished migration removes its marker, so that rerunning the
//! command cannot overwrite data that applications are now using.

use std::hash::{BuildHasher, RandomState};

use redis_client::resp::Reply;

use crate::migration::error::{Error, Result, Side};
use crate::migration::plan::Plan;
use crate::migration::replies;
use crate::migration::server::Server;

/// The prefix of every marker key.
const NAME: &str = "paxosctl:move";

pub(crate) fn is_marker(key: &[u8]) -> bool {
    matches!(key.strip_prefix(NAME.as_bytes()), Some([] | [b':', ..]))
}

pub(crate) struct Marker {
    /// The marker's key name. It includes the pattern, so that migrations of different keys can run
    /// concurrently.
    key: String,
    /// The prefix of the marker's value, which is the same for every run with the same plan.
    description: String,
    /// The marker value that this run wrote. `None` before it is written, or if the user is not
    /// permitted to write the marker key.
    written_value: Option<String>,
}

impl Marker {
    pub(crate) fn of(plan: &Plan) -> Marker {
        let key = plan.pattern.as_ref().map_or(NAME.to_owned(), |it| format!("{NAME}:{it}"));
        let description =
            format!("unfinished copy of {} ({:?}), ", plan.source.name, plan.existing);
        Marker { key, description, written_value: None }
    }

    async fn read(&self, server: &mut Server<'_>) -> Result<Option<String>> {
        server.select(0).await?;
        Ok(replies::text(server.query_key(&[b"GET", self.key.as_bytes()]).await?).ok())
    }

    /// Whether the target still has the marker key from an interrupted run with the same plan.
    pub(crate) async fn exists_from_earlier_run(&self, target: &mut Server<'_>) -> Result<bool> {
        Ok(self.read(target).await?.is_some_and(|value| value.starts_with(&self.description)))
    }

    /// Writes the marker key, which flags the migration as unfinished. Returns false if the Redis
    /// user lacks permission.
    pub(crate) async fn write(&mut self, target: &mut Server<'_>) -> Result<bool> {
        let value = format!("{}run {:x}", self.description, RandomState::new().hash_one(()));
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
