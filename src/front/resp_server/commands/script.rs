//! `SCRIPT`, and scripts that use no key.

use bytes::Bytes;

use crate::resp_server::Shared;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::scripts::NotRun;
use quorate_command::{Limit, Reply, Script, ScriptQuery, Update};
use quorate_core::model::Millis;
use quorate_env::Env;

/// Runs a script without a key, on a background thread.
pub(crate) async fn run_keyless(script: Script, now: Millis, env: &Env) -> Result<Reply, NotRun> {
    let work = move |limit: &Limit| Update::Script(script).run(now, limit);
    Ok(env.compute_update(work).await?)
}

/// Answers `SCRIPT`. Returns whether it succeeded.
pub(super) async fn answer(query: ScriptQuery<'_>, shared: &Shared, mut out: Replier<'_>) -> bool {
    match query {
        ScriptQuery::Load(source) => {
            let reply = match shared.scripts.load(source, &shared.env.tasks).await {
                Ok(name) => Reply::Bulk(Bytes::from(name)),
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
