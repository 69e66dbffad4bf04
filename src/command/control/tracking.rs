//! The arguments of `CLIENT TRACKING`.

use serde::{Deserialize, Serialize};

use crate::{Call, CommandError};
use quorate_core::resp::Args;

/// A subcommand of `CLIENT` for client-side caches.
#[derive(Debug, Clone, Copy)]
pub enum TrackingCommand<'a> {
    /// `CLIENT TRACKING ON`
    On(TrackingOptions, TrackingPrefixes<'a>),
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
    /// All reads are tracked.
    #[default]
    All,
    /// Only reads after `CLIENT CACHING YES` are tracked.
    OptIn,
    /// All reads are tracked except those after `CLIENT CACHING NO`.
    OptOut,
    /// No reads are tracked: the client learns of all changes of keys with certain prefixes.
    Broadcast,
}

/// The arguments of the `PREFIX` options.
#[derive(Debug, Clone, Copy)]
pub struct TrackingPrefixes<'a>(Args<'a>);

impl<'a> TrackingPrefixes<'a> {
    /// The prefixes, in the order of the arguments.
    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut words = self.0.iter();
        std::iter::from_fn(move || {
            words.find(|word| word.eq_ignore_ascii_case(b"prefix"))?;
            words.next()
        })
    }
}

/// `CLIENT TRACKING`, `CACHING`, `GETREDIR` or `TRACKINGINFO`
pub(super) fn parse(call: Call<'_>) -> Result<TrackingCommand<'_>, CommandError> {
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

fn tracking(call: Call<'_>) -> Result<TrackingCommand<'_>, CommandError> {
    let mut options = TrackingOptions::default();
    let mut opts_in = false;
    let mut opts_out = false;
    let mut is_broadcast = false;
    let mut has_prefix = false;
    let mut places = 3..call.len();
    while let Some(place) = places.next() {
        match call.upper(place).as_slice() {
            b"OPTIN" => (opts_in, options.mode) = (true, TrackingMode::OptIn),
            b"OPTOUT" => (opts_out, options.mode) = (true, TrackingMode::OptOut),
            b"NOLOOP" => options.skips_own = true,
            b"BCAST" => (is_broadcast, options.mode) = (true, TrackingMode::Broadcast),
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
        b"ON" if is_broadcast && (opts_in || opts_out) => Err(CommandError::Tracking(NOT_OPTIONAL)),
        b"ON" if has_prefix && !is_broadcast => Err(CommandError::Tracking(PREFIX_ALONE)),
        b"ON" if opts_in && opts_out => Err(CommandError::Tracking(BOTH_MODES)),
        b"ON" => Ok(TrackingCommand::On(
            options,
            TrackingPrefixes(call.args.from(3)),
        )),
        b"OFF" => Ok(TrackingCommand::Off),
        _ => Err(CommandError::Syntax),
    }
}

const NOT_OPTIONAL: &str = "OPTIN and OPTOUT are not compatible with BCAST";
const TWO_REDIRECTS: &str = "A client can only redirect to a single other client";
const PREFIX_ALONE: &str = "PREFIX option requires BCAST mode to be enabled";
const BOTH_MODES: &str = "You can't specify both OPTIN mode and OPTOUT mode";
