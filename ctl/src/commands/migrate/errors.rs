//! The words and the hints for each way in which a move can fail.

use crate::migration::{Error as Failure, Plan, Side};
use api::format::{counted, harmless_text};
use deploy::artifacts::certificates::Obstacle;
use redis_client::Lost;

use crate::cluster::login;
use crate::error::{Error, Kind};

const STATUS_HINT: &str = "`paxosctl status` shows the state of the cluster";
const CLIENT_HINT: &str = "Redis demands a client certificate by default; name one that its CA has \
                           signed with `--cert FILE --key FILE`";

/// Describes a failed import or export to the user.
/// `cluster` is the side on which the cluster is.
pub(super) fn explain(failure: Failure, plan: &Plan, cluster: Side) -> Error {
    let (source, target) = (&plan.source.name, &plan.target.name);
    let name_of = |side| if side == Side::Source { source } else { target };
    let uses_tls = plan.source.tls.is_some() || plan.target.tls.is_some();
    match failure {
        Failure::Lost(side, lost) => lost_connection(name_of(side), side == cluster, &lost),
        Failure::Rejected(side, lost) if side == cluster => lost_connection(name_of(side), true, &lost),
        Failure::Rejected(side, lost) => {
            Error::new(Kind::Remote, format!("cannot connect to {}", name_of(side)))
                .because(login::explain(&lost))
                .hint(if uses_tls { CLIENT_HINT } else { "if the server demands TLS, write `rediss://`" })
        }
        Failure::Refused(side, reply) => refusal(name_of(side), side == cluster, &reply),
        Failure::Unfit(side, why) => {
            Error::usage(format!("cannot use {}", name_of(side))).because(harmless_text(&why))
        }
        Failure::CannotFollow(reply) => Error::usage(format!("{source} does not report its changes"))
            .because(harmless_text(&reply))
            .hint(
                "allow CLIENT TRACKING, or send it `CONFIG SET notify-keyspace-events KEA`. Otherwise stop \
                 the programs first, and leave out --follow",
            ),
        Failure::TargetHasKeys(count) => {
            Error::new(Kind::Guard, format!("{target} has {} already", counted(count, "key"))).hint(
                "nothing was changed. `--replace` replaces the keys with the same name, and `--delete` also \
                 deletes the others",
            )
        }
        Failure::SameServer => Error::usage(format!("{source} and {target} are the same"))
            .hint("nothing was changed. Check the URL, and select the cluster with -i"),
        Failure::MarkChanged => Error::new(Kind::Lock, format!("cannot continue at {target}"))
            .because("another move has begun there, or its key paxosctl:move was deleted"),
        Failure::Unsupported(all) => {
            let error = Error::usage(format!("cannot copy everything from {source}"))
                .hint("`--skip-unsupported` leaves these out");
            all.lines().fold(error, |error, line| error.because(harmless_text(&line)))
        }
        Failure::Differs { key, reason } => {
            Error::new(Kind::Remote, format!("cannot copy {}", harmless_text(&key)))
                .because(harmless_text(&reason))
                .hint("make sure that no program writes to the target, and that it evicts no keys")
        }
        Failure::TargetIsBusy(key) => Error::new(Kind::Remote, "cannot make both sides equal")
            .because(format!("{} has changed at {target} since its copy", harmless_text(&key)))
            .hint(
                "stop the programs that use the target already; `CLIENT LIST` shows them. The next \
                 run undoes their changes, so a job that they have taken there runs again",
            ),
        Failure::SourceIsBusy(key) => Error::new(Kind::Partly, "cannot make both sides equal")
            .because(format!("programs write to {source}, for example to {}", harmless_text(&key)))
            .hint("this copy is good enough for a test. For a move, stop the programs or add --follow"),
        Failure::Declined => Error::usage("cannot learn when your programs have stopped")
            .because("stdin has ended")
            .hint("use a terminal, or keep stdin open and send a line when they have stopped"),
    }
}

/// Describes a failed or lost connection to `name`, which is the cluster or the Redis server.
fn lost_connection(name: &str, is_cluster: bool, lost: &Lost) -> Error {
    let doing = match lost {
        Lost::Connect { .. } | Lost::Handshake(_) => format!("cannot connect to {name}"),
        _ => format!("lost the connection to {name}"),
    };
    let error = Error::new(Kind::Remote, doing).because(login::explain(lost));
    match lost {
        _ if is_cluster => Error { kind: Kind::Unavailable, ..error }.hint(STATUS_HINT),
        Lost::Handshake(cause) => error.hint(match Obstacle::of(cause) {
            Obstacle::Issuer => {
                "name the certificate of the server's CA with `--cacert FILE`. `--insecure` accepts \
                 each certificate"
            }
            Obstacle::Name => {
                "`--sni NAME` expects another name in the certificate. `--any-name` checks only its \
                 CA, as redis-cli does"
            }
            Obstacle::Certificate => {
                "give the server another certificate. `--insecure` accepts each certificate"
            }
            Obstacle::Client => CLIENT_HINT,
            Obstacle::Other => "for a server without TLS, write `redis://`",
        }),
        _ => error,
    }
}

/// Describes an error reply of the server `name`. The first word of the reply chooses the hint.
fn refusal(name: &str, is_cluster: bool, reply: &str) -> Error {
    let error =
        Error::new(Kind::Remote, format!("{name} refuses a command")).because(harmless_text(reply));
    error.clone().hint(match reply.split(' ').next().unwrap_or_default() {
        "NOPERM" => "log in as a user with all rights",
        "OOM" => "the target needs more room; `--dry-run` estimates how much",
        _ if is_cluster => STATUS_HINT,
        "NOAUTH" | "WRONGPASS" => "write its password into the environment variable REDISCLI_AUTH",
        "NOREPLICAS" => {
            "if an import has blocked this server, send it `CONFIG SET min-replicas-to-write 0`"
        }
        "MOVED" | "ASK" | "TRYAGAIN" | "CLUSTERDOWN" => {
            "the Redis Cluster is changing; wait for the end of its resharding or fail-over"
        }
        _ => return error,
    })
}
