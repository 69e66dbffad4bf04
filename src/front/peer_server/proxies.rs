//! The requests with which proxies attach, and those that they put to each other through this node.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::model::NodeTag;
use quorate_core::wire::{
    FrameReader, Operation, RESPONSE_VALUES_BYTES_MAX, ResponseHeader, call, encode,
};
use quorate_net::LateResponse;
use quorate_node::coordinator::Coordinator;
use quorate_node::drivers::pubsub::{ChannelNames, Respondents};
use quorate_node::replica::survey::SurveyReports;
use quorate_node::ring_wide::RingSurvey;

impl PeerServer {
    /// Answers [`call::Proxy`].
    pub(super) fn attend(
        &self,
        from: NodeTag,
        request: Bytes,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let host = Arc::clone(&self.host);
        let replica = Arc::clone(&self.service.replica);
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            if let Some(encoded) = host.answer(from, &request).await {
                let encoded = ByteSlice::new(&encoded);
                reply.push_to::<call::Proxy<'_>>(Ok(call::AttachmentReply { encoded }));
            }
            reply.finish(&replica, true)
        })
    }

    /// Answers [`call::Gather`].
    pub(super) fn gather(
        &self,
        from: NodeTag,
        question: Bytes,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let coordinator = self.host.coordinator().clone();
        let replica = Arc::clone(&self.service.replica);
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            ask_proxies(
                &coordinator,
                Respondents::ProxiesBut(from),
                &question,
                &mut reply,
            )
            .await;
            reply.finish(&replica, true)
        })
    }
}

/// Any other question gets no answer, and is thus refused.
async fn ask_proxies(
    coordinator: &Coordinator,
    whom: Respondents,
    question: &[u8],
    reply: &mut DeferredReply,
) {
    let broadcast = coordinator.broadcast();
    let mut encoded = Vec::new();
    match FrameReader::new(question).read() {
        Ok(Operation::Channels(call::Channels {
            kind,
            pattern,
            after,
        })) => {
            let page = ChannelNames::merged(
                broadcast
                    .channel_names(whom, kind, pattern, after.map(|after| &after[..]))
                    .await,
            );
            encode(
                &Vec::from_iter(page.names.iter().map(|name| ByteSlice::new(name))),
                &mut encoded,
            );
            reply.push_to::<call::Gather<'_>>(Ok(call::Gathered::Channels {
                names: ByteSlice::new(&encoded),
                next: page.next.as_deref().map(ByteSlice::new),
            }));
        }
        Ok(Operation::Subscribers(call::Subscribers { kind, names })) => {
            let names: Vec<&[u8]> = FrameReader::new(names).read_own().unwrap_or_default();
            let counts = broadcast.subscribers(whom, kind, &names).await.into_iter();
            encode(
                &Vec::from_iter(counts.map(|count| u32::try_from(count).unwrap_or(u32::MAX))),
                &mut encoded,
            );
            let counts = ByteSlice::new(&encoded);
            reply.push_to::<call::Gather<'_>>(Ok(call::Gathered::Subscribers { counts }));
        }
        Ok(Operation::Survey(call::Survey { topic })) => {
            let mut reports: SurveyReports = RingSurvey(coordinator)
                .encoded_survey(whom, topic)
                .collect()
                .await;
            let mut bytes = 0;
            reports.retain(|(_, report)| {
                bytes += report.len();
                bytes <= RESPONSE_VALUES_BYTES_MAX
            });
            encode(&reports, &mut encoded);
            let reports = ByteSlice::new(&encoded);
            reply.push_to::<call::Gather<'_>>(Ok(call::Gathered::Surveys { reports }));
        }
        _ => {}
    }
}
