//! The encoding of requests. `MessagePack` transmits the names of variants, so each has a short one, which never changes.

use serde::{Deserialize, Serialize};

use super::{FinalRead, WireComparison, WireEviction, WireMessage, WirePurge, WireRelay, call};

macro_rules! operations {
    (on_replica { $($on_replica:tt)* } other { $($other:tt)* }) => {
        operations! { all $($on_replica)* $($other)* }
        operations! {
            /// The pattern of the operations on one key that the replica service answers.
            on_replica $($on_replica)*
        }
        operations! {
            /// The pattern of all operations that are not [`on_replica`].
            not_on_replica $($other)*
        }
    };
    (all $($name:literal $variant:ident $(($request:ty))?,)*) => {
        /// Any request. The types in [`call`] describe them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(bound(deserialize = "'de: 'a"))]
        #[expect(missing_docs, reason = "the requests describe the variants")]
        pub enum Operation<'a> {
            $(#[serde(rename = $name)] $variant $(($request))?,)*
        }

        $(operations! { from $variant $($request)? })*
    };
    (from $variant:ident) => {
        impl From<call::$variant> for Operation<'_> {
            fn from(_: call::$variant) -> Self {
                Self::$variant
            }
        }
    };
    (from $variant:ident $request:ty) => {
        impl<'a> From<$request> for Operation<'a> {
            #[inline]
            fn from(request: $request) -> Self {
                Self::$variant(request)
            }
        }
    };
    (#[$doc:meta] $pattern:ident $($name:literal $variant:ident $(($request:ty))?,)*) => {
        #[$doc]
        #[macro_export]
        macro_rules! $pattern {
            () => { $($crate::wire::Operation::$variant { .. })|* };
        }
    };
}

operations! {
    on_replica {
        "r" Read(call::Read<'a>),
        "g" ReadLarge(call::ReadLarge<'a>),
        "s" Summary(call::Summary<'a>),
        "rq" Query(call::Query<'a>),
        "gq" QueryLarge(call::QueryLarge<'a>),
        "Z" Final(FinalRead<'a>),
        "i" HintedRead(call::HintedRead<'a>),
        "d" HintedReadLarge(call::HintedReadLarge<'a>),
        "j" HintedSummary(call::HintedSummary<'a>),
        "fl" FetchLarge(call::FetchLarge<'a>),
        "w" Write(call::Write<'a>),
        "O" WriteOnce(call::WriteOnce<'a>),
        "R" Restore(call::Restore<'a>),
        "e" Expire(call::Expire<'a>),
        "M" State(call::State<'a>),
        "I" Issue(call::Issue<'a>),
        "U" Usage(call::Usage<'a>),
        "B" Prepare(call::Prepare<'a>),
        "a" Accept(call::Accept<'a>),
        "C" AcceptChange(call::AcceptChange<'a>),
        "Cs" AcceptChanges(call::AcceptChanges<'a>),
        "o" Release(call::Release<'a>),
        "Hr" RecallCopies(call::RecallCopies<'a>),
    }
    other {
        "h" Hint(call::Hint<'a>),
        "x" HintExpiry(call::HintExpiry<'a>),
        "u" Update(call::Update<'a>),
        "kr" KeepReplies(call::KeepReplies<'a>),
        "kf" FetchReplies(call::FetchReplies<'a>),
        "pl" HasLost(call::HasLost),
        "rn" Run(call::Run<'a>),
        "et" EndTerm(call::EndTerm),
        "bp" Pin(call::Pin<'a>),
        "bo" Offer(call::Offer<'a>),
        "bu" Unpin(call::Unpin<'a>),
        "bq" Poll(call::Poll<'a>),
        "c" Compare(call::Compare),
        "y" Symbols(call::Symbols),
        "t" States(call::States),
        "f" Fetch(call::Fetch),
        "p" Scan(call::Scan),
        "pd" ScanDiffering(WireComparison<'a>),
        "E" Evict(WireEviction<'a>),
        "X" Purge(WirePurge<'a>),
        "N" Ring(call::Ring<'a>),
        "P" RingPromise(call::RingPromise),
        "A" RingAccept(call::RingAccept<'a>),
        "J" Permit(call::Permit),
        "K" Census,
        "Ks" StopCensus,
        "Kl" LogCensus,
        "Ko" LoanCensus,
        "Km" Moment(call::Moment<'a>),
        "G" Lease(call::Lease<'a>),
        "H" AwaitRecalls(call::AwaitRecalls<'a>),
        "Hc" AwaitCopies(call::AwaitCopies<'a>),
        "T" Touch(call::Touch<'a>),
        "Hp" Report(call::Report<'a>),
        "Ha" Ages(call::Ages<'a>),
        "Hn" Settled(call::Settled<'a>),
        "wa" Watch(call::Watch<'a>),
        "ls" List(call::List<'a>),
        "n" Count(call::Count),
        "v" Hold(call::Hold),
        "z" Flush(call::Flush),
        "ms" Message(WireMessage<'a>),
        "L" Channels(call::Channels<'a>),
        "S" Subscribers(call::Subscribers<'a>),
        "si" Interest,
        "sw" RecallInterest,
        "m" Members,
        "k" Clock,
        "sv" Survey(call::Survey),
        "px" Proxy(call::Proxy<'a>),
        "ga" Gather(call::Gather<'a>),
        "D" Describe(call::Describe),
        "W" Changes(call::Changes<'a>),
        "Y" Relay(WireRelay<'a>),
    }
}

impl From<&Self> for Operation<'_> {
    #[inline]
    fn from(operation: &Self) -> Self {
        *operation
    }
}
