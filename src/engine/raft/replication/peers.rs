//! Adapts connections to other voters to openraft's `RaftNetworkV2`.
//!
//! Invariant: a message is sent only on a connection to the exact node ID in the membership,
//! because openraft's messages do not name their receiver.

use std::pin::Pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::time::{Instant, sleep, timeout};

use super::append_stream::{AppendResult, AppendStream, IdleStream};
use super::first_append::VoterLogEnds;
use crate::engine::peer::{CallError, FrameStream, Links, Member};
use crate::engine::raft::background::catch_up;
use crate::engine::raft::blocking::BlockingPool;
use crate::engine::raft::config::{RPC_TIMEOUT, Timing};
use crate::engine::raft::leadership::election::ElectionTimer;
use crate::engine::raft::leadership::heartbeat::retransmit;
use crate::engine::raft::messages::{
    RaftRequest, RaftResponse, StreamKind, send_request, unreachable,
};
use crate::engine::raft::replication_gate::ReplicationGate;
use crate::engine::raft::types::{
    RaftVote, Snapshot, SnapshotData, Types, from_raft_vote, log_id, position, to_raft_vote,
};
use crate::engine::storage::VoterState;
use crate::id::NodeId;
use crate::sync::lock;

type RpcResult<T> = Result<T, RPCError<Types>>;

/// The parts of this voter that all of its clients share.
#[derive(Clone)]
pub(crate) struct RaftPeerFactory {
    pub(crate) links: Arc<Links>,
    pub(crate) timing: Timing,
    pub(crate) election: Arc<ElectionTimer>,
    pub(crate) log_ends: VoterLogEnds,
    pub(crate) state: VoterState,
    pub(crate) blocking: BlockingPool,
    pub(crate) gate: ReplicationGate,
}

impl RaftNetworkFactory<Types> for RaftPeerFactory {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, _: &Member) -> RaftPeer {
        RaftPeer {
            to: NodeId::from_u64(target),
            shared: self.clone(),
            idle: IdleStream::default(),
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> RaftPeer {
        RaftPeer {
            is_for_heartbeats: true,
            ..self.new_client(target, member).await
        }
    }
}

/// openraft's client for one other voter.
pub(crate) struct RaftPeer {
    to: NodeId,
    shared: RaftPeerFactory,
    idle: IdleStream,
    /// Whether openraft uses this client only for heartbeats, which are retransmitted.
    is_for_heartbeats: bool,
}

impl RaftPeer {
    /// Returns the idle replication stream, or opens a new one.
    async fn take_or_open_stream(&self) -> Result<FrameStream, CallError> {
        let idle = lock(&self.idle).take();
        if let Some(stream) = idle {
            return Ok(stream);
        }

        let open = async {
            let mut stream = self.shared.links.open(self.to).await?;
            stream.send(StreamKind::Appends.encode()).await?;
            Ok(stream)
        };
        timeout(RPC_TIMEOUT, open)
            .await
            .unwrap_or(Err(CallError::NoLink(self.to)))
    }

    /// Sends `requests` on one stream, and returns their responses.
    async fn append<S>(&self, requests: S) -> RpcResult<impl Stream<Item = AppendResult> + use<S>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
    {
        let stream = self.take_or_open_stream().await.map_err(unreachable)?;
        let idle = self.idle.clone();
        let gate = self.shared.gate.clone();
        let appends = AppendStream::new(stream, requests, idle, gate);
        Ok(stream::unfold(appends, AppendStream::next))
    }

    /// Sends a heartbeat, and repeats it until a copy gets a response: see `heartbeat.rs`.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> RpcResult<Vec<AppendResult>> {
        let send = || async {
            // Reading to the end returns the stream to `idle`.
            let responses = self.append(stream::iter([request.clone()])).await?;
            Ok(responses.collect().await)
        };
        let responses = retransmit(self.shared.timing.heartbeat_interval(), send);
        let responses = timeout(self.shared.timing.rpc_timeout(), responses).await;
        responses.map_err(|_| unreachable("the follower did not respond"))?
    }

    async fn call(&self, request: RaftRequest) -> RpcResult<RaftResponse> {
        let rpc_timeout = self.shared.timing.rpc_timeout();
        let response = send_request(&self.shared.links, self.to, &request, rpc_timeout).await;
        Ok(response.map_err(unreachable)?)
    }

    /// Fails unless this voter is campaigning. openraft cannot cancel a round of pre-votes, and it
    /// also starts rounds by its own timer. That timer stays on because it elects a single voter
    /// without delay.
    fn check_campaigning(&self) -> RpcResult<()> {
        if self.shared.election.is_campaigning() {
            Ok(())
        } else {
            Err(unreachable("this voter is not campaigning").into())
        }
    }

    async fn request_vote(
        &self,
        request: VoteRequest<Types>,
        pre_vote: bool,
    ) -> RpcResult<VoteResponse<Types>> {
        let rpc = RaftRequest::Vote {
            vote: from_raft_vote(&request.vote),
            last: request.last_log_id.as_ref().map(position),
            transfer: request.leadership_transfer_from.is_some(),
            pre_vote,
        };
        match self.call(rpc).await? {
            RaftResponse::Vote {
                vote,
                granted,
                last,
            } => {
                // Granting a vote fsyncs it, and with it the whole log before it, so the log end
                // in the response is durable. A pre-vote writes nothing.
                if granted
                    && !pre_vote
                    && let Some(last) = last
                {
                    self.shared
                        .log_ends
                        .on_vote_granted(vote.term, self.to, last);
                }

                let last = last.map(log_id);
                Ok(VoteResponse::new(to_raft_vote(vote), last, granted))
            }
            _ => Err(unreachable("the voter has a leader or has not joined yet").into()),
        }
    }
}

impl RaftNetworkV2<Types> for RaftPeer {
    type SnapshotData = SnapshotData;

    /// Always fails: openraft replicates only through `stream_append`.
    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> AppendResult {
        Err(unreachable("entries are only replicated over a stream").into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, AppendResult>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        async move {
            let mut input = input.peekable();
            match Pin::new(&mut input).peek().await {
                None => Ok(stream::empty().boxed()),
                Some(request) if self.is_for_heartbeats => {
                    Ok(stream::iter(self.heartbeat(request.clone()).await?).boxed())
                }
                Some(request) => match self.shared.log_ends.predict_conflict(self.to, request) {
                    Some(conflict) => Ok(stream::iter([Ok(Err(conflict))]).boxed()),
                    None => Ok(self.append(input).await?.boxed()),
                },
            }
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        // The next term is at least a second away, so retrying pays off: the voter may not be
        // connected yet, or may still honor the old leader's lease. openraft never cancels this
        // call, and an election without a quorum stays undecided, so it needs its own deadline.
        let term = from_raft_vote(&request.vote).term;
        let deadline = Instant::now() + self.shared.timing.rpc_timeout();

        loop {
            let response = self.request_vote(request.clone(), false).await;
            let should_retry = response.is_err()
                && self.shared.election.is_undecided(term)
                && Instant::now() < deadline;
            if !should_retry {
                return response;
            }
            sleep(self.shared.timing.heartbeat_interval() / 2).await;
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        self.check_campaigning()?;
        let response = self.request_vote(request, true).await?;
        // Discard the response if this voter has meanwhile yielded, voted or heard from a leader.
        self.check_campaigning()?;
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let send = catch_up::send_snapshot(
            &self.shared.links,
            self.to,
            &self.shared.state,
            &self.shared.blocking,
            vote,
            snapshot,
        );
        tokio::select! {
            sent = send => Ok(SnapshotResponse::new(sent.map_err(unreachable)?)),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        let rpc = RaftRequest::Transfer {
            from: from_raft_vote(request.from_leader()),
            to: NodeId::from_u64(*request.to_node_id()),
            last: request.last_log_id().map(position),
        };
        match self.call(rpc).await? {
            RaftResponse::Transferred(true) => Ok(Ok(())),
            _ => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: request.last_log_id().copied(),
                actual: None,
            })),
        }
    }
}

#[cfg(test)]
mod tests;
