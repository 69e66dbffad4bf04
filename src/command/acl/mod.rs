//! Users and their rights, in the ACL format of Redis. `docs/users.md` describes it.

mod commands;
mod error;
mod needs;
mod rights;
mod selector;
#[cfg(test)]
mod tests;
mod users;

pub use self::commands::{ACL_CATEGORIES, commands_in};
pub use self::error::{AclError, AclFault};
pub use self::rights::{Denial, Denied, Rights};
pub use self::users::{ACL_BYTES_MAX, DEFAULT_USER, User, Users};
