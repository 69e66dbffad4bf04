//! Who has sent a frame, and whether it has missed an epoch of the ring.

use super::PeerServer;
use crate::model::NodeTag;
use crate::wire::Operation;

/// The sender of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::front) enum Requester {
    Node(NodeTag),
    /// A native client. It may use only some operations, and fetches epochs itself.
    Client,
}

impl PeerServer {
    /// If a node's frame is for an earlier epoch, that node will be sent the present one. `epoch` is that of the frame's
    /// header. Proposers leave it out, and name one in each operation.
    pub(super) fn check_epoch(
        &self,
        requester: Requester,
        epoch: Option<u64>,
        first: &Operation<'_>,
    ) {
        let epoch = match *first {
            Operation::Promise(.., epoch)
            | Operation::Accept(.., epoch)
            | Operation::AcceptChange(.., epoch) => Some(epoch),
            _ => epoch,
        };
        if let Requester::Node(node) = requester
            && epoch.is_some_and(|epoch| epoch < self.service.view.borrow().version())
            && let Some(keeper) = self.directory.keeper()
        {
            keeper.outdated().add(node);
        }
    }
}
