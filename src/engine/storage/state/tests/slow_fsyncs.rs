//! A reader, which may be the Raft thread, never waits for another thread's fsync.

use std::io;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Duration;

use super::*;
use crate::engine::storage::MemoryDisk;
use crate::engine::storage::disk::DiskFile;
use crate::sync::lock;

/// Ends a test whose reader is blocked, and asserts no speed.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the whole state on another thread during each fsync of its pages.
#[derive(Default)]
struct Reads {
    state: Mutex<Option<VoterState>>,
    /// Whether each read has ended before its fsync did.
    have_ended: Mutex<Vec<bool>>,
}

impl Reads {
    fn read_during_fsync(&self) {
        let Some(state) = lock(&self.state).clone() else {
            return;
        };

        let (tx, rx) = mpsc::channel();
        thread::spawn(move || tx.send(state.read().and_then(|rows| read_all(&rows))));
        let has_ended = matches!(rx.recv_timeout(HANG_TIMEOUT), Ok(Ok(_)));

        lock(&self.have_ended).push(has_ended);
        if !has_ended {
            lock(&self.state).take();
        }
    }
}

struct SlowDisk(MemoryDisk, Arc<Reads>);

impl Disk for SlowDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.0.open(name)?;
        Ok(match name {
            "state.pages" => Box::new(SlowFile(file, self.1.clone())),
            _ => file,
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn random_id(&self) -> u64 {
        self.0.random_id()
    }
}

struct SlowFile(Box<dyn DiskFile>, Arc<Reads>);

impl std::fmt::Debug for SlowFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl DiskFile for SlowFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.read_during_fsync();
        self.0.sync()
    }
}

/// Covers the early fsyncs, those with which redb grows the file, and those of a commit. In paused
/// time, no early fsync is skipped for being slow.
#[tokio::test(start_paused = true)]
async fn reader_proceeds_during_every_fsync_of_a_flush() {
    let reads = Arc::new(Reads::default());
    let disk: Arc<dyn Disk> = Arc::new(SlowDisk(MemoryDisk::default(), reads.clone()));
    let config = StateConfig {
        cache_bytes_max: 400_000,
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk, config).unwrap();
    let put_rows = |first: u8, last: u8| {
        for n in first..=last {
            let mut writer = state.write().unwrap();
            (0..8).for_each(|part| writer.put(vec![n, part], vec![n; 3_000]));
            writer.commit(at(n.into()), None).unwrap();
        }
    };

    // After a commit that is not durable, as for a backup, readers lock redb's write buffer.
    put_rows(1, 80);
    state.flush().unwrap();

    put_rows(81, 200);
    *lock(&reads.state) = Some(state.clone());
    state.persist().unwrap();
    lock(&reads.state).take();

    let have_ended = lock(&reads.have_ended);
    assert!(!have_ended.contains(&false), "{have_ended:?}");
    assert!(have_ended.len() >= 4, "{have_ended:?}");
}
