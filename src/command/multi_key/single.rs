//! Updates of single keys, as parts of a command on several.

use super::states::States;
use crate::update::Update;
use crate::{Context, Reply};

impl States {
    /// Executes an operation as a part of another command. An error reply is the `Err`.
    pub(super) fn apply(
        &mut self,
        key: &[u8],
        update: impl Into<Update>,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let reply = update.into().apply(self.get(key)?, context);
        if matches!(reply, Reply::Error(_)) {
            Err(reply)
        } else {
            Ok(reply)
        }
    }
}
