//! What plain writes promise beyond consensus, which involves only a majority of the homes: w acknowledgements, hints for
//! homes that are down, and that earlier hints are taken into account.

use futures_util::future::join_all;
use std::sync::Arc;

use super::batch::Batch;
use super::batch::item::{Deferred, FollowUp, Mode};
use super::retries::Retries;
use super::{Action, Inner, Outcome, Ran, Request, RequestError};
use quorate_core::model::{Level, majority};
use quorate_core::ring::View;
use quorate_protocol::QuorumNotMet;

/// Copies records between homes and stand-ins.
#[derive(Clone, Copy)]
pub(super) struct Copies<'a>(pub(super) &'a Arc<Inner>);

impl Copies<'_> {
    /// Reads the keys of which a majority of the homes may have missed a write. That brings it from the stand-ins.
    pub(super) async fn collect_hints(self, view: &View, requests: &[Request]) {
        let owed = Arc::clone(&self.0.owed.borrow());
        if owed.is_empty() {
            return;
        }
        let may_have_missed = |request: &&Request| {
            let homes = view.homes(self.0.node.hashed(view, &request.key).partition);
            let missing = homes.iter().filter(|home| !owed.holders(**home).is_empty());
            missing.count() >= majority(homes.len())
        };
        let reads: Vec<_> = requests
            .iter()
            .filter(may_have_missed)
            .map(|write| read(write, Action::Summary))
            .collect();
        if !reads.is_empty() {
            Box::pin(Batch::run(
                self.0,
                reads,
                Mode::Ordered,
                0,
                &mut Ran::new(0),
            ))
            .await;
        }
    }

    /// Copies the record of a key that an update has just written to all homes, or their stand-ins. Returns whether its
    /// quorum has needed these. Unless `is_required`, what takes long is left to anti-entropy.
    pub(super) async fn copy_result(
        self,
        write: &Request,
        is_required: bool,
    ) -> Result<bool, RequestError> {
        let mut retries = Retries::new(&self.0.node);
        let copy = loop {
            let (reads, mut ran) = (vec![read(write, Action::Get)], Ran::new(1));
            Batch::run(self.0, reads.clone(), Mode::Copying, usize::MAX, &mut ran).await;
            if is_required && let Some((.., Deferred::Large { bytes })) = ran.deferred.pop() {
                ran = Ran::new(1);
                Batch::run_large(self.0, reads, Mode::Copying, bytes, &mut ran).await;
            }
            match (ran.prevented.pop(), ran.outcomes.pop()) {
                (Some((_, FollowUp::Copy(copy))), _) => break copy,
                (Some(_), _) if is_required && retries.pause().await => {}
                (_, Some(Outcome::Failed(_))) => return Err(self.too_few_copies(write)),
                // It is gone already, or large.
                _ => return Ok(false),
            }
        };
        let (level, mut ran) = (write.level, Ran::new(1));
        Batch::run(
            self.0,
            vec![Request { level, ..copy }],
            Mode::Ordered,
            0,
            &mut ran,
        )
        .await;
        match ran.outcomes.pop() {
            Some(Outcome::Failed(error @ RequestError::Write(_))) => Err(error),
            Some(Outcome::Failed(_)) => Err(self.too_few_copies(write)),
            _ => Ok(ran.sloppy_writes > 0),
        }
    }

    /// Copies the results of those of these writes for which a home is away.
    pub(super) async fn leave_hints(self, writes: &[Request]) {
        let node = &self.0.node;
        if node
            .liveness(&node.view.borrow(), node.env.clock.monotonic())
            .missing()
            .is_empty()
        {
            return;
        }
        let missed = Vec::from_iter(
            writes
                .iter()
                .filter(|write| node.presence(&write.key, write.is_sloppy).takes_hints()),
        );
        for some in missed.chunks(COPIED_AT_ONCE) {
            join_all(
                some.iter()
                    .map(|write| Box::pin(self.copy_result(write, false))),
            )
            .await;
        }
    }

    fn too_few_copies(self, write: &Request) -> RequestError {
        let quorum = self.0.node.quorum;
        RequestError::Write(QuorumNotMet {
            need: write.level.write(quorum, 0).count,
            got: quorum.n() / 2 + 1,
            refusal: None,
        })
    }
}

fn read(write: &Request, action: Action) -> Request {
    // A majority has the result, whatever r is.
    let level = if matches!(action, Action::Get) {
        Level::Linearizable
    } else {
        write.level
    };
    Request {
        key: write.key.clone(),
        action,
        level,
        is_sloppy: write.is_sloppy,
    }
}

/// Each holds a value in memory.
pub(super) const COPIED_AT_ONCE: usize = 32;
