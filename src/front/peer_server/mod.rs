//! Server for peers: request frames in, response frames out.

mod channels;
pub mod client_server;
mod deferred;
mod finals;
mod flushes;
mod keys;
mod large;
mod leases;
mod load;
mod proxies;
mod survey;
mod watches;

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::FutureExt;
use serde_bytes::Bytes as ByteSlice;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::deferred::DeferredReply;
use self::finals::FinalAnswers;
pub use self::large::TAKING_BYTES_MAX;
use self::load::FrameLoad;
use quorate_cluster::anti_entropy::Responder;
use quorate_cluster::epoch::keeper::ring_ballot;
use quorate_cluster::epoch::permits::{own_census, own_stop_census};
use quorate_cluster::image::Restart;
use quorate_cluster::membership::Directory;
use quorate_cluster::proxies::ProxyHost;
use quorate_cluster::sync::buckets::Buckets;
use quorate_cluster::sync::record_pages::{Comparisons, PageReader, RecordPages};
use quorate_command::{Change, Reply};
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{DatabaseSet, MemoryShare, Millis, NodeTag, Stamp};
use quorate_core::ring::RingRecord;
use quorate_core::wire::{
    Answer, FinalRead, FrameError, FrameReader, OlderClient, Operation, OperationClass,
    OperationRole, RESPONSE_VALUES_BYTES_MAX, Refusal, RequestHeader, ResponseFrame,
    ResponseHeader, WireUpdates, encode, frame_bytes_max, from_wire, unpack_hashes,
};
use quorate_env::{ByteSemaphore, Now, Tasks};
use quorate_net::{LARGE_BYTES, LateResponse, PeerService};
use quorate_node::consensus::Proposer;
use quorate_node::replica::Replica;
use quorate_node::service::{CallerRing, Context, ReplicaService, hint_answer, new_hint};
use quorate_protocol::{RingProgress, UpdateId, Updated, Updates};
use quorate_store::ScanSlice;

/// Runs the operations that peers request from this node as a replica.
pub struct PeerServer {
    service: Arc<ReplicaService>,
    responder: Responder,
    directory: Arc<dyn Directory>,
    proposer: OnceLock<Proposer>,
    host: Arc<ProxyHost>,
    /// Limits the large values in transfer, received and sent together.
    in_transfer: ByteSemaphore,
    page_reader: Arc<PageReader>,
    load: Arc<FrameLoad>,
    tasks: Tasks,
}

impl PeerServer {
    /// A server for the data of a node. `tasks` runs what takes long.
    #[must_use]
    pub fn new(
        service: Arc<ReplicaService>,
        responder: Responder,
        directory: Arc<dyn Directory>,
        host: Arc<ProxyHost>,
        tasks: Tasks,
    ) -> Self {
        let in_transfer = ByteSemaphore::new(
            service.replica.memory(),
            MemoryShare::Transfers,
            TAKING_BYTES_MAX,
        );
        Self {
            service,
            responder,
            directory,
            proposer: OnceLock::new(),
            host,
            in_transfer,
            page_reader: Arc::default(),
            load: Arc::default(),
            tasks,
        }
    }

    /// Lets the server answer from a sealed image. Only the first call has an effect.
    pub fn set_restart(&self, restart: Arc<Restart>) {
        self.page_reader.restart.get_or_init(|| restart);
    }

    /// Answers one operation. Returns whether the answer is complete: see [`ResponseHeader::is_complete`].
    fn answer(&self, operation: &Operation<'_>, context: &Context<'_>, out: &mut Vec<u8>) -> bool {
        let clock = &self.service.clock;
        match *operation {
            _ if context.room == 0 && operation.class().has(OperationClass::NEEDS_ROOM) => {
                encode(&Answer::Refused(Refusal::Busy), out);
            }
            Operation::HasLost(partition, since) => {
                let has_lost = self.service.replica.seals.lost_until(partition) > since;
                let answer = if has_lost {
                    Answer::Differs
                } else {
                    Answer::Kept
                };
                encode(&answer, out);
            }
            Operation::Members => {
                let table = self.directory.table_bytes();
                encode(&Answer::Members(ByteSlice::new(&table)), out);
            }
            Operation::Clock => encode(&Answer::Clock(clock.machine_wall(), clock.wall()), out),
            Operation::Compare(partition, key, epoch, count) => {
                self.responder.compare(partition, key, epoch, count, out);
            }
            Operation::Symbols(key, from, count) => self.responder.symbols(key, from, count, out),
            Operation::States(partition, epoch, after) => {
                self.responder.states(partition, epoch, after, out);
            }
            Operation::Fetch(partition, hash, than) => {
                let has_stubs = than.is_some() && self.service.replica.versions.is_roomy();
                self.responder.fetch(partition, hash, than, has_stubs, out);
            }
            Operation::Touch(hashes) => {
                self.service
                    .on_touched(&Vec::from_iter(unpack_hashes(hashes)));
                encode(&Answer::Released, out);
            }
            // The reports are in the marks of the response.
            Operation::Report(_) => encode(&Answer::Released, out),
            Operation::Settled(notices) => encode(&self.service.on_client_notices(notices), out),
            Operation::KeepReplies(key, id, outcome)
                if let Some(proposer) = self.proposer.get() =>
            {
                proposer.kept_replies().keep(key, id, outcome);
                encode(&Answer::Released, out);
            }
            Operation::FetchReplies(key, id) if let Some(proposer) = self.proposer.get() => {
                match proposer.kept_replies().get(key, id) {
                    Some(outcome) => encode(&Answer::Updated(ByteSlice::new(&outcome)), out),
                    None => encode(&Answer::Released, out),
                }
            }
            Operation::Evict(eviction) => encode(&self.service.evict(&eviction), out),
            Operation::Purge(purge) => self.service.answer_purge(&purge, out),
            Operation::Channels(kind, pattern, after) => {
                self.list_channels(kind, pattern, after.map(|after| &after[..]), out);
            }
            Operation::Subscribers(kind, names) => self.count_subscribers(kind, names, out),
            Operation::Hold(databases, number) => {
                self.hold(databases, number, context.now.wall, out);
            }
            // It refuses those that are only allowed in frames of their own: see `serve_late`.
            _ => {
                return self
                    .service
                    .serve(operation, context, |answer, is_complete| {
                        // Encoded from the store under the partition's lock, so that the value is copied only once.
                        encode(&answer, out);
                        is_complete
                    });
            }
        }
        true
    }

    /// The response to a frame that begins with this operation, if that takes long or waits for a disk or other
    /// nodes. Responses to later frames can be sent before it.
    fn serve_late(
        &self,
        frame: &Bytes,
        operation: &Operation<'_>,
        ring: &CallerRing,
        header: ResponseHeader<'static>,
        wall: Millis,
    ) -> Result<Late, FrameError> {
        let is_alone = header.count == 1;
        Ok(match *operation {
            Operation::Hint(..) | Operation::HintExpiry(..) => {
                Late::Response(self.keep(frame, ring, header)?)
            }
            Operation::List(_) | Operation::Keys(..) | Operation::Count(_)
                if self.service.is_barred() =>
            {
                Late::No
            }
            Operation::List(request) if is_alone => Late::Response(self.list(request, header)),
            Operation::Keys(..) => Late::Response(self.keys(frame, header)?),
            Operation::Scan(..) | Operation::ScanDiffering(_) => {
                Late::Response(self.pages(frame, header)?)
            }
            Operation::Update(..) => Late::Response(self.update(frame, header)?),
            Operation::Flush(databases, up_to, number) if is_alone => {
                let databases = DatabaseSet::from_bits(databases);
                let up_to = from_wire(up_to);
                Late::Response(self.flush(databases, up_to, number, header, wall))
            }
            Operation::AwaitRecalls(hashes) | Operation::AwaitCopies(hashes) if is_alone => {
                let with_standing = matches!(operation, Operation::AwaitRecalls(_));
                Late::Response(self.await_recalls(hashes, with_standing, header))
            }
            Operation::Watch(request) if is_alone => {
                Late::Response(self.watch(FrameReader::new(request).read()?, header))
            }
            Operation::Survey(topic) if is_alone => Late::Response(self.survey(topic, header)),
            Operation::Count(database) if is_alone => Late::Response(self.count(database, header)),
            Operation::Ring(_) | Operation::RingPromise(..) | Operation::RingAccept(..)
                if is_alone =>
            {
                Late::Response(self.ring(frame, header))
            }
            // Served in the order of arrival: each change is made to the result of the one before.
            Operation::AcceptChange(..) | Operation::AcceptChanges(..)
                if self.service.changes_at_once(operation) =>
            {
                Late::No
            }
            Operation::ReadLarge(_)
            | Operation::FetchLarge(_)
            | Operation::HintedReadLarge(_)
            | Operation::QueryLarge(..)
            | Operation::Final(FinalRead::ReadLarge(_) | FinalRead::QueryLarge(..))
            | Operation::AcceptChanges(..)
            | Operation::AcceptChange(..)
                if is_alone =>
            {
                self.move_large(frame, operation, ring, header, wall)
            }
            Operation::WriteOnce(..) | Operation::Write(..) | Operation::Accept(..)
                if is_alone && frame.len() >= LARGE_BYTES =>
            {
                self.move_large(frame, operation, ring, header, wall)
            }
            Operation::State(..) | Operation::Write(..)
                if is_alone && self.service.merges_large(operation) =>
            {
                self.move_large(frame, operation, ring, header, wall)
            }
            _ => Late::No,
        })
    }

    /// Like [`Self::serve_late`], for the operations that need their sender.
    fn serve_sender(
        &self,
        requester: Requester,
        frame: &Bytes,
        operation: &Operation<'_>,
        header: ResponseHeader<'static>,
    ) -> Result<Option<LateResponse>, FrameError> {
        Ok(Some(match (*operation, requester) {
            (Operation::Proxy(request), Requester::Node(from)) => {
                self.attend(from, frame.slice_ref(request), header)
            }
            (Operation::Gather(question), Requester::Node(from)) => {
                self.gather(from, frame.slice_ref(question), header)
            }
            _ if operation.is_message() => self.deliver(requester, frame, header)?,
            _ => return Ok(None),
        }))
    }

    /// Applies the updates of a frame that contains only updates. The response waits for the other home nodes.
    fn update(
        &self,
        frame: &Bytes,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut all_pending = Vec::new();
        let mut hashes = Vec::new();
        let proposer = self.proposer.get().cloned();
        for operation in deferred::operations(frame)? {
            let Operation::Update(key, updates) = operation? else {
                return Err(FrameError::Mixed);
            };
            all_pending.push(self.submit(key, updates)?);
            hashes.push(self.service.hasher.hash(key));
        }
        header.is_complete = false;
        let replica = Arc::clone(&self.service.replica);
        let tasks = self.tasks.clone();
        // The rest is for answers without replies, and for flushes.
        let spare = RESPONSE_VALUES_BYTES_MAX / 2;
        let bytes_max = frame_bytes_max(replica.collections.record_bytes).saturating_sub(spare);
        Ok(Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            for pending in all_pending {
                let updated = match pending {
                    // The node is stopping.
                    Ok(outcome) => outcome.await.unwrap_or(Updated::Unknown),
                    Err(answer) => {
                        reply.push(&answer);
                        continue;
                    }
                };
                let count = match &updated {
                    Updated::Applied(replies) => replies.len(),
                    _ => 0,
                };
                let mut outcome = encoded(updated, &tasks).await;
                if count > 0 && reply.bytes().saturating_add(outcome.len()) > bytes_max {
                    // A longer frame would close the connection, which other requests share.
                    let count = u32::try_from(count).unwrap_or(u32::MAX);
                    outcome.clear();
                    encode(&Updated::Lost(count), &mut outcome);
                }
                reply.push(&Answer::Updated(ByteSlice::new(&outcome)));
            }
            if let Some(proposer) = proposer {
                proposer.node().await_reports(&hashes).await;
            }
            reply.finish(&replica, false)
        }))
    }

    fn submit(
        &self,
        key: &[u8],
        updates: WireUpdates<'_>,
    ) -> Result<Result<oneshot::Receiver<Updated>, Answer<'static>>, FrameError> {
        let hashed = match self.service.hashed(key) {
            Ok(hashed) => hashed,
            Err(refusal) => return Ok(Err(Answer::Refused(refusal))),
        };
        let now = self.service.clock.monotonic();
        let Some(proposer) = self
            .proposer
            .get()
            .filter(|proposer| proposer.is_willing(now))
        else {
            return Ok(Err(Answer::Refused(Refusal::NoVote)));
        };
        let replica = &self.service.replica;
        let held = replica.summary(hashed).and_then(|held| held.value_bytes);
        // Only if the value is much larger than the coordinator expects: otherwise it would retry whenever an update
        // has made the value a little larger.
        if let Some(bytes) = held
            && bytes >= LARGE_BYTES as u64
            && bytes / 2 > updates.value_bytes
        {
            return Ok(Err(Answer::Larger(bytes)));
        }
        let mut changes: Vec<_> = FrameReader::new(updates.changes).read()?;
        if let Err(refusal) = proposer.script_names().restore(&mut changes) {
            return Ok(Err(Answer::Refused(refusal)));
        }
        let id = UpdateId {
            coordinator: updates.coordinator,
            sequence: updates.sequence,
        };
        let until = updates.until;
        let updates = Updates {
            id,
            begun: updates.begun,
            is_open: updates.is_open,
            proposed: Vec::new(),
            changes,
        };
        let submitted = proposer.submit(Bytes::copy_from_slice(key), updates, until);
        Ok(submitted.map_err(Answer::Refused))
    }

    /// Answers a question about the ring. Its epochs and votes are written to the disk first.
    fn ring(&self, frame: &Bytes, mut header: ResponseHeader<'static>) -> LateResponse {
        header.is_complete = false;
        let frame = frame.clone();
        let directory = Arc::clone(&self.directory);
        let service = Arc::clone(&self.service);
        let tasks = self.tasks.clone();
        Box::pin(async move {
            let replica = Arc::clone(&service.replica);
            let mut out = Vec::new();
            let response = ResponseFrame::start(&header, &mut out);
            let answer = move || {
                let mut answer = Vec::new();
                let mut operations = FrameReader::new(&frame);
                let header = operations.read::<RequestHeader<'_>>();
                let operation = header.and_then(|_| operations.read::<Operation<'_>>());
                let (Ok(operation), Some(keeper)) = (operation, directory.keeper()) else {
                    encode(&Answer::Refused(Refusal::Busy), &mut answer);
                    return answer;
                };
                if let Operation::Ring(news) = operation {
                    let news = news.and_then(|news| RingRecord::from_bytes(news));
                    let ring_id = news.as_ref().map(|news| news.ring);
                    if let Some(news) = news
                        && keeper.may_receive(&news, || directory.has_peer_in_ring())
                    {
                        keeper.receive(news);
                    }
                    if ring_id.is_some_and(|ring_id| keeper.is_of_other_ring(ring_id)) {
                        // The caller would take the epoch of this ring for one of its own.
                        encode(&Answer::Refused(Refusal::OtherRing), &mut answer);
                        return answer;
                    }
                    let RingProgress {
                        epoch,
                        disk,
                        missing,
                        hints,
                    } = service.ring_progress(keeper.disk_id());
                    encode(&Answer::Ring(epoch, disk, missing, hints), &mut answer);
                    return answer;
                }
                // A promise is stored: one for a ballot in the far future would keep out all later ones.
                let ballot = Stamp {
                    value: ring_ballot(&operation),
                    ..Stamp::default()
                };
                let wall = service.clock.wall();
                match service.replica.clock.admit(ballot, wall) {
                    Ok(()) => keeper.vote(&operation, |voted| encode(&voted, &mut answer)),
                    Err(refusal) => encode(&Answer::Refused(refusal), &mut answer),
                }
                answer
            };
            match tasks.offload(answer).await {
                Ok(answer) => out.extend(answer),
                Err(_ended) => encode(&Answer::Refused(Refusal::Busy), &mut out),
            }
            finish(response, &replica, false, &mut out);
            out
        })
    }

    /// How many frames were answered at once since the start.
    #[must_use]
    pub fn frames_served(&self) -> u64 {
        self.load.frames()
    }

    /// Sets the proposer that applies updates. Until then, updates are refused.
    pub fn set_proposer(&self, proposer: Proposer) {
        // Later calls have no effect.
        let _set = self.proposer.set(proposer);
    }

    /// Stores the hints of a frame that contains only hints. The response waits for the disk.
    fn keep(
        &self,
        frame: &Bytes,
        ring: &CallerRing,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut hints = Vec::new();
        let mut is_refused = Vec::new();
        for operation in deferred::operations(frame)? {
            let operation = operation?;
            let hint = new_hint(&operation).ok_or(FrameError::Mixed)?;
            is_refused.push(self.service.refuses_hint(ring, &operation, &hint));
            if is_refused.last() == Some(&false) {
                hints.push(hint);
            }
        }
        let stored = self.service.keep_hints(&hints);
        // A stand-in never has all writes of a key.
        header.is_complete = false;
        let replica = Arc::clone(&self.service.replica);
        Ok(Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            let mut replies = stored.await.into_iter().peekable();
            for is_refused in is_refused {
                let stored = replies.next_if(|_| !is_refused).map(hint_answer);
                let refused = Answer::Refused(Refusal::OtherRing);
                reply.push(&stored.unwrap_or(refused));
            }
            reply.finish(&replica, false)
        }))
    }

    /// Answers with pages of partitions' records, for a frame that contains only such requests. They are read in the
    /// background. The caller asks again for partitions that are left out.
    fn pages(
        &self,
        frame: &Bytes,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut wanted = Vec::new();
        let mut compared = Comparisons::new();
        let mut ring = 0;
        for operation in deferred::operations(frame)? {
            let (partition, after, of_ring) = match operation? {
                Operation::Scan(partition, after, ring) => (partition, after, ring),
                Operation::ScanDiffering(of) => {
                    compared.insert(of.partition, Buckets::received(&of));
                    (of.partition, of.after, of.ring)
                }
                _ => return Err(FrameError::Mixed),
            };
            if !wanted.is_empty() && of_ring != ring {
                return Err(FrameError::Mixed);
            }
            if wanted.len() < PAGES_WANTED_MAX {
                wanted.push(ScanSlice { partition, after });
                ring = of_ring;
            }
        }
        let service = Arc::clone(&self.service);
        let tasks = self.tasks.clone();
        let load = Arc::clone(&self.load);
        let reader = Arc::clone(&self.page_reader);
        Ok(Box::pin(async move {
            let replica = Arc::clone(&service.replica);
            let clock = Arc::clone(&service.clock);
            let begun = clock.monotonic();
            let read = move || {
                let is_same_ring = ring == service.view.borrow().version();
                is_same_ring
                    .then(|| reader.read_differing(&service.replica, &wanted, &compared, ring))
            };
            // An error: the node is stopping.
            let read = tasks.offload(read).await.ok().flatten();
            let RecordPages { pages, is_complete } = read.unwrap_or_default();
            header.is_complete = is_complete;
            header.clock = replica.clock.read(clock.wall());
            let mut reply = DeferredReply::new(&header);
            for page in &pages {
                reply.push(&page.answer());
            }
            let out = reply.finish(&replica, is_complete);
            sleep(load.pause(begun, clock.monotonic())).await;
            out
        }))
    }
}

impl PeerServer {
    /// Decodes the next few of the `left` operations of a frame, and prefetches their records.
    fn read_ahead<'a>(
        &self,
        operations: &mut FrameReader<'a>,
        left: u32,
        ahead: &mut Ahead<'a>,
    ) -> Result<(), FrameError> {
        ahead.clear();
        for _ in 0..PREFETCH_KEYS.min(left as usize) {
            ahead.push(operations.read()?);
        }
        if ahead.len() > 1 {
            self.service.replica.prefetch_for(ahead);
        }
        Ok(())
    }

    /// Notes the clock and the flushes of a request, and returns the header of its response.
    fn receive(
        &self,
        requester: Requester,
        request: &RequestHeader<'_>,
        wall: Millis,
    ) -> Result<ResponseHeader<'static>, FrameError> {
        let replica = &self.service.replica;
        let is_in_epoch = matches!(requester, Requester::Node(from) if self.service.view.borrow().member(from).is_some());
        replica.clock.note_of(is_in_epoch, request.clock, wall);
        // Before any operation runs: a caller that knows of a flush must not see the values that it removed.
        let flushes = request.flushes.map(|flushes| &flushes[..]);
        replica.flushes.merge(flushes, || wall)?;
        Ok(ResponseHeader {
            id: request.id,
            count: request.count,
            clock: replica.clock.read(wall),
            flushes: None,
            is_complete: true,
            leases: None,
        })
    }

    /// See [`Self::serve_for`].
    fn serve_unmarked(
        &self,
        requester: Requester,
        frame: &Bytes,
        now: Now,
        finals: &mut FinalAnswers,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let mut operations = FrameReader::new(frame);
        let request = operations.read_request()?;
        let count = request.count;
        let wall = now.wall;
        let replica = &self.service.replica;
        self.tasks.activity().on_input(frame.len());
        let header = self.receive(requester, &request, wall)?;
        let ring = CallerRing::of(request.ring, &self.service.view);
        let started = ResponseFrame::start(&header, out);
        let mut is_complete = true;
        let mut ahead = Ahead::new();
        for number in 0..count {
            let place = number as usize % PREFETCH_KEYS;
            if place == 0 {
                self.read_ahead(&mut operations, count - number, &mut ahead)?;
            }
            let operation = &ahead[place];
            if requester == Requester::Client && !operation.is_for_clients() {
                return Err(FrameError::Forbidden);
            }
            if number == 0 {
                self.check_epoch(requester, request.ring, operation);
                let late = match self.serve_sender(requester, frame, operation, header)? {
                    Some(late) => Ok(Late::Response(late)),
                    None => self.serve_late(frame, operation, &ring, header, wall),
                };
                match late? {
                    Late::Response(mut late) => {
                        started.cancel(out);
                        // Unless a proxy gets it, a message needs no task.
                        if operation.is_message()
                            && let Some(response) = late.as_mut().now_or_never()
                        {
                            out.extend(response);
                            return Ok(None);
                        }
                        return Ok(Some(late));
                    }
                    Late::Refused(refusal) => {
                        encode(&Answer::Refused(refusal), out);
                        continue;
                    }
                    Late::No => {}
                }
            }
            let context = Context {
                now,
                ring: &ring,
                room: RESPONSE_VALUES_BYTES_MAX.saturating_sub(started.bytes(out)),
                is_own: false,
            };
            let follows_reads = matches!(operation, Operation::Lease(_)) && number + 1 == count;
            if count > 1 && !follows_reads && operation.class().has(OperationClass::ALONE) {
                return Err(FrameError::Mixed);
            }
            is_complete &= if matches!(operation, Operation::Final(_)) {
                self.answer_final(operation, &context, number as usize, finals, out)
            } else {
                self.answer_for(requester, operation, &context, out)?
            };
        }
        finals.finish(count);
        finish(started, replica, is_complete, out);
        self.load.on_frame();
        Ok(None)
    }

    /// Like [`Self::answer`], also for the operations that need their sender.
    fn answer_for(
        &self,
        requester: Requester,
        operation: &Operation<'_>,
        context: &Context<'_>,
        out: &mut Vec<u8>,
    ) -> Result<bool, FrameError> {
        Ok(match *operation {
            Operation::Interest => self.issue_filter(requester, out),
            Operation::RecallInterest => self.drop_filter(requester, out),
            Operation::Lease(request) if let Requester::Node(from) = requester => {
                self.serve_lease(from, FrameReader::new(request).read()?, out);
                true
            }
            Operation::Permit(epoch, disk)
                if let (Requester::Node(from), Some(keeper)) =
                    (requester, self.directory.keeper()) =>
            {
                let is_confirmed = keeper.confirm(from, epoch, disk, context.now.monotonic);
                encode(
                    &if is_confirmed {
                        Answer::Released
                    } else {
                        Answer::Refused(Refusal::OtherRing)
                    },
                    out,
                );
                true
            }
            Operation::Census | Operation::StopCensus
                if let Some(keeper) = self.directory.keeper() =>
            {
                let mut census = Vec::new();
                if matches!(operation, Operation::StopCensus) {
                    encode(&own_stop_census(&self.service, &keeper), &mut census);
                } else {
                    encode(&own_census(&self.service, &keeper), &mut census);
                }
                encode(&Answer::Census(ByteSlice::new(&census)), out);
                true
            }
            _ => self.answer(operation, context, out),
        })
    }
}

impl PeerService for PeerServer {
    fn serve(
        &self,
        from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        self.serve_for(Requester::Node(from), frame, out)
    }

    /// Clients without a pipeline cause a frame for each request.
    fn prefetch(&self, frames: &[Bytes]) {
        let mut first = Ahead::new();
        first.extend(frames.iter().filter_map(first_operation));
        self.service.replica.prefetch_for(&first);
    }

    fn is_bulk(&self, frame: &Bytes) -> bool {
        first_operation(frame).is_some_and(|first| first.class().has(OperationClass::SCANS))
    }

    fn is_in_own_zone(&self, peer: NodeTag) -> Option<bool> {
        self.host.is_in_own_zone(peer)
    }

    fn on_older_peers(&self, peers: Vec<(NodeTag, u32)>) {
        let versions = &self.service.replica.versions;
        versions.set_older_peers(peers, &self.service.view);
    }

    fn on_older_clients(&self, clients: Vec<OlderClient>) {
        self.service.replica.versions.set_older_clients(clients);
        self.service.on_callers_changed();
    }
}

impl fmt::Debug for PeerServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerServer")
            .field("replica", &self.service.replica)
            .finish_non_exhaustive()
    }
}

/// Checks that a node would not take a frame with these operations of a client for malformed.
fn check_frame(operations: &[Operation<'_>]) -> Result<(), FrameError> {
    for operation in operations {
        let fits = match (&operations[0], operation) {
            (Operation::Hint(..) | Operation::HintExpiry(..), _) => new_hint(operation).is_some(),
            (Operation::Update(..), Operation::Update(_, updates)) => {
                FrameReader::new(updates.changes)
                    .read::<Vec<Change>>()
                    .is_ok()
            }
            (Operation::Keys(..), Operation::Keys(..)) => true,
            (first, _) if first.is_message() => operation.is_message(),
            (Operation::Update(..) | Operation::Keys(..), _) => false,
            _ => operations.len() == 1 || !operation.class().has(OperationClass::ALONE),
        };
        if !fits {
            return Err(FrameError::Mixed);
        }
    }
    Ok(())
}

/// `None`: the frame is empty or malformed.
fn first_operation(frame: &Bytes) -> Option<Operation<'_>> {
    let mut operations = FrameReader::new(frame);
    operations.read_request().ok()?;
    operations.read().ok()
}

/// Operations that are decoded, and are served next.
type Ahead<'a> = SmallVec<[Operation<'a>; PREFETCH_KEYS]>;

/// Whether the response to a frame is sent later.
enum Late {
    Response(LateResponse),
    /// The only operation of the frame is refused.
    Refused(Refusal),
    /// The frame is answered at once.
    No,
}

/// Completes a response with all flushes that this node knows of now. That includes every flush that its answers
/// reflect, even one that arrived while they were written.
fn finish(frame: ResponseFrame, replica: &Replica, is_complete: bool, out: &mut Vec<u8>) {
    let flushes = replica.flushes.encoded();
    frame.finish(is_complete, flushes.as_deref(), out);
}

/// Encodes the outcome of updates, on a background thread if the replies are long: all fields of a large hash
/// take milliseconds.
async fn encoded(updated: Updated, tasks: &Tasks) -> Vec<u8> {
    let is_long = match &updated {
        Updated::Applied(replies) => replies.iter().map(Reply::bytes).sum::<usize>() >= LARGE_BYTES,
        _ => false,
    };
    let encode_all = move || {
        let mut out = Vec::new();
        encode(&updated, &mut out);
        out
    };
    match is_long {
        true => {
            let encoded = tasks.offload(encode_all).await;
            // The node is stopping.
            encoded.unwrap_or_else(|_ended| {
                let mut out = Vec::new();
                encode(&Updated::Unknown, &mut out);
                out
            })
        }
        false => encode_all(),
    }
}

/// The sender of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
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
        let epoch = match first.class().role {
            OperationRole::Vote(epoch) => Some(epoch),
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

/// More partitions than a node copies at once from one other.
const PAGES_WANTED_MAX: usize = 1_024;
