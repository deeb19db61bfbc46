//! The signals that shut a voter down gracefully, and those that it disregards.

use std::io;

use futures::future::select_all;
use nix::sys::signal::Signal;
use tokio::runtime::Builder;
use tokio::signal::unix::{self, SignalKind};

use super::child::{install_handlers, is_ignored};

/// Scripts send these signals to every daemon, for example to rotate logs, and by default they
/// would kill the voter. They are caught instead of ignored, because job commands would inherit an
/// ignored disposition.
const DISREGARDED_SIGNALS: [Signal; 2] = [Signal::SIGUSR1, Signal::SIGUSR2];

/// Listeners for SIGTERM, SIGINT and, unless it is ignored, SIGHUP, in that order.
pub(crate) struct StopSignals(Vec<(Signal, unix::Signal)>);

impl StopSignals {
    /// Starts catching the signals. Call it before the runtime starts its threads: see
    /// [`install_handlers`].
    pub(crate) fn catch() -> io::Result<Self> {
        let mut caught = vec![Signal::SIGTERM, Signal::SIGINT];
        // Under `nohup`, the voter must outlive the terminal.
        if !is_ignored(Signal::SIGHUP) {
            caught.push(Signal::SIGHUP);
        }

        // tokio creates listeners only within a runtime, so use a temporary one that starts no
        // thread. Signals are global to the process, and the next runtime delivers them.
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let _context = runtime.enter();
        let listen = |signal: &Signal| unix::signal(SignalKind::from_raw(*signal as i32));

        // tokio's handler stays installed after its listener is dropped.
        for signal in DISREGARDED_SIGNALS.iter().filter(|it| !is_ignored(**it)) {
            drop(listen(signal)?);
        }

        let listeners: Vec<_> = install_handlers(&caught, || caught.iter().map(listen).collect())?;
        Ok(Self(caught.into_iter().zip(listeners).collect()))
    }

    /// Waits for one of the signals, and returns it.
    pub(crate) async fn next(&mut self) -> Signal {
        let listeners = self.0.iter_mut();
        let arrivals = listeners.map(|(_, listener)| Box::pin(listener.recv()));
        let (_, index, _) = select_all(arrivals).await;

        self.0[index].0
    }

    /// Stops listening for SIGHUP.
    pub(crate) fn ignore_hangups(&mut self) {
        self.0.retain(|(signal, _)| *signal != Signal::SIGHUP);
    }
}
