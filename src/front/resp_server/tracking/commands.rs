//! `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.

use std::sync::Arc;

use super::state::Tracking;
use super::tracker::Tracker;
use crate::command::{TrackingCommand, TrackingMode, TrackingOptions};
use crate::front::resp_server::executor::Executor;

impl Executor<'_> {
    /// Runs a command and replies to it. Returns whether it succeeded.
    pub(crate) fn run_tracking(&mut self, command: TrackingCommand) -> bool {
        let result = match command {
            TrackingCommand::On(options) => self.start_tracking(options),
            TrackingCommand::Off => {
                self.stop_tracking();
                Ok(())
            }
            TrackingCommand::Caching(wants) => self.opt(wants),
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
            Err(text) => self.replier().error(text),
        }
    }

    /// Keys that are tracked already stay so.
    pub(crate) fn start_tracking(&mut self, options: TrackingOptions) -> Result<(), &'static str> {
        use TrackingMode::{OptIn, OptOut};
        let client = self.session.client();
        let target = match options.redirect {
            Some(id) => self.shared.clients.find(id).ok_or(NO_TARGET)?,
            None => Arc::clone(client),
        };
        let tracking = self.tracking.get_or_insert_with(|| {
            let budget = Arc::clone(&self.shared.memory.buffers);
            Box::new(Tracking {
                options,
                has_opted: false,
                tracker: Arc::new(Tracker::new(Arc::clone(client), budget)),
                unfollowed: Vec::new(),
            })
        });
        if matches!(
            (tracking.options.mode, options.mode),
            (OptIn, OptOut) | (OptOut, OptIn)
        ) {
            return Err(OTHER_MODE);
        }
        if options.redirect.is_some() {
            target.invalidations.set_target();
        }
        if self.is_ordered {
            // Later commands of this transaction may have read their keys already.
            tracking.tracker.defer_all();
        }
        tracking.options = options;
        tracking.tracker.set_target(&target);
        client.set_tracking(Some(options));
        Ok(())
    }

    pub(crate) fn stop_tracking(&mut self) {
        self.tracking = None;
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
        reply.array(0);
    }
}

const NO_TARGET: &str = "ERR The client ID you want redirect to does not exist";
const OTHER_MODE: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
    re-enabling it with a different mode.";
const NOT_TRACKING: &str = "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
    OPTOUT mode enabled";
const NOT_OPT_IN: &str =
    "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.";
const NOT_OPT_OUT: &str =
    "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";
