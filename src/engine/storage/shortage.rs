//! Waits out a shortage of file descriptors.
//!
//! A voter shares its descriptors with the program that embeds it, which can use them all up, for
//! example in a connection burst. Unlike a failed write or fsync, a failed `open` has changed
//! nothing, so it is safe to retry. To the rest of the voter, the wait is a slow disk.
//!
//! A running voter needs a new descriptor only for the next log segment, to replace an
//! [`AtomicFile`](super::AtomicFile), and to fsync their directories. A spool or a verification
//! does not wait, because it may fail without harm.

use std::io;
use std::thread;
use std::time::Duration;

use crate::backoff::Backoff;

/// The error numbers for a lack of descriptors: `EMFILE` and `ENFILE` on every Unix, and
/// `ERROR_TOO_MANY_OPEN_FILES` on Windows. An fsync returns none of them.
pub(super) const NO_DESCRIPTOR: &[i32] = if cfg!(unix) { &[24, 23] } else { &[4] };

/// The remedy for `ENOSPC` and `EDQUOT`, which do not say what the disk lacks.
pub(crate) const FULL_DISK_REMEDY: &str = "free disk space (df -h) or inodes (df -i), or raise a \
    quota that df may not show, then restart";

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

fn lacks_descriptor(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    code.is_some_and(|code| NO_DESCRIPTOR.contains(&code))
}

/// Returns what the operator should do if `error` means that the process lacks descriptors or
/// threads, which is no fault of the disk.
pub(crate) fn remedy(error: &io::Error) -> Option<&'static str> {
    if lacks_descriptor(error) {
        Some("raise the process's limit on open files (ulimit -n)")
    } else if error.kind() == io::ErrorKind::WouldBlock {
        Some("raise the process's limit on threads (ulimit -u, or the container's on PIDs)")
    } else {
        None
    }
}

/// Repeats `operation`, blocking the thread, for as long as it gets no descriptor. Closing the disk
/// ends the wait, because every operation then fails for that reason.
pub(super) fn wait_for_descriptor<T>(operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match operation() {
        Err(error) if lacks_descriptor(&error) => tracing::warn!(
            %error,
            "this voter waits for a free file descriptor, which may delay writes; if that lasts, \
             raise the process's limit on open files (ulimit -n)"
        ),
        result => return result,
    }

    let mut backoff = RETRY_BACKOFF;
    loop {
        thread::sleep(backoff.next_delay());
        match operation() {
            Err(error) if lacks_descriptor(&error) => {}
            result => return result.inspect(|_| tracing::info!("a file descriptor is free again")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A repeated fsync can succeed although the failed one has lost its data.
    #[test]
    fn only_a_lack_of_descriptors_is_retried() {
        for shortages in 0..3 {
            let attempts = Cell::new(0);
            let result = wait_for_descriptor(|| match attempts.replace(attempts.get() + 1) {
                n if n < shortages => Err(io::Error::from_raw_os_error(NO_DESCRIPTOR[0])),
                n if n == shortages => Err(io::ErrorKind::StorageFull.into()),
                _ => Ok(()),
            });

            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::StorageFull);
        }
    }
}
