//! Users and their rights, in the ACL format of Redis. `docs/security.md#users` describes it.

mod commands;
mod denial;
mod error;
mod foreign;
mod key_flags;
mod needs;
mod rights;
mod selector;
#[cfg(test)]
mod tests;
mod users;

pub use self::commands::{ACL_CATEGORIES, commands_in};
pub use self::denial::{Denial, Denied};
pub use self::error::{AclError, AclFault};
pub use self::foreign::is_foreign_command;
pub use self::key_flags::key_flags;
pub use self::rights::Rights;
pub use self::users::{ACL_BYTES_MAX, DEFAULT_USER};
pub use self::users::{User, Users};
