//! The `CLIENT` subcommands for client-side caching. They only change the connection's [`Tracking`]
//! state. The node tracks the keys and sends the invalidation messages (see `data/tracking.rs`).

use std::sync::Arc;

use crate::resp::Reply;
use crate::resp::number::integer;
use crate::spec::{CommandContext, Tracking, TrackingMode, for_display, keyword, syntax_error};

/// Per-connection limits on prefixes, needed because each new prefix is compared with all the
/// others.
const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 256;

#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    has_bcast: bool,
    has_optin: bool,
    has_optout: bool,
    has_noloop: bool,
}

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [BCAST] [PREFIX prefix]… [OPTIN] [OPTOUT] [NOLOOP]`
pub(super) fn tracking(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let options = read_options(context, &argv[3..])?;
    context.connection.tracking = match &keyword(argv[2])[..] {
        b"on" => Some(enable(context.connection.tracking.as_ref(), &options)?),
        b"off" => None,
        _ => return Err(syntax_error()),
    };
    Ok(Reply::OK)
}

fn read_options<'a>(
    context: &CommandContext<'_>,
    words: &[&'a [u8]],
) -> Result<Options<'a>, Reply> {
    let (mut options, mut words) = (Options::default(), words.iter().copied());
    while let Some(option) = words.next() {
        match &keyword(option)[..] {
            b"redirect" => {
                let id = words.next().ok_or_else(syntax_error)?;
                if options.redirect.is_some() {
                    let error = "ERR A client can only redirect to a single other client";
                    return Err(Reply::error(error));
                }
                options.redirect = Some(redirect_target(context, id)?);
            }
            b"prefix" => options.prefixes.push(words.next().ok_or_else(syntax_error)?),
            b"bcast" => options.has_bcast = true,
            b"optin" => options.has_optin = true,
            b"optout" => options.has_optout = true,
            b"noloop" => options.has_noloop = true,
            _ => return Err(syntax_error()),
        }
    }
    Ok(options)
}

/// Parses the `REDIRECT` client ID. The target connection must belong to the same user. Otherwise
/// any user could flood any connection.
fn redirect_target(context: &CommandContext<'_>, id: &[u8]) -> Result<u64, Reply> {
    let id = integer(id)? as u64;
    let connections = context.server.connections();
    match connections.iter().find(|connection| connection.id == id) {
        None => Err(Reply::error(
            "ERR The client ID you want redirect to does not exist at this node: open both \
             connections to the same node",
        )),
        Some(it) if it.is_unauthenticated() || it.user_name() != context.connection.user_name() => {
            Err(Reply::error("ERR a client can redirect only to a connection of the same user"))
        }
        Some(_) => Ok(id),
    }
}

/// Returns the tracking state after `CLIENT TRACKING ON`. The new options replace the previous
/// ones, except for prefixes, which accumulate.
fn enable(previous: Option<&Tracking>, options: &Options<'_>) -> Result<Tracking, Reply> {
    let mode = choose_mode(previous.map(|previous| previous.mode), options)?;
    let mut prefixes = previous.map_or(Vec::new(), |previous| previous.prefixes.to_vec());
    check_prefixes(&prefixes, &options.prefixes)?;
    prefixes.extend(options.prefixes.iter().map(|prefix| prefix.to_vec()));
    if mode == TrackingMode::Broadcast && options.prefixes.is_empty() {
        prefixes.push(Vec::new());
    }
    prefixes.sort();
    prefixes.dedup();
    Ok(Tracking {
        mode,
        redirect: options.redirect,
        is_redirect_broken: false,
        skips_own_writes: options.has_noloop,
        has_caching_command: false,
        prefixes: Arc::from(prefixes),
    })
}

fn choose_mode(
    previous: Option<TrackingMode>,
    options: &Options<'_>,
) -> Result<TrackingMode, Reply> {
    let cannot_switch = |what: &str| {
        Err(Reply::error(format!(
            "ERR You can't switch {what} before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        )))
    };
    if !options.has_bcast && !options.prefixes.is_empty() {
        return Err(Reply::error("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if previous.is_some_and(|previous| (previous == TrackingMode::Broadcast) != options.has_bcast) {
        return cannot_switch("BCAST mode on/off");
    }
    let mode = match (options.has_bcast, options.has_optin, options.has_optout) {
        (false, false, false) => TrackingMode::Default,
        (true, false, false) => TrackingMode::Broadcast,
        (false, true, false) => TrackingMode::OptIn,
        (false, false, true) => TrackingMode::OptOut,
        (true, _, _) => {
            return Err(Reply::error("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        (false, true, true) => {
            return Err(Reply::error("ERR You can't specify both OPTIN mode and OPTOUT mode"));
        }
    };
    match (previous, mode) {
        (Some(TrackingMode::OptIn), TrackingMode::OptOut)
        | (Some(TrackingMode::OptOut), TrackingMode::OptIn) => cannot_switch("OPTIN/OPTOUT mode"),
        _ => Ok(mode),
    }
}

fn check_prefixes(existing: &[Vec<u8>], added: &[&[u8]]) -> Result<(), Reply> {
    if existing.len() + added.len() > PREFIXES_MAX
        || added.iter().any(|prefix| prefix.len() > PREFIX_BYTES_MAX)
    {
        return Err(Reply::error(format!(
            "ERR a client can have at most {PREFIXES_MAX} prefixes, each with at most \
             {PREFIX_BYTES_MAX} bytes"
        )));
    }
    for (position, prefix) in added.iter().enumerate() {
        let existing = existing.iter().map(|other| ("an existing", &other[..]));
        let later = added[position + 1..].iter().map(|other| ("another provided", *other));
        for (kind, other) in existing.chain(later) {
            if prefix.starts_with(other) || other.starts_with(prefix) {
                return Err(Reply::error(format!(
                    "ERR Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single \
                     client must not overlap.",
                    for_display(prefix),
                    for_display(other)
                )));
            }
        }
    }
    Ok(())
}

/// `CLIENT CACHING YES|NO`
pub(super) fn caching(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let tracking = context.connection.tracking.as_mut().ok_or(Reply::error(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled",
    ))?;
    let (word, mode, mode_name) = match &keyword(argv[2])[..] {
        b"yes" => ("YES", TrackingMode::OptIn, "OPTIN"),
        b"no" => ("NO", TrackingMode::OptOut, "OPTOUT"),
        _ => return Err(syntax_error()),
    };
    if tracking.mode != mode {
        return Err(Reply::error(format!(
            "ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode_name} mode."
        )));
    }
    tracking.has_caching_command = true;
    Ok(Reply::OK)
}

/// `CLIENT GETREDIR`
pub(super) fn getredir(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    Ok(Reply::Integer(reported_redirect_id(context.connection.tracking.as_ref())))
}

/// Returns the redirect target's client ID, 0 without `REDIRECT`, or -1 if tracking is off.
pub(super) fn reported_redirect_id(tracking: Option<&Tracking>) -> i64 {
    tracking.map_or(-1, |tracking| tracking.redirect.unwrap_or(0) as i64)
}

/// `CLIENT TRACKINGINFO`
pub(super) fn info(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let tracking = context.connection.tracking.as_ref();
    let prefixes = tracking.map_or(&[][..], |tracking| &tracking.prefixes);
    Ok(Reply::map([
        ("flags", Reply::Set(Reply::bulks(tracking.map_or(vec!["off"], flags)))),
        ("redirect", Reply::Integer(reported_redirect_id(tracking))),
        ("prefixes", Reply::Array(Reply::bulks(prefixes))),
    ]))
}

fn flags(tracking: &Tracking) -> Vec<&'static str> {
    let Tracking { mode, has_caching_command, .. } = *tracking;
    let flags = [
        (true, "on"),
        (mode == TrackingMode::Broadcast, "bcast"),
        (mode == TrackingMode::OptIn, "optin"),
        (mode == TrackingMode::OptIn && has_caching_command, "caching-yes"),
        (mode == TrackingMode::OptOut, "optout"),
        (mode == TrackingMode::OptOut && has_caching_command, "caching-no"),
        (tracking.skips_own_writes, "noloop"),
        (tracking.is_redirect_broken, "broken_redirect"),
    ];
    flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect()
}
