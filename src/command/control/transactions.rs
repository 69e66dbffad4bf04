//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`.

use crate::{Call, CommandError, SessionCommand};

type Parsed<'a> = Result<SessionCommand<'a>, CommandError>;

/// `MULTI`
pub(crate) const fn multi(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Multi)
}

/// `EXEC`
pub(crate) const fn exec(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Exec)
}

/// `DISCARD`
pub(crate) const fn discard(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Discard)
}

/// `WATCH key...`
pub(crate) fn watch(call: Call<'_>) -> Parsed<'_> {
    call.keys().map(SessionCommand::Watch)
}

/// `UNWATCH`
pub(crate) const fn unwatch(_: Call<'_>) -> Parsed<'_> {
    Ok(SessionCommand::Unwatch)
}
