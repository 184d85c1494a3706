//! Finds the streams that remember IDs from `XADD IDMP` (Redis 8.6). If these IDs are not copied,
//! the target accepts a producer's retry as a new entry.

use crate::copier::{Copier, batches};
use crate::error::Result;
use crate::ledger::Key;
use crate::pipeline::Pipeline;
use crate::replies;

/// Returns one of the source's streams whose IDs are not copied, if there is any.
pub(crate) async fn find_stream(copier: &mut Copier<'_>) -> Result<Option<Key>> {
    let source = &copier.connections().source;
    if source.copies_idempotency || !source.facts.has_idempotent_streams {
        return Ok(None);
    }
    let mut streams = copier.source_streams().await?;
    let source = &mut copier.connections().source;
    for batch in batches(&mut streams) {
        source.select(batch[0].db).await?;
        let mut pipeline = Pipeline::default();
        for key in batch {
            pipeline.route_by_key(&key.name).push(&[b"XINFO", b"STREAM", &key.name]);
        }
        for (key, reply) in batch.iter().zip(source.call(&pipeline).await?) {
            // The reply is an error if the stream was deleted in the meantime.
            let header = replies::array(reply).unwrap_or_default();
            if replies::integer(replies::field(&header, "iids-tracked")).is_ok_and(|it| it > 0) {
                return Ok(Some(key.clone()));
            }
        }
    }
    Ok(None)
}
