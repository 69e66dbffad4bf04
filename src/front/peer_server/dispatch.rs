//! The one place that gives each operation of a peer its handler. An operation without one does not compile.

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::finals::FinalAnswers;
use super::{PeerServer, Requester};
use quorate_cluster::epoch::permits::{own_census, own_loan_census, own_stop_census};
use quorate_core::model::NodeTag;
use quorate_core::on_replica;
use quorate_core::wire::call::{self, Call};
use quorate_core::wire::{
    FrameError, FrameReader, Operation, OperationClass, Refusal, ResponseHeader, encode,
    unpack_hashes,
};
use quorate_net::LateResponse;
use quorate_node::consensus::Proposer;
use quorate_node::service::Context;

/// Where an operation comes from.
pub(super) struct Incoming<'a> {
    /// The node, or zero for a native client.
    pub(super) from: NodeTag,
    pub(super) requester: Requester,
    pub(super) frame: &'a Bytes,
    /// The header of the response.
    pub(super) header: &'a ResponseHeader<'static>,
    /// The operation's position in its frame.
    pub(super) number: usize,
    pub(super) context: Context<'a>,
}

/// What a handler has done.
pub(super) enum Served {
    /// The answer is written.
    Whole,
    /// The answer is written, but the replica may lack writes: see [`ResponseHeader::is_complete`].
    Incomplete,
    /// Nothing is written.
    Refused(Refusal),
    /// The response to the whole frame takes long, or waits for a disk or other nodes. Those to later frames can be sent before it.
    Later(LateResponse),
}

impl Incoming<'_> {
    /// For an operation that needs a frame of its own.
    pub(super) fn if_alone(
        &self,
        serve: impl FnOnce(ResponseHeader<'static>) -> LateResponse,
    ) -> Served {
        match self.header.count {
            1 => Served::Later(serve(*self.header)),
            _ => Served::Refused(Refusal::Busy),
        }
    }

    /// For an operation whose frame may contain only others of its kind, which are served together.
    fn if_first(
        &self,
        serve: impl FnOnce(&Bytes, ResponseHeader<'static>) -> Result<LateResponse, FrameError>,
    ) -> Result<Served, FrameError> {
        match self.number {
            0 => serve(self.frame, *self.header).map(Served::Later),
            _ => Ok(Served::Refused(Refusal::Busy)),
        }
    }
}

/// Writes the reply to a request.
pub(super) fn respond<C: Call>(
    call: C,
    reply: Result<C::Reply<'_>, Refusal>,
    out: &mut Vec<u8>,
) -> Served {
    encode(&call.answer(reply), out);
    Served::Whole
}

impl PeerServer {
    #[expect(clippy::too_many_lines, reason = "one arm for each operation")]
    pub(super) fn dispatch(
        &self,
        operation: &Operation<'_>,
        incoming: &Incoming<'_>,
        finals: &mut FinalAnswers,
        out: &mut Vec<u8>,
    ) -> Result<Served, FrameError> {
        let service = &self.service;
        let Incoming {
            from,
            frame,
            ref context,
            ..
        } = *incoming;
        let kept = || {
            self.proposer
                .get()
                .map(Proposer::kept_replies)
                .ok_or(Refusal::Busy)
        };
        Ok(match *operation {
            // For 0.4.0; goes in 0.6.0.
            _ if self.would_misread(incoming.requester, operation) => {
                Served::Refused(Refusal::EarlierVersion)
            }
            on_replica!() => self.on_replica(operation, incoming, finals, out),
            _ if context.room == 0 && operation.class().has(OperationClass::NEEDS_ROOM) => {
                Served::Refused(Refusal::Busy)
            }

            // Hints and updates
            Operation::Hint(_) | Operation::HintExpiry(_) => {
                incoming.if_first(|frame, header| self.keep(frame, context.ring, header))?
            }
            Operation::Update(_) => {
                incoming.if_first(|frame, header| self.update(incoming.requester, frame, header))?
            }
            Operation::KeepReplies(call) => {
                let kept = kept().map(|kept| kept.keep(call.key, call.id, call.outcome));
                respond(call, kept.map(|()| call::RepliesKept), out)
            }
            Operation::FetchReplies(call) => match kept().map(|kept| kept.get(call.key, call.id)) {
                Ok(Some(found)) => {
                    let outcome = ByteSlice::new(&found);
                    respond(call, Ok(call::KeptOutcome::Found { outcome }), out)
                }
                none => respond(call, none.map(|_| call::KeptOutcome::Missing), out),
            },
            // For 0.4.0; goes in 0.6.0.
            Operation::HasLost(call) => respond(call, Ok(call::Loss::Impossible), out),
            Operation::Run(call) => {
                let forwarded = FrameReader::new(call.forwarded).read()?;
                incoming.if_alone(|header| self.run(forwarded, call.forwarded.len(), header))
            }
            Operation::EndTerm(call) => incoming.if_alone(|header| self.end_term(call, header)),

            // Batches
            Operation::Pin(_) | Operation::Offer(_) | Operation::Unpin(_) => {
                self.serve_batch(operation, context.now.wall, out)
            }
            Operation::Poll(call) => {
                let sets = FrameReader::new(call.sets).read_own()?;
                incoming.if_alone(|header| self.poll_batch(call, sets, header))
            }

            // Repair
            // For 0.4.0; goes in 0.6.0.
            Operation::Compare(call) => respond(call, Ok(call::CodedSymbols::none()), out),
            Operation::Symbols(call) => respond(call, Ok(call::CodedSymbols::none()), out),
            Operation::States(call) => {
                self.responder.states(call, out);
                Served::Whole
            }
            Operation::Fetch(call) => {
                let has_stubs = call.than.is_some();
                self.responder.fetch(call, has_stubs, out);
                Served::Whole
            }
            Operation::Scan(_) | Operation::ScanDiffering(_) => {
                incoming.if_first(|frame, header| self.pages(frame, header))?
            }
            Operation::Evict(call) => respond(call, Ok(service.evict(&call)), out),
            Operation::Purge(call) => match service.purge(&call) {
                Ok((up_to, votes)) => {
                    let votes = ByteSlice::new(&votes);
                    respond(call, Ok(call::PurgeVotes { up_to, votes }), out)
                }
                Err(refusal) => Served::Refused(refusal),
            },

            // The ring
            Operation::Ring(call) => self.progress(call, incoming),
            Operation::RingPromise(call) => self.vote(call.into(), incoming),
            Operation::RingAccept(call) => self.vote(call.into(), incoming),
            Operation::Permit(call) => respond(call, self.confirm(call, incoming), out),
            Operation::Census => self.census(own_census, out),
            Operation::StopCensus => self.census(own_stop_census, out),
            Operation::LogCensus => self.log_census(out),
            Operation::LoanCensus => self.census(own_loan_census, out),
            Operation::Moment(call) => {
                incoming.if_alone(|header| self.moment(call.request, header))
            }

            // Leases and watches
            Operation::Lease(call) => {
                let request = FrameReader::new(call.request).read()?;
                respond(call, self.serve_lease(from, request, &mut Vec::new()), out)
            }
            Operation::AwaitRecalls(call) => {
                incoming.if_alone(|header| self.await_recalls(call.hashes, true, header))
            }
            Operation::AwaitCopies(call) => {
                incoming.if_alone(|header| self.await_recalls(call.hashes, false, header))
            }
            Operation::Touch(call) => {
                service.on_touched(&Vec::from_iter(unpack_hashes(call.hashes)));
                respond(call, Ok(call::Noted), out)
            }
            Operation::Ages(call) => {
                finals.insert(incoming.number);
                let ages = service.leases.ages_of(unpack_hashes(call.hashes));
                let ages = ByteSlice::new(&ages);
                respond(call, Ok(call::KeyAges { ages }), out)
            }
            // The reports are in the marks of the response.
            Operation::Report(call) => respond(call, Ok(call::Noted), out),
            Operation::Settled(call) => respond(call, service.on_client_notices(call.notices), out),
            Operation::Watch(call) => {
                let request = FrameReader::new(call.request).read()?;
                incoming.if_alone(|header| self.watch(request, header))
            }

            // Databases
            Operation::List(_) if service.is_barred() => Served::Refused(Refusal::Busy),
            Operation::Count(_) if service.withholds_counts() => Served::Refused(Refusal::Busy),
            Operation::List(call) => incoming.if_alone(|header| self.list(call.request, header)),
            Operation::Count(call) => incoming.if_alone(|header| self.count(call.database, header)),
            Operation::Hold(call) => self.hold(call, context.now.wall, out),
            Operation::Flush(call) => {
                incoming.if_alone(|header| self.flush(call, header, context.now.wall))
            }

            // Pub/sub
            Operation::Message(_) => {
                incoming.if_first(|frame, header| self.deliver(from, frame, header))?
            }
            Operation::Channels(call) => self.list_channels(call, out),
            Operation::Subscribers(call) => self.count_subscribers(call, out),
            Operation::Interest => self.issue_filter(from, out),
            Operation::RecallInterest => self.drop_filter(from, out),

            // Nodes
            Operation::Members => {
                let table = self.directory.table_bytes();
                let encoded = ByteSlice::new(&table);
                respond(call::Members, Ok(call::Table { encoded }), out)
            }
            Operation::Clock => {
                let machine = service.clock.machine_wall();
                let agreed = service.clock.wall();
                respond(call::Clock, Ok(call::Clocks { machine, agreed }), out)
            }
            Operation::Survey(call) => incoming.if_alone(|header| self.survey(call.topic, header)),
            Operation::Proxy(call) => {
                incoming.if_alone(|header| self.attend(from, frame.slice_ref(call.request), header))
            }
            Operation::Gather(call) => incoming
                .if_alone(|header| self.gather(from, frame.slice_ref(call.question), header)),

            // The server for native clients answers these before they get here.
            Operation::Describe(_) | Operation::Changes(_) | Operation::Relay(_) => {
                Served::Refused(Refusal::Busy)
            }
        })
    }

    #[inline]
    fn on_replica(
        &self,
        operation: &Operation<'_>,
        incoming: &Incoming<'_>,
        finals: &mut FinalAnswers,
        out: &mut Vec<u8>,
    ) -> Served {
        let context = &incoming.context;
        if incoming.header.count == 1 && self.moves_large(operation, incoming.frame) {
            return self.move_large(
                incoming.frame,
                operation,
                context.ring,
                *incoming.header,
                context.now.wall,
            );
        }
        let is_complete = if matches!(operation, Operation::Final(_)) {
            self.answer_final(operation, context, incoming.number, finals, out)
        } else {
            self.service
                .serve(operation, context, |answer, is_complete| {
                    // Encoded from the store under the partition's lock, so that the value is copied only once.
                    encode(&answer, out);
                    is_complete
                })
        };
        if is_complete {
            Served::Whole
        } else {
            Served::Incomplete
        }
    }
}
