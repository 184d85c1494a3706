//! Runs one task, such as a copy or a comparison, on a batch of keys. Each worker has its own
//! connections to the source and the target.

use futures_util::future::try_join;
use redis_client::resp::Reply;

use crate::digest::Digest;
use crate::error::Result;
use crate::ledger::{Difference, Observation, Outcome, Task};
use crate::memory;
use crate::pipeline::Pipeline;
use crate::plan::{Effect, Plan};
use crate::reading::{self, Reader};
use crate::replies::{self, Parsed};
use crate::server::Server;
use crate::value::{Content, Scanned, Value};

/// A worker holds about this much data at a time, unless a single key is larger.
const GROUP_BYTES: usize = 4 << 20;
/// [`Task::Add`] builds a key under a temporary name: the key's name with this suffix. A prefix
/// would not work, because the resulting name might not match the ACL key patterns that the user
/// may write to.
const TEMP_SUFFIX: &[u8] = b":paxosctl:part";

pub(crate) struct Worker<'a> {
    pub(crate) source: Server<'a>,
    pub(crate) target: Server<'a>,
}

/// A value read from the source that the target can store. `Err` holds the key's outcome if there
/// is nothing to write or compare, for example because its type is unsupported.
pub(super) type CheckedValue = Result<(Value, Option<Observation>), Outcome>;

impl Worker<'_> {
    /// Runs `task` on `keys` in database `db`, and returns the outcome for each key.
    pub(crate) async fn run_task(
        &mut self,
        task: Task,
        plan: &Plan,
        db: u32,
        keys: &[&[u8]],
    ) -> Result<Vec<Outcome>> {
        try_join(self.source.select(db), self.target.select(db)).await?;
        let mut outcomes = Vec::with_capacity(keys.len());
        let mut readers = reading::begin(&mut self.source, keys).await?.into_iter().peekable();
        while readers.peek().is_some() {
            let mut group = Vec::new();
            let mut bytes = 0;
            while let Some(reader) =
                readers.next_if(|it| bytes == 0 || bytes + it.memory_bytes <= GROUP_BYTES)
            {
                bytes += reader.memory_bytes;
                group.push(reader);
            }
            outcomes.extend(self.work_on_group(task, plan, group).await?);
        }
        Ok(outcomes)
    }

    async fn work_on_group(
        &mut self,
        task: Task,
        plan: &Plan,
        group: Vec<Reader<'_>>,
    ) -> Result<Vec<Outcome>> {
        let keys: Vec<&[u8]> = group.iter().map(|reader| reader.key).collect();
        let compared = if task == Task::Compare { &keys[..] } else { &[] };
        let originals = reading::finish(&mut self.source, group);
        let (originals, copies) =
            try_join(originals, reading::read(&mut self.target, compared)).await?;
        let mut values: Vec<CheckedValue> =
            keys.iter().zip(originals).map(|(key, value)| self.check(task, key, value)).collect();
        match task {
            Task::Copy | Task::CopyIfPresent => self.write(&keys, &mut values).await?,
            Task::Compare => self.compare(&mut values, copies),
            Task::Add => match &plan.recovery {
                Some(recovery) => self.recover(recovery, &keys, &mut values).await?,
                None => self.add(&keys, &mut values).await?,
            },
            Task::Inspect => {}
        }
        let outcomes = values.into_iter().map(|value| match (value, task) {
            (Ok((_, observation)), Task::Copy | Task::CopyIfPresent) => {
                Outcome::Copied(observation)
            }
            (Ok((_, observation)), _) => Outcome::Done(observation),
            (Err(outcome), _) => outcome,
        });
        Ok(outcomes.collect())
    }

    fn check(&self, task: Task, key: &[u8], value: Parsed<Value>) -> CheckedValue {
        let mut value =
            value.map_err(|message| Outcome::Failed(format!("the source replied: {message}")))?;
        if let Content::Stream(stream) = &mut value.content
            && !self.target.facts.has_xnack
        {
            stream.assign_unowned();
        }
        let (size, digest) = (value.size(key), Digest::of(&value));
        let bytes_max = self.target.facts.arg_bytes_max;
        let reason = match &value.content {
            Content::Absent if matches!(task, Task::Copy | Task::Compare) => {
                return Ok((value, None));
            }
            Content::Absent => return Err(Outcome::Done(None)),
            Content::Foreign(name) => format!("keys of the type {name} cannot be copied"),
            _ if size.element_bytes_max > bytes_max => {
                format!(
                    "the target does not accept strings or elements larger than {bytes_max} bytes"
                )
            }
            Content::Scanned(Scanned::Set, _) if digest.has_expiring_fields() => {
                "the target does not support set member expiry".to_owned()
            }
            _ if digest.has_expiring_fields() && !self.target.facts.has_field_expiry => {
                "the target does not support hash field expiry, which requires Redis 7.4 or Valkey \
                 9"
                .to_owned()
            }
            _ => {
                let memory_bytes = match task {
                    Task::Inspect if self.target.facts.is_paxos => {
                        memory::estimate_in_cluster(key, &value)
                    }
                    Task::Inspect => memory::estimate_in_redis(key, &value),
                    _ => 0,
                };
                let (weight_bytes, is_consistent) = (size.weight_bytes, value.is_consistent());
                let observation = Observation { weight_bytes, memory_bytes, digest, is_consistent };
                return Ok((value, Some(observation)));
            }
        };
        Err(Outcome::Unsupported(reason))
    }

    async fn write(&mut self, keys: &[&[u8]], values: &mut [CheckedValue]) -> Result<()> {
        let mut pipeline = Pipeline::default();
        let mut counts = Vec::with_capacity(keys.len());
        for (key, value) in keys.iter().zip(&*values) {
            let before = pipeline.len();
            if let Ok((value, _)) = value {
                value.write(key, &mut pipeline);
            }
            counts.push(pipeline.len() - before);
        }
        let mut replies = self.target.call(&pipeline).await?.into_iter();
        for (value, count) in values.iter_mut().zip(counts) {
            for reply in replies.by_ref().take(count) {
                if let (Ok(_), Err(message)) = (&value, replies::no_error(reply)) {
                    *value = Err(failed_at_target(&message));
                }
            }
        }
        Ok(())
    }

    /// Returns the current Unix time according to the source's or the target's clock, whichever is
    /// later.
    pub(crate) fn now_ms(&self) -> i64 {
        self.source.facts.now_ms().max(self.target.facts.now_ms())
    }

    fn compare(&self, values: &mut [CheckedValue], copies: Vec<Parsed<Value>>) {
        let now_ms = self.now_ms();
        let absent = Digest::default();
        for (value, copy) in values.iter_mut().zip(copies) {
            let Ok((_, observation)) = value else { continue };
            let original = observation.as_ref().map_or(&absent, |observation| &observation.digest);
            match copy.map(|copy| Digest::of(&copy)) {
                Ok(copy) if original.matches(&copy, now_ms) => {}
                Ok(copy) => {
                    let difference = Difference { original: original.clone(), copy, now_ms };
                    *value = Err(Outcome::Differs(Box::new(difference)));
                }
                Err(message) => *value = Err(failed_at_target(&message)),
            }
        }
    }

    /// Writes each value under its temporary name, and verifies it.
    pub(super) async fn stage(
        &mut self,
        names: &[&[u8]],
        values: &mut [CheckedValue],
    ) -> Result<()> {
        self.write(names, values).await?;
        let copies = reading::read(&mut self.target, names).await?;
        self.compare(values, copies);
        Ok(())
    }

    /// Writes and verifies each value under a temporary name, then renames it with `RENAMENX`. This
    /// way, applications never see an incomplete key, and a key that they create in the meantime is
    /// preserved.
    async fn add(&mut self, keys: &[&[u8]], values: &mut [CheckedValue]) -> Result<()> {
        let names: Vec<Vec<u8>> = keys.iter().map(|key| [key, TEMP_SUFFIX].concat()).collect();
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        self.stage(&names, values).await?;
        let mut pipeline = Pipeline::default();
        for ((name, key), value) in names.iter().zip(keys).zip(&*values) {
            if value.is_ok() {
                pipeline.push(&[b"RENAMENX", name, key]);
            }
        }
        for name in &names {
            pipeline.push(&[b"UNLINK", name]);
        }
        let replies = self.target.call(&pipeline).await?;
        for (value, reply) in values.iter_mut().filter(|value| value.is_ok()).zip(replies) {
            match reply {
                Reply::Integer(1) => {}
                Reply::Error(message) => *value = Err(failed_at_target(&message)),
                _ => *value = Err(Outcome::Recovered(Effect::EXISTS)),
            }
        }
        Ok(())
    }
}

fn failed_at_target(message: &str) -> Outcome {
    Outcome::Failed(format!("the target replied: {message}"))
}
