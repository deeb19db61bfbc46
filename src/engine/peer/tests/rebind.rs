//! When a voter whose transport is due rebinds its socket.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::time::sleep;

use super::*;
use crate::engine::transport::{Connection, RebindDue, Transport, TransportError};

/// A transport that is due from when a test says so until it is rebound.
struct DueTransport {
    inner: Arc<dyn Transport>,
    is_due: AtomicBool,
}

impl Transport for DueTransport {
    fn local_key(&self) -> PeerKey {
        self.inner.local_key()
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn dial(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> BoxFuture<'_, Result<Arc<dyn Connection>, TransportError>> {
        self.inner.dial(peer, addr)
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        self.inner.accept()
    }

    fn rebind_due(&self) -> RebindDue {
        if self.is_due.load(Relaxed) {
            RebindDue::WhenIdle
        } else {
            RebindDue::No
        }
    }

    fn rebind(&self) -> BoxFuture<'_, ()> {
        self.is_due.store(false, Relaxed);
        self.inner.rebind()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_rebind_while_a_returning_one_needs_it_for_the_quorum() {
    for seed in 0..8 {
        let net = SimNet::new(seed);
        let disks = [("a", 1), ("b", 2), ("c", 3)].map(|(name, id)| disk_in(name, id, Some(7)));
        let _a = start_voter(&net, "a", &disks[0], "abc");

        let mut config = voter_config(&net, ("c", addr_of("c")), &disks[2], "abc");
        let transport = Arc::new(DueTransport {
            inner: config.transport,
            is_due: true.into(),
        });
        config.transport = transport.clone();
        let c = start(config);
        c.set_handler(echo());
        let has_rebound = || !transport.is_due.load(Relaxed);

        sleep(Duration::from_secs(20)).await;
        assert!(!has_rebound(), "b is down, in seed {seed}");

        // The first handshake between a and b times out.
        net.cut(addr_of("a"), addr_of("b"));
        let b = start_voter(&net, "b", &disks[1], "abc");
        wait_until("b has linked c", || b.peer_named("c").is_some()).await;
        sleep(Duration::from_secs(3)).await;
        net.heal_all();
        wait_until("b has linked a", || b.peer_named("a").is_some()).await;
        assert!(!has_rebound(), "the quorum needed c, in seed {seed}");

        wait_until("c has rebound", has_rebound).await;
    }
}
