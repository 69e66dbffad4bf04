//! `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::resp_server::executor::Executor;
use crate::resp_server::tracking::state::Tracking;
use crate::resp_server::tracking::tracker::Tracker;
use quorate_command::{TrackingCommand, TrackingMode, TrackingOptions};

impl Executor<'_> {
    /// Runs a command and replies to it. Returns whether it succeeded.
    pub(crate) async fn run_tracking(&mut self, command: TrackingCommand<'_>) -> bool {
        let result = match command {
            TrackingCommand::On(options, prefixes) => {
                self.start_tracking(
                    options,
                    prefixes.iter().map(Bytes::copy_from_slice).collect(),
                )
                .await
            }
            TrackingCommand::Off => {
                self.stop_tracking();
                Ok(())
            }
            TrackingCommand::Caching(wants) => self.opt(wants).map_err(str::to_owned),
            TrackingCommand::GetRedirect => {
                let id = self.session.client().redirect();
                self.reply().integer(id);
                return true;
            }
            TrackingCommand::Info => {
                self.show_tracking();
                return true;
            }
        };
        match result {
            Ok(()) => self.replier().simple("OK"),
            Err(text) => self.replier().error(&text),
        }
    }

    /// Turns tracking on, or changes its options. Keys that are already tracked stay tracked.
    pub(crate) async fn start_tracking(
        &mut self,
        options: TrackingOptions,
        prefixes: Vec<Bytes>,
    ) -> Result<(), String> {
        use TrackingMode::{Broadcast, OptIn, OptOut};
        let client = self.session.client();
        let target = match options.redirect {
            Some(id) => self.shared.clients.find(id).ok_or(NO_TARGET)?,
            None => Arc::clone(client),
        };
        let is_broadcast = options.mode == Broadcast;
        if self
            .tracking
            .as_ref()
            .is_some_and(|tracking| tracking.prefixes.is_empty() == is_broadcast)
        {
            return Err(OTHER_BROADCAST.to_owned());
        }
        let prefixes = joined(
            self.tracking
                .as_ref()
                .map_or(&[], |tracking| &tracking.prefixes),
            prefixes,
        )?;
        let watching = self
            .shared
            .gateway
            .followers
            .watching()
            .filter(|_| is_broadcast);
        let tracking = self.tracking.get_or_insert_with(|| {
            Box::new(Tracking::new(
                options,
                Tracker::new(Arc::clone(client), Arc::clone(&self.shared.memory.buffers)),
            ))
        });
        if matches!(
            (tracking.options.mode, options.mode),
            (OptIn, OptOut) | (OptOut, OptIn)
        ) {
            return Err(OTHER_MODE.to_owned());
        }
        tracking.tracker.set_target(&target);
        target
            .invalidations
            .is_broadcast
            .store(is_broadcast, Ordering::Relaxed);
        if let Some(watching) = watching {
            if !watching
                .follow_prefixes(&tracking.follower(), prefixes.clone())
                .await
            {
                self.tracking
                    .take_if(|tracking| tracking.prefixes.is_empty());
                return Err(
                    "ERR the clients of a node can track at most 256 different prefixes".to_owned(),
                );
            }
            tracking.prefixes = prefixes;
        }
        if options.redirect.is_some() {
            target.invalidations.set_target();
        }
        if self.is_ordered {
            // Later commands of this transaction may have read their keys already.
            tracking.tracker.defer_all();
        }
        tracking.options = options;
        client.set_tracking(Some(options));
        Ok(())
    }

    pub(crate) fn stop_tracking(&mut self) {
        if self.tracking.take().is_some()
            && let Some(watching) = self.shared.gateway.followers.watching()
        {
            watching.watches().on_follower_left();
        }
        self.session.client().set_tracking(None);
    }

    pub(crate) fn opt(&mut self, wants_caching: Option<bool>) -> Result<(), &'static str> {
        let tracking = self.tracking.as_mut().ok_or(NOT_TRACKING)?;
        let (mode, error) = match wants_caching {
            Some(true) => (TrackingMode::OptIn, NOT_OPT_IN),
            Some(false) => (TrackingMode::OptOut, NOT_OPT_OUT),
            None => return Err("ERR syntax error"),
        };
        if tracking.options.mode != mode {
            return Err(error);
        }
        tracking.has_opted = true;
        Ok(())
    }

    fn show_tracking(&mut self) {
        let client = self.session.client();
        let options = client.tracking().unwrap_or_default();
        let has_opted = self
            .tracking
            .as_ref()
            .is_some_and(|tracking| tracking.has_opted);
        let flags = [
            ("on", self.tracking.is_some()),
            ("off", self.tracking.is_none()),
            ("bcast", options.mode == TrackingMode::Broadcast),
            ("optin", options.mode == TrackingMode::OptIn),
            (
                "caching-yes",
                options.mode == TrackingMode::OptIn && has_opted,
            ),
            ("optout", options.mode == TrackingMode::OptOut),
            (
                "caching-no",
                options.mode == TrackingMode::OptOut && has_opted,
            ),
            ("noloop", options.skips_own),
            ("broken_redirect", client.is_redirect_broken()),
        ];
        let flags = flags.iter().filter(|(_, is_set)| *is_set);
        let mut reply = self.output.encoder(self.session.protocol());
        reply.map(3);
        reply.bulk(b"flags");
        reply.set(flags.clone().count());
        flags.for_each(|(name, _)| reply.bulk(name.as_bytes()));
        reply.bulk(b"redirect");
        reply.integer(client.redirect());
        reply.bulk(b"prefixes");
        let prefixes = self
            .tracking
            .as_ref()
            .map_or(&[][..], |tracking| &tracking.prefixes);
        reply.array(prefixes.len());
        prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    }
}

/// Adds the newly `named` prefixes to a client's `existing` ones. Naming no prefix stands for the empty prefix.
fn joined(existing: &[Bytes], mut named: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
    for (place, prefix) in named.iter().enumerate() {
        if prefix.len() > PREFIX_BYTES_MAX {
            return Err(format!("ERR a prefix has at most {PREFIX_BYTES_MAX} bytes"));
        }
        for (others, which) in [
            (existing, "an existing"),
            (&named[place + 1..], "another provided"),
        ] {
            if let Some(other) = others
                .iter()
                .find(|other| other.starts_with(prefix) || prefix.starts_with(other))
            {
                let [prefix, other] = [prefix, other].map(|text| String::from_utf8_lossy(text));
                return Err(format!(
                    "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
                ));
            }
        }
    }
    named.extend(named.is_empty().then(Bytes::new));
    named.extend_from_slice(existing);
    named.sort();
    named.dedup();
    Ok(named)
}

const PREFIX_BYTES_MAX: usize = 1_024;
const OTHER_BROADCAST: &str = "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
    re-enabling it with a different mode.";
const NO_TARGET: &str = "ERR The client ID you want redirect to does not exist";
const OTHER_MODE: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
    re-enabling it with a different mode.";
const NOT_TRACKING: &str = "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
    OPTOUT mode enabled";
const NOT_OPT_IN: &str =
    "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.";
const NOT_OPT_OUT: &str =
    "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";
