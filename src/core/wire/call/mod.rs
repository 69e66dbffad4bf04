//! The calls between peers. Each is a request with named fields, and has its own type of reply.
//!
//! [`Operation`](super::Operation) and [`Answer`] are their encodings. `docs/design/architecture.md` shows how to add a call.

#[macro_use]
mod define;

mod batches;
mod channels;
mod clients;
mod keyspace;
mod leases;
mod nodes;
mod records;
mod repair;
mod ring;
mod updates;

pub use self::{
    batches::*, channels::*, clients::*, keyspace::*, leases::*, nodes::*, records::*, repair::*,
    ring::*, updates::*,
};
use super::{Answer, Refusal};

/// A request to a peer.
pub trait Call: Copy {
    /// What the peer replies unless it refuses. It may borrow from the response frame.
    type Reply<'r>: CallReply<'r>;

    /// The encoding of a reply to this request.
    fn answer(self, reply: Result<Self::Reply<'_>, Refusal>) -> Answer<'_> {
        Answer::of::<Self>(reply)
    }
}

/// The reply to some kind of request.
pub trait CallReply<'r>: Sized + Into<Answer<'r>> {
    /// `None`: the answer encodes no reply of this type.
    fn of(answer: Answer<'r>) -> Option<Self>;
}

/// Why an answer is not the reply to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoReply {
    /// The peer has not carried out the request.
    Refused(Refusal),
    /// The answer belongs to another kind of request, so the outcome is unknown.
    Unexpected,
}

impl NoReply {
    /// The reason that the peer gave, if it refused.
    #[must_use]
    pub const fn refusal(self) -> Option<Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            Self::Unexpected => None,
        }
    }
}

impl<'r> Answer<'r> {
    /// The encoding of a reply to a request of type `C`.
    pub fn of<C: Call>(reply: Result<C::Reply<'r>, Refusal>) -> Self {
        reply.map_or_else(Self::Refused, Into::into)
    }

    /// Reads this as the reply to a request of type `C`.
    pub fn reply_to<C: Call>(self) -> Result<C::Reply<'r>, NoReply> {
        match self {
            Self::Refused(refusal) => Err(NoReply::Refused(refusal)),
            answer => CallReply::of(answer).ok_or(NoReply::Unexpected),
        }
    }
}

replies! {
    /// A notice has arrived.
    struct Noted = Released;
}
