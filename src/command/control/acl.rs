//! `ACL`: shows users and their rights. Only the file changes them.

use crate::error::lossy;
use crate::{Call, CommandError, SessionCommand};
use quorate_core::resp::Args;

/// A subcommand of `ACL`.
#[derive(Debug, Clone, Copy)]
pub enum AclQuery<'a> {
    /// `ACL WHOAMI`
    WhoAmI,
    /// `ACL USERS`
    Users,
    /// `ACL LIST`
    List,
    /// `ACL GETUSER`
    GetUser(&'a [u8]),
    /// `ACL CAT`, perhaps with a category.
    Categories(Option<&'a [u8]>),
    /// `ACL LOG`, with the number of entries.
    Log(usize),
    /// `ACL LOG RESET`
    LogReset,
    /// `ACL DRYRUN`: a user and a request.
    DryRun(&'a [u8], Args<'a>),
    /// `ACL GENPASS`, with the number of bits.
    GeneratePassword(i64),
}

/// `ACL subcommand...`
pub(crate) fn acl(call: Call<'_>) -> Result<SessionCommand<'_>, CommandError> {
    use AclQuery as Q;
    Ok(SessionCommand::Acl(
        match (call.upper(1).as_slice(), call.len()) {
            (b"WHOAMI", 2) => Q::WhoAmI,
            (b"USERS", 2) => Q::Users,
            (b"LIST", 2) => Q::List,
            (b"GETUSER", 3) => Q::GetUser(call.word(2)),
            (b"CAT", 2 | 3) => Q::Categories(call.args.get(2)),
            (b"LOG", 2) => Q::Log(10),
            (b"LOG", 3) if call.word(2).eq_ignore_ascii_case(b"reset") => Q::LogReset,
            (b"LOG", 3) => Q::Log(usize::try_from(call.integer(2)?).unwrap_or(0)),
            (b"DRYRUN", 4..) => Q::DryRun(call.word(2), call.args.from(3)),
            (b"GENPASS", 2) => Q::GeneratePassword(256),
            (b"GENPASS", 3) => Q::GeneratePassword(call.integer(2)?),
            (b"SETUSER", _) => return Err(CommandError::Refused("ACL SETUSER", USE_THE_FILE)),
            (b"DELUSER", _) => return Err(CommandError::Refused("ACL DELUSER", USE_THE_FILE)),
            (b"LOAD", _) => return Err(CommandError::Refused("ACL LOAD", USE_THE_FILE)),
            (b"SAVE", _) => return Err(CommandError::Refused("ACL SAVE", USE_THE_FILE)),
            (b"CAT" | b"LOG" | b"GENPASS", _) => {
                return Err(CommandError::SubcommandOrArity {
                    command: "ACL",
                    name: lossy(call.word(1)),
                });
            }
            (b"WHOAMI" | b"USERS" | b"LIST" | b"GETUSER" | b"DRYRUN", _) => {
                return Err(call.subcommand_arity());
            }
            _ => return Err(call.unknown_subcommand()),
        },
    ))
}

const USE_THE_FILE: &str = "edit the file that `acl_file` names on every node, and send SIGHUP";
