//! Asks other nodes about their clients. A proxy has a member ask the other proxies.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use serde_bytes::Bytes as ByteSlice;

use super::Broadcast;
use crate::calls::canvass::canvass;
use quorate_command::CHANNEL_BYTES_MAX;
use quorate_core::model::{ChannelKind, NodeTag};
use quorate_core::wire::{FrameError, FrameReader, Operation, call, encode};
use quorate_net::{Operations, Response};

/// Names of channels that clients are subscribed to, in order.
#[derive(Debug, Default)]
pub struct ChannelNames {
    /// The names.
    pub names: Vec<Bytes>,
    /// The name after which the next ones begin, if there are more.
    pub next: Option<Bytes>,
}

/// Which nodes are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Respondents {
    /// All but this one.
    Others,
    /// All proxies but the one that wants to know.
    ProxiesBut(NodeTag),
}

/// The frames of a question, with their receivers.
pub(crate) struct Inquiry {
    pub(crate) to_peers: Vec<(Vec<NodeTag>, Operations)>,
    pub(crate) to_proxies: (Vec<NodeTag>, Operations),
}

impl ChannelNames {
    /// Merges the pages of several nodes into one.
    #[must_use]
    pub fn merged(pages: Vec<Self>) -> Self {
        let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut names = Vec::new();
        let mut bytes = 0;
        for name in BTreeSet::from_iter(pages.into_iter().flat_map(|page| page.names)) {
            if next.as_ref().is_some_and(|next| name > next) {
                break;
            }
            bytes += name.len();
            if bytes >= MERGED_BYTES_MAX {
                next = Some(name.clone());
            }
            names.push(name);
        }
        Self { names, next }
    }
}

impl Broadcast<'_> {
    /// Pages with the names of channels that match a pattern, after this name.
    pub fn channel_names<'f>(
        self,
        whom: Respondents,
        kind: ChannelKind,
        pattern: &'f [u8],
        after: Option<&'f [u8]>,
    ) -> BoxFuture<'f, Vec<ChannelNames>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let inquiry = self.inquiry(
                whom,
                &Operation::Channels(call::Channels {
                    kind,
                    pattern: ByteSlice::new(pattern),
                    after: after.map(ByteSlice::new),
                }),
            );
            self.inquire(inquiry, |response| {
                let Ok(call::ChannelPage { names, next }) =
                    response.reply_to::<call::Channels<'_>>()?
                else {
                    return Ok(ChannelNames::default());
                };
                let names: Vec<&ByteSlice> = FrameReader::new(names).read()?;
                let copied = |name: &&ByteSlice| Bytes::copy_from_slice(name);
                Ok(ChannelNames {
                    names: names.iter().map(copied).collect(),
                    next: next.as_ref().map(copied),
                })
            })
            .await
        })
    }

    /// How many clients are subscribed to each of these channels.
    pub fn subscribers<'f>(
        self,
        whom: Respondents,
        kind: ChannelKind,
        names: &'f [&'f [u8]],
    ) -> BoxFuture<'f, Vec<u64>>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let mut sums = vec![0; names.len()];
            if names.is_empty() {
                return sums;
            }
            // Longer names have no subscribers. They would make the frame too long, which closes the connection.
            let is_contacted = |name: &&[u8]| name.len() <= CHANNEL_BYTES_MAX;
            let mut encoded = Vec::new();
            let wanted = names.iter().copied().filter(is_contacted);
            encode(&Vec::from_iter(wanted.map(ByteSlice::new)), &mut encoded);
            let inquiry = self.inquiry(
                whom,
                &Operation::Subscribers(call::Subscribers {
                    kind,
                    names: ByteSlice::new(&encoded),
                }),
            );
            let counted = self.inquire(inquiry, |response| {
                Ok(match response.reply_to::<call::Subscribers<'_>>()? {
                    Ok(reply) => FrameReader::new(reply.counts).read::<Vec<u32>>()?,
                    Err(_) => Vec::new(),
                })
            });
            for counts in counted.await {
                let asked = sums
                    .iter_mut()
                    .zip(names)
                    .filter(|(_, name)| is_contacted(name));
                for ((sum, _), count) in asked.zip(counts) {
                    *sum += u64::from(count);
                }
            }
            sums
        })
    }

    /// Addresses a question so that each of these nodes gets it once.
    pub(crate) fn inquiry(self, whom: Respondents, question: &Operation<'_>) -> Inquiry {
        let frame = |operation: &Operation<'_>| {
            let mut operations = self.operations();
            operations.push(operation);
            operations
        };
        let view = Arc::clone(&self.node.view.borrow());
        let mut to_peers = Vec::new();
        let mut proxies = self.node.neighbours.proxies();
        let direct = frame(question);
        if let Respondents::ProxiesBut(asking) = whom {
            proxies.remove(&asking);
        } else {
            to_peers.push((self.peers(&view), frame(question)));
            to_peers.extend(self.channels.first_relay().map(|relay| {
                (
                    vec![relay],
                    frame(&Operation::Gather(call::Gather {
                        question: ByteSlice::new(&direct.encoded()),
                    })),
                )
            }));
        }
        Inquiry {
            to_peers,
            to_proxies: (Vec::from_iter(proxies), direct),
        }
    }

    /// The answers that arrive in time.
    async fn inquire<T: Send + 'static>(
        self,
        inquiry: Inquiry,
        read: fn(&mut Response<'_>) -> Result<T, FrameError>,
    ) -> Vec<T> {
        let node = self.node.towards_proxies();
        let (proxies, frame) = inquiry.to_proxies;
        let of_peers = join_all(
            inquiry
                .to_peers
                .iter()
                .map(|(peers, frame)| canvass(self.node, peers.clone(), frame, 0, read)),
        );
        let (of_peers, of_proxies) =
            Box::pin(join(of_peers, canvass(&node, proxies, &frame, 0, read))).await;
        of_peers
            .into_iter()
            .flatten()
            .chain(of_proxies)
            .map(|(_, answer)| answer)
            .collect()
    }
}

/// The size at which a merged page of channel names ends, so that it fits into a frame.
const MERGED_BYTES_MAX: usize = 1024 * 1024;
