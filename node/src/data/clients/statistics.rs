//! Request statistics for this node's clients. They never affect the reply to a data command.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::activity::Activity;
use store::commands::ConnectionState;
use store::{Limit, Store, UserId};

use crate::status::logging::LogLimiter;
use crate::status::metrics::{Code, Metrics, Op, RequestCounts, Usage};

#[derive(Default)]
pub struct Statistics {
    /// `None` while the node is loading its data, and in simulations.
    pub metrics: Option<Arc<Metrics>>,
    pub request_counts: Option<RequestCounts>,
    /// What this node has executed, for `INFO`, `SLOWLOG` and `MONITOR`.
    pub activity: Activity,
    pub usage_by_user: BTreeMap<UserId, Usage>,
    warnings: LogLimiter,
}

impl Statistics {
    pub fn count_rejection(&self, limit: Limit) {
        if let Some(metrics) = &self.metrics {
            metrics.rejections(limit).inc();
        }
    }

    pub fn note_rejected_session(&self, upstream: &ConnectionState, user: &str) {
        let Some(metrics) = &self.metrics else { return };
        metrics.rejected_sessions().inc();
        self.warnings.log(user.to_owned(), |more| {
            tracing::warn!(
                user,
                gateway = %upstream.address,
                "rejected a new session because all sessions are in use; reduce the number of this \
                 user's clients that write or run blocking commands concurrently{more}"
            );
        });
    }

    /// Adds the keys and fields that have expired since the last call to the statistics, and
    /// returns their total.
    pub(in crate::data) fn count_expired_keys(&mut self, store: &mut Store) -> u64 {
        let count = store.take_expired_count();
        self.activity.add_expired_keys(count);
        let field_count = store.take_expired_field_count();
        self.activity.totals.expired_fields += field_count;
        count + field_count
    }

    /// Counts a reply if it is an error, and returns its metrics label.
    pub(super) fn count_error(&mut self, error_code: Option<&str>) -> Code {
        if let Some(code) = error_code {
            self.activity.add_error(code);
        }
        match error_code {
            None => Code::Ok,
            Some("MOVED") => Code::Moved,
            Some("CLUSTERDOWN") => Code::ClusterDown,
            Some("TRYAGAIN") => Code::TryAgain,
            Some("OOM") => Code::Oom,
            Some("NOAUTH" | "WRONGPASS" | "NOPERM") => Code::NoAuth,
            Some("WRONGTYPE") => Code::WrongType,
            Some(_) => Code::Error,
        }
    }

    pub(super) fn count_reply(&mut self, user: UserId, op: Op, code: Code, took_us: u64) {
        let usage = self.usage_by_user.entry(user).or_default();
        usage.replies += 1;
        usage.errors += u64::from(!matches!(code, Code::Ok | Code::Moved));
        if let Some(counts) = &self.request_counts {
            counts.observe(op, code, took_us);
        }
    }
}
