//! Who has sent a frame, and by which epoch of the ring it acts.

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
    /// If a node's frame is for another epoch, whichever of the two is behind will get the later one. `epoch` is that of the
    /// frame's header. Proposers leave it out, and name one in each operation.
    pub(super) fn check_epoch(
        &self,
        requester: Requester,
        epoch: Option<u64>,
        first: &Operation<'_>,
    ) {
        let epoch = match *first {
            Operation::Promise(.., epoch)
            | Operation::Prepare(.., epoch)
            | Operation::Accept(.., epoch)
            | Operation::AcceptChange(.., epoch) => Some(epoch),
            _ => epoch,
        };
        let (Requester::Node(node), Some(epoch)) = (requester, epoch) else {
            return;
        };
        let own = self.service.view.borrow().version();
        if epoch != own
            && let Some(keeper) = self.directory.keeper()
        {
            keeper.gaps().on_request(node, epoch, own);
        }
    }
}
