//! Error messages and hints for each way in which a migration can fail.

use api::format::{pluralize, sanitize_text};
use deploy::artifacts::certificates::HandshakeFailure;
use migration::{Error as Failure, Plan, Side};
use redis_client::ConnectionError;

use crate::cluster::auth;
use crate::error::{Error, Kind};

const STATUS_HINT: &str = "`paxosctl status` shows the state of the cluster";
const CLIENT_HINT: &str = "Redis requires a client certificate by default; pass one signed by its \
                           CA with `--cert FILE --key FILE`";

/// Converts an import or export failure into a user-facing error. `cluster` says whether the
/// cluster is the source or the target.
pub(super) fn explain(failure: Failure, plan: &Plan, cluster: Side) -> Error {
    let (source, target) = (&plan.source.name, &plan.target.name);
    let name_of = |side| if side == Side::Source { source } else { target };
    let uses_tls = plan.source.tls.is_some() || plan.target.tls.is_some();
    match failure {
        Failure::Lost(side, connection_error) => lost_connection(name_of(side), side == cluster, &connection_error),
        Failure::HandshakeFailed(side, connection_error) if side == cluster => lost_connection(name_of(side), true, &connection_error),
        Failure::HandshakeFailed(side, connection_error) => {
            Error::new(Kind::Remote, format!("cannot connect to {}", name_of(side)))
                .because(auth::explain(&connection_error))
                .hint(if uses_tls { CLIENT_HINT } else { "if the server requires TLS, use `rediss://`" })
        }
        Failure::ErrorReply(side, reply) => rejection(name_of(side), side == cluster, &reply),
        Failure::Unsuitable(side, why) => {
            Error::usage(format!("cannot use {}", name_of(side))).because(sanitize_text(&why))
        }
        Failure::CannotFollow(reply) => Error::usage(format!("cannot track changes on {source}"))
            .because(sanitize_text(&reply))
            .hint(
                "allow CLIENT TRACKING. Keyspace events work too, if notify-keyspace-events has the \
                 flags E and A, and CONFIG GET and PSUBSCRIBE are allowed. Otherwise, stop your applications first and omit --follow",
            ),
        Failure::Rejected(obstacles) => {
            let mut error = Error::new(Kind::Guard, format!("cannot migrate safely from {source}"));
            for obstacle in obstacles {
                error = error.because(sanitize_text(&obstacle.text)).and_hint(obstacle.remedy);
            }
            error
        }
        Failure::Cancelled => interrupted(),
        Failure::TargetHasKeys(count) => {
            Error::new(Kind::Guard, format!("{target} already has {}", pluralize(count, "key"))).hint(
                "nothing was changed. `--replace` replaces the keys with the same name, and `--delete` also \
                 deletes the others",
            )
        }
        Failure::SameServer => Error::usage(format!("{source} and {target} are the same server"))
            .hint("nothing was changed. Check the URL, and select the cluster with -i"),
        Failure::MarkerChanged => Error::new(Kind::Lock, format!("cannot continue on {target}"))
            .because("another migration has started there, or its key paxosctl:move was deleted"),
        Failure::Unsupported(all) => {
            let error = Error::usage(format!("cannot copy everything from {source}"))
                .hint("`--skip-unsupported` skips these");
            all.lines().fold(error, |error, line| error.because(sanitize_text(&line)))
        }
        Failure::Differs { key, reason } => {
            Error::new(Kind::Remote, format!("cannot copy {}", sanitize_text(&key)))
                .because(sanitize_text(&reason))
                .hint("make sure that no client writes to the target, and that the target does not \
                     evict keys")
        }
        Failure::TargetIsBusy(key) => Error::new(Kind::Remote, "cannot make the target match the source")
            .because(format!("{} changed on {target} after it was copied", sanitize_text(&key)))
            .hint(
                "stop the applications that are already using the target; `CLIENT LIST` shows \
                 them. The next run undoes their changes, so any job that they took from a queue \
                 there will run again",
            ),
        Failure::SourceIsBusy(key) => Error::new(Kind::Partly, "cannot make the target match the source")
            .because(format!("clients are writing to {source}, for example to {}", sanitize_text(&key)))
            .hint("this copy is good enough for a test. For a real migration, stop your applications \
                 or add --follow"),
        Failure::Declined => Error::usage("cannot wait for confirmation that your applications have stopped")
            .because("stdin is closed")
            .hint("use a terminal, or keep stdin open and send a line when they have stopped"),
    }
}

pub(super) fn interrupted() -> Error {
    Error::new(Kind::Interrupted, "stopped by Ctrl-C or --timeout")
}

/// Describes a failed or lost connection to `name`, which is the cluster or the Redis server.
fn lost_connection(name: &str, is_cluster: bool, connection_error: &ConnectionError) -> Error {
    let summary = match connection_error {
        ConnectionError::Connect { .. } | ConnectionError::Handshake(_) => {
            format!("cannot connect to {name}")
        }
        _ => format!("lost the connection to {name}"),
    };
    let error = Error::new(Kind::Remote, summary).because(auth::explain(connection_error));
    match connection_error {
        _ if is_cluster => Error { kind: Kind::Unavailable, ..error }.hint(STATUS_HINT),
        ConnectionError::Handshake(cause) => error.hint(match HandshakeFailure::of(cause) {
            HandshakeFailure::Issuer => {
                "pass the server's CA certificate with `--cacert FILE`. `--insecure` accepts any \
                 certificate"
            }
            HandshakeFailure::Name => {
                "`--sni NAME` sets the name to expect in the certificate. `--any-name` verifies \
                 only the CA, as redis-cli does"
            }
            HandshakeFailure::Certificate => {
                "install a different certificate on the server. `--insecure` accepts any \
                 certificate"
            }
            HandshakeFailure::Client => CLIENT_HINT,
            HandshakeFailure::Other => "for a server without TLS, use `redis://`",
        }),
        _ => error,
    }
}

/// Describes an error reply from the server `name`. The first word of the reply determines the
/// hint.
fn rejection(name: &str, is_cluster: bool, reply: &str) -> Error {
    let error = Error::new(Kind::Remote, format!("{name} rejected a command"))
        .because(sanitize_text(reply));
    error.clone().hint(match reply.split(' ').next().unwrap_or_default() {
        "NOPERM" => "authenticate as a user with all permissions",
        "OOM" => "the target needs more memory; `--dry-run` estimates how much",
        _ if is_cluster => STATUS_HINT,
        "NOAUTH" | "WRONGPASS" => "put its password in the environment variable REDISCLI_AUTH",
        "MOVED" | "ASK" | "TRYAGAIN" | "CLUSTERDOWN" => {
            "the Redis Cluster is being reconfigured; wait for its resharding or failover to \
             finish"
        }
        _ => return error,
    })
}
