//! The other voters, as openraft asks for them.
//!
//! A message goes out only on a link to the very voter id that the membership names: openraft's
//! messages name no receiver.

use std::pin::Pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::time::{sleep, timeout};

use super::append_stream::{Answered, AppendStream, Idle};
use super::blocking::Blocking;
use super::catch_up;
use super::config::{RPC_TIMEOUT, Timing};
use super::election::ElectionTimer;
use super::first_append::{ConfirmedPrefix, VoterLogEnds};
use super::heartbeat::retransmit;
use super::messages::{RaftRequest, RaftResponse, StreamKind, ask, unreachable};
use super::replication_gate::Sending;
use super::types::{RaftVote, Snapshot, SnapshotData, Types, log_id, position, raft_vote, vote_of};
use crate::engine::peer::{CallError, FrameStream, Links, Member};
use crate::engine::storage::{Log, VoterState};
use crate::id::NodeId;
use crate::sync::lock;

type Rpc<T> = Result<T, RPCError<Types>>;

pub(super) struct Peers {
    pub(super) links: Arc<Links>,
    pub(super) timing: Timing,
    pub(super) election: Arc<ElectionTimer>,
    pub(super) log: Log,
    pub(super) log_ends: VoterLogEnds,
    pub(super) state: VoterState,
    pub(super) blocking: Blocking,
    pub(super) sending: Sending,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, _: &Member) -> RaftPeer {
        RaftPeer {
            to: NodeId::from_u64(target),
            links: self.links.clone(),
            timing: self.timing,
            election: self.election.clone(),
            log: self.log.clone(),
            log_ends: self.log_ends.clone(),
            state: self.state.clone(),
            blocking: self.blocking.clone(),
            sending: self.sending.clone(),
            confirmed: None,
            idle: Idle::default(),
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

pub(super) struct RaftPeer {
    to: NodeId,
    links: Arc<Links>,
    timing: Timing,
    election: Arc<ElectionTimer>,
    log: Log,
    log_ends: VoterLogEnds,
    state: VoterState,
    blocking: Blocking,
    sending: Sending,
    /// openraft creates its peers anew for each term, so this never outlives one.
    confirmed: Option<ConfirmedPrefix>,
    idle: Idle,
    is_for_heartbeats: bool,
}

impl RaftPeer {
    /// A stream for log entries: the one that was used before, or a new one.
    async fn stream(&self) -> Result<FrameStream, CallError> {
        let idle = lock(&self.idle).take();
        if let Some(stream) = idle {
            return Ok(stream);
        }
        let open = async {
            let mut stream = self.links.open(self.to).await?;
            stream.send(StreamKind::Appends.encode()).await?;
            Ok(stream)
        };
        timeout(RPC_TIMEOUT, open)
            .await
            .unwrap_or(Err(CallError::NoLink(self.to)))
    }

    /// Sends `requests` on one stream, and returns their responses.
    async fn append<S>(&self, requests: S) -> Rpc<impl Stream<Item = Answered> + use<S>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
    {
        let stream = self.stream().await.map_err(unreachable)?;
        let (idle, sending) = (self.idle.clone(), self.sending.clone());
        let appends = AppendStream::new(stream, requests, idle, sending);
        Ok(stream::unfold(appends, AppendStream::next))
    }

    /// Returns the response to `probe` if the follower's vote makes it unnecessary to send it.
    async fn shorten_search(
        &mut self,
        probe: &AppendEntriesRequest<Types>,
    ) -> Rpc<Option<StreamAppendResult<Types>>> {
        let confirmation = self.log_ends.confirmation(&self.log, self.to, probe);
        if probe.entries.is_empty() {
            return Ok(None);
        }
        if let Some(request) = confirmation {
            let term = vote_of(&probe.vote).term;
            let end = request.prev_log_id;
            let responses = self.append(stream::iter([request])).await?;
            // Reading to the end returns the stream to `idle`.
            for response in responses.collect::<Vec<_>>().await {
                // After a refusal the probe is sent as it is, and openraft sees its own refusal.
                if response?.is_ok_and(|matching| matching == end) {
                    self.confirmed = end.map(|end| ConfirmedPrefix::new(end, term));
                }
            }
        }
        let confirmed = self.confirmed.as_mut();
        Ok(confirmed.and_then(|prefix| prefix.respond(probe.prev_log_id)))
    }

    async fn heartbeat(&self, request: AppendEntriesRequest<Types>) -> Rpc<Vec<Answered>> {
        let send = || async {
            // Reading to the end returns the stream to `idle`.
            let responses = self.append(stream::iter([request.clone()])).await?;
            Ok(responses.collect().await)
        };
        retransmit(self.timing.heartbeat_interval(), send).await
    }

    async fn ask(&self, request: RaftRequest) -> Rpc<RaftResponse> {
        let response = ask(&self.links, self.to, &request, self.timing.rpc_timeout()).await;
        Ok(response.map_err(unreachable)?)
    }

    /// Fails unless this voter is campaigning. openraft can neither cancel a round of pre-votes nor
    /// be kept from starting its own.
    fn check_campaigning(&self) -> Rpc<()> {
        if self.election.is_campaigning() {
            Ok(())
        } else {
            Err(unreachable("this voter is not campaigning").into())
        }
    }

    async fn ask_for_vote(
        &self,
        request: VoteRequest<Types>,
        pre_vote: bool,
    ) -> Rpc<VoteResponse<Types>> {
        let ask = RaftRequest::Vote {
            vote: vote_of(&request.vote),
            last: request.last_log_id.as_ref().map(position),
            transfer: request.leadership_transfer,
            pre_vote,
        };
        match self.ask(ask).await? {
            RaftResponse::Vote {
                vote,
                granted,
                last,
            } => {
                // A granted vote is synced, and with it the log before it.
                if let Some(last) = last.filter(|_| granted && !pre_vote) {
                    self.log_ends.on_vote_granted(vote.term, self.to, last);
                }
                let last = last.map(log_id);
                Ok(VoteResponse::new(raft_vote(vote), last, granted))
            }
            _ => Err(unreachable("the voter has a leader or takes no part yet").into()),
        }
    }
}

impl RaftNetworkV2<Types> for RaftPeer {
    type SnapshotData = SnapshotData;

    /// openraft sends entries by [`stream_append`](Self::stream_append) alone.
    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Rpc<AppendEntriesResponse<Types>> {
        Err(unreachable("entries go by stream").into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Answered>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        async move {
            // openraft pauses between tries while this stream is asked for its first request.
            let mut input = input.peekable();
            match Pin::new(&mut input).peek().await {
                None => Ok(stream::empty().boxed()),
                Some(request) if self.is_for_heartbeats => {
                    Ok(stream::iter(self.heartbeat(request.clone()).await?).boxed())
                }
                Some(request) => {
                    if let Some(response) = self.shorten_search(request).await? {
                        return Ok(stream::iter([Ok(response)]).boxed());
                    }
                    let confirmed = self.confirmed;
                    let input = input.map(move |mut next| {
                        if let Some(confirmed) = confirmed {
                            confirmed.trim(&mut next);
                        }
                        next
                    });
                    Ok(self.append(input).await?.boxed())
                }
            }
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        // The next term is a second or more away, so it pays to ask again: the voter may not be
        // linked yet, or may still be under the old leader's lease.
        let term = vote_of(&request.vote).term;
        loop {
            let response = self.ask_for_vote(request.clone(), false).await;
            if response.is_ok() || !self.election.is_undecided(term) {
                return response;
            }
            sleep(self.timing.heartbeat_interval() / 2).await;
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        self.check_campaigning()?;
        let response = self.ask_for_vote(request, true).await?;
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
        let send = catch_up::send(
            &self.links,
            self.to,
            &self.state,
            &self.blocking,
            vote,
            snapshot,
        );
        tokio::select! {
            sent = send => Ok(SnapshotResponse::new(sent?)),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Rpc<TransferLeaderResponse<Types>> {
        let ask = RaftRequest::Transfer {
            from: vote_of(request.from_leader()),
            to: NodeId::from_u64(*request.to_node_id()),
            last: request.last_log_id().map(position),
        };
        match self.ask(ask).await? {
            RaftResponse::Transferred(true) => Ok(Ok(())),
            _ => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: request.last_log_id().copied(),
                actual: None,
            })),
        }
    }
}
