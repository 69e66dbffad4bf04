//! `SCRIPT`, and scripts that use no key.

use tokio::time::Instant;

use crate::resp_server::Shared;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::scripts::NotRun;
use quorate_command::{Pace, Reply, Script, ScriptQuery, Update};
use quorate_core::model::Millis;
use quorate_env::Env;

/// Runs a script that calls no commands. If it is a long one, it waits for its turn `until` then.
pub(crate) async fn run_keyless(
    script: Script,
    now: Millis,
    env: &Env,
    until: Instant,
) -> Result<Reply, NotRun> {
    let mut pace = Pace::Brief;
    let lead = env.clock.lead();
    loop {
        let update = Update::Script(script.clone());
        let (reply, paced) = env
            .run_at(pace, until, move |limit| update.run(now, lead, limit))
            .await?;
        if !paced.limit.is_outgrown() {
            return Ok(reply);
        }
        pace = pace.next();
    }
}

/// Answers `SCRIPT`. Returns whether it succeeded.
pub(super) async fn answer(query: ScriptQuery<'_>, shared: &Shared, mut out: Replier<'_>) -> bool {
    match query {
        ScriptQuery::Load(source) => {
            let reply = match shared.scripts.load(source, &shared.env.tasks).await {
                Ok(name) => Reply::Bulk(name),
                Err(error) => error.into(),
            };
            out.send(&reply).await
        }
        ScriptQuery::Exists(names) => {
            let mut reply = out.encoder();
            reply.array(names.len());
            for name in names.iter() {
                reply.integer(i64::from(shared.scripts.get(name).is_some()));
            }
            true
        }
        ScriptQuery::Flush => {
            shared.scripts.clear();
            out.simple("OK")
        }
        // The writes of a script are applied when it has ended, so it is always safe to kill it.
        ScriptQuery::Kill if shared.env.tasks.watchdog().kill() => out.simple("OK"),
        ScriptQuery::Kill => out.error("NOTBUSY No scripts in execution right now."),
    }
}
