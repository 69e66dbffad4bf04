//! The arguments of `CLIENT TRACKING`.

use serde::{Deserialize, Serialize};

use crate::command::{Call, CommandError};

/// A subcommand of `CLIENT` for client-side caches.
#[derive(Debug, Clone, Copy)]
pub enum TrackingCommand {
    /// `CLIENT TRACKING ON`
    On(TrackingOptions),
    /// `CLIENT TRACKING OFF`
    Off,
    /// `CLIENT CACHING`; `None`: the argument is neither `YES` nor `NO`.
    Caching(Option<bool>),
    /// `CLIENT GETREDIR`
    GetRedirect,
    /// `CLIENT TRACKINGINFO`
    Info,
}

/// The options of `CLIENT TRACKING ON`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackingOptions {
    /// Which reads are tracked.
    pub mode: TrackingMode,
    /// `NOLOOP`: the client wants no invalidations for its own writes.
    pub skips_own: bool,
    /// The ID of the connection that gets the invalidations instead.
    pub redirect: Option<i64>,
}

/// Which reads of a connection are tracked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrackingMode {
    /// All.
    #[default]
    All,
    /// Those after `CLIENT CACHING YES`.
    OptIn,
    /// All except those after `CLIENT CACHING NO`.
    OptOut,
}

/// `CLIENT TRACKING`, `CACHING`, `GETREDIR` or `TRACKINGINFO`
pub(super) fn parse(call: Call<'_>) -> Result<TrackingCommand, CommandError> {
    let command = match (call.upper(1).as_slice(), call.len()) {
        (b"TRACKING", 3..) => tracking(call)?,
        (b"CACHING", 3) => TrackingCommand::Caching(match call.upper(2).as_slice() {
            b"YES" => Some(true),
            b"NO" => Some(false),
            _ => None,
        }),
        (b"GETREDIR", 2) => TrackingCommand::GetRedirect,
        (b"TRACKINGINFO", 2) => TrackingCommand::Info,
        _ => return Err(call.subcommand_arity()),
    };
    Ok(command)
}

fn tracking(call: Call<'_>) -> Result<TrackingCommand, CommandError> {
    let mut options = TrackingOptions::default();
    let (mut opts_in, mut opts_out, mut is_broadcast, mut has_prefix) = Default::default();
    let mut places = 3..call.len();
    while let Some(place) = places.next() {
        match call.upper(place).as_slice() {
            b"OPTIN" => (opts_in, options.mode) = (true, TrackingMode::OptIn),
            b"OPTOUT" => (opts_out, options.mode) = (true, TrackingMode::OptOut),
            b"NOLOOP" => options.skips_own = true,
            b"BCAST" => is_broadcast = true,
            b"PREFIX" if places.next().is_some() => has_prefix = true,
            b"REDIRECT" if let Some(id) = places.next() => {
                if options.redirect.is_some() {
                    return Err(CommandError::Tracking(TWO_REDIRECTS));
                }
                options.redirect = Some(call.integer(id)?);
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    match call.upper(2).as_slice() {
        b"ON" if is_broadcast => Err(CommandError::Refused("CLIENT TRACKING BCAST", NO_BROADCAST)),
        b"ON" if has_prefix => Err(CommandError::Tracking(PREFIX_ALONE)),
        b"ON" if opts_in && opts_out => Err(CommandError::Tracking(BOTH_MODES)),
        b"ON" => Ok(TrackingCommand::On(options)),
        b"OFF" => Ok(TrackingCommand::Off),
        _ => Err(CommandError::Syntax),
    }
}

const NO_BROADCAST: &str =
    "no node sees all writes; leave out BCAST and PREFIX, or subscribe to keyspace notifications";
const TWO_REDIRECTS: &str = "A client can only redirect to a single other client";
const PREFIX_ALONE: &str = "PREFIX option requires BCAST mode to be enabled";
const BOTH_MODES: &str = "You can't specify both OPTIN mode and OPTOUT mode";
