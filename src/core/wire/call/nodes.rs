//! Calls about nodes themselves: members, proxies, clocks and statistics.

use serde_bytes::Bytes;

use crate::model::Millis;
use crate::wire::SurveyTopic;

calls! {
    /// Return the member table.
    Members -> Table<'r>;
    /// Return the wall clock.
    Clock -> Clocks;
    /// Report statistics. This is the only operation in its frame.
    Survey { topic: SurveyTopic } -> SurveyReport<'r>;
    /// An encoded request about the attachment of proxies. This is the only operation in its frame.
    Proxy<'a> { request: &'a Bytes } -> AttachmentReply<'r>;
    /// Put this encoded [`Channels`](super::Channels), [`Subscribers`](super::Subscribers) or [`Survey`] to all proxies but the
    /// sender, and merge their replies. This is the only operation in its frame.
    Gather<'a> { question: &'a Bytes } -> Gathered<'r>;
}

replies! {
    /// The encoded member table.
    struct Table<'r> { encoded: &'r Bytes } = Members;
    /// The clock of the machine, and the one agreed with other nodes.
    struct Clocks { machine: Millis, agreed: Millis } = Clock;
    /// The encoded report that the [`SurveyTopic`] names.
    struct SurveyReport<'r> { encoded: &'r Bytes } = Survey;
    /// The encoded reply about an attachment.
    struct AttachmentReply<'r> { encoded: &'r Bytes } = Proxy;

    /// The merged replies of proxies.
    enum Gathered<'r> {
        /// Reads as a [`ChannelPage`](super::ChannelPage).
        Channels { names: &'r Bytes, next: Option<&'r Bytes> } = Channels,
        /// Reads as [`SubscriberCounts`](super::SubscriberCounts).
        Subscribers { counts: &'r Bytes } = Subscribers,
        /// An encoded list of proxies, each with its encoded report.
        Surveys { reports: &'r Bytes } = Surveys,
    }
}
