//! A node outlasts a lack of file descriptors or threads in its process. Each test runs in a
//! process of its own, because it lowers that process's limits.

use std::path::Path;
use std::thread;

use futures::executor::block_on;
use raft_once::{Network, NetworkBuilder, Once};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::dispatcher;

use crate::support::logs::CapturedLogs;
use crate::support::process::{SECRET, alone};
use crate::support::wait::{HANG_TIMEOUT, finish, until_async};

/// Sets a soft limit to zero until it is dropped.
struct Shortage(Resource, Rlimit);

impl Shortage {
    fn of(resource: Resource) -> Self {
        let before = getrlimit(resource);
        let current = Some(0);
        setrlimit(resource, Rlimit { current, ..before }).unwrap();
        Self(resource, before)
    }
}

impl Drop for Shortage {
    fn drop(&mut self) {
        setrlimit(self.0, self.1).unwrap();
    }
}

fn voter(dir: &Path) -> NetworkBuilder {
    let builder = Network::builder("short").voters([("a", "127.0.0.1:0")]);
    let builder = builder.write_timeout_ms(HANG_TIMEOUT.as_millis() as u64);
    builder.name("a").secret(SECRET).data_dir(dir)
}

/// Captures the warnings of all threads.
fn capture_warnings() -> CapturedLogs {
    let logs = CapturedLogs::start("raft_once=warn");
    dispatcher::set_global_default(dispatcher::get_default(Clone::clone)).unwrap();
    logs
}

#[tokio::test]
async fn voter_waits_for_a_descriptor_and_says_so() {
    if !alone() {
        return;
    }
    let (logs, dir) = (capture_warnings(), tempfile::tempdir().unwrap());
    let builder = voter(dir.path()).segment_bytes_max(10_000);
    let node = builder.start().await.unwrap();
    assert!(finish("the bootstrap", node.ready()).await);

    // Each value fills a segment, so the second one needs a new file.
    let shortage = Shortage::of(Resource::Nofile);
    let write = async {
        for name in ["first", "second"] {
            let cell = Once::<String>::writer(&node, name);
            cell.write("x".repeat(10_000)).await.unwrap();
        }
    };
    let end_shortage = async {
        let is_waiting = || !logs.lines_with("a free file descriptor").is_empty();
        until_async("the voter waits", is_waiting).await;
        drop(shortage);
    };
    finish("the writes", async { tokio::join!(write, end_shortage) }).await;

    assert_eq!(node.status().failure, None);
    node.shutdown().await;
}

#[tokio::test]
async fn first_call_from_outside_tokio_waits_for_its_timers() {
    if !alone() {
        return;
    }
    let (logs, dir) = (capture_warnings(), tempfile::tempdir().unwrap());
    let node = voter(dir.path()).start().await.unwrap();
    assert!(finish("the bootstrap", node.ready()).await);

    let shortage = Shortage::of(Resource::Nofile);
    let cell = Once::<u32>::writer(&node, "cell");
    let call = thread::spawn(move || block_on(cell.get_or_init_exclusive(async || 1)).is_ok());
    let is_waiting = || !logs.lines_with("from outside tokio").is_empty();
    until_async("the call waits", is_waiting).await;
    drop(shortage);

    assert!(call.join().unwrap());
    node.shutdown().await;
}

// Only this feature brings a crate that can change the user.
#[cfg(feature = "full")]
#[tokio::test]
async fn started_nodes_need_no_further_thread() {
    use nix::unistd::{Uid, setuid};

    const NOBODY: u32 = 65_534;

    if !alone() {
        return;
    }

    // The limit does not apply to root. The other user may be unable to create the directory.
    let dir = tempfile::tempdir().unwrap();
    if Uid::effective().is_root() {
        std::os::unix::fs::chown(dir.path(), Some(NOBODY), None).unwrap();
        setuid(Uid::from_raw(NOBODY)).unwrap();
    }

    let node = voter(&dir.path().join("a")).start().await.unwrap();
    let observer = Network::join(node.ticket()).await.unwrap();

    let _shortage = Shortage::of(Resource::Nproc);
    let refused = voter(&dir.path().join("b")).start().await.unwrap_err();
    assert!(
        refused.to_string().contains("limit on threads"),
        "{refused}"
    );

    // A snapshot needs the thread that writes the state.
    let head = || std::fs::read(dir.path().join("a/state.head")).unwrap();
    assert!(finish("the bootstrap", node.ready()).await);
    Once::<u32>::writer(&node, "cell").write(1).await.unwrap();
    let before = head();
    until_async("the state is saved", || head() != before).await;

    assert_eq!(node.status().failure, None);
    finish("the observer's shutdown", observer.shutdown()).await;
    finish("the voter's shutdown", node.shutdown()).await;
}
