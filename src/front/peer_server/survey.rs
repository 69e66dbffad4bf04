//! Answers the surveys of other nodes.

use std::sync::{Arc, Weak};

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::wire::{ResponseHeader, SurveyTopic, call, encode};
use quorate_env::Tasks;
use quorate_net::LateResponse;
use quorate_node::service::ReplicaService;

impl PeerServer {
    /// Answers another node's survey about `topic`. This may need a scan of the store, so responses to later frames can be
    /// sent before this one.
    pub(super) fn survey(
        &self,
        topic: SurveyTopic,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let service = Arc::clone(&self.service);
        let tasks = self.tasks.clone();
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            if let Some(report) = report(topic, &service, &tasks).await {
                let encoded = ByteSlice::new(&report);
                reply.push_to::<call::Survey>(Ok(call::SurveyReport { encoded }));
            }
            reply.finish(&service.replica, true)
        })
    }
}

/// `None`: this node cannot report on that now.
async fn report(topic: SurveyTopic, service: &ReplicaService, tasks: &Tasks) -> Option<Vec<u8>> {
    let replica = &service.replica;
    let mut out = Vec::new();
    let source = || replica.survey.traffic.get().and_then(Weak::upgrade);
    match topic {
        SurveyTopic::Traffic => encode(&source()?.traffic(), &mut out),
        SurveyTopic::Frequencies => encode(&source()?.frequencies(), &mut out),
        SurveyTopic::Evictions => {
            let holding = source()?.holding();
            encode(&holding.evicted, &mut out);
            encode(&(holding.start, holding.is_complete), &mut out);
        }
        SurveyTopic::NamedClients => encode(&source()?.named_clients(), &mut out),
        SurveyTopic::Keyspace | SurveyTopic::KeySums | SurveyTopic::Largest
            if service.withholds_counts() =>
        {
            return None;
        }
        SurveyTopic::Largest => {
            encode(
                &replica.largest(&service.clock, tasks).await.largest,
                &mut out,
            );
        }
        SurveyTopic::KeySums => {
            let inventory = replica.inventory(service.clock.wall()).await;
            let view = Arc::clone(&service.view.borrow());
            let mut sums = replica.key_sums(&inventory, &view, service.self_tag);
            sums.truncate(PARTITIONS_MAX);
            encode(&(view.version(), sums), &mut out);
        }
        SurveyTopic::Keyspace => {
            let inventory = replica.inventory(service.clock.wall()).await;
            let view = Arc::clone(&service.view.borrow());
            let keys = replica.complete_keys(&inventory, &view, service.self_tag);
            // Even with all databases in use, so many fit into a frame.
            encode(&Vec::from_iter(keys.take(PARTITIONS_MAX)), &mut out);
        }
    }
    Some(out)
}

const PARTITIONS_MAX: usize = 16_384;
