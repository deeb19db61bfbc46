//! Suspends the command's process tree before Ctrl-Z suspends `once`, which then cannot renew its
//! lock. The terminal itself stops only the processes of its foreground group that do not ignore
//! the signal.
//!
//! If the lock is lost meanwhile, `fg` kills the process tree without a grace period, although the
//! processes in the terminal's group run for a few milliseconds first.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction};
use raft_once::internal::lock;
use raft_once::internal::supervisor::ProcessTree;
use signal_hook::flag::register_usize;
use tokio::sync::Notify;

/// The signals of job control that stop a process and can be caught.
pub(super) const SUSPENDING_SIGNALS: [Signal; 3] =
    [Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU];

/// How long an editor or a password prompt gets to restore the terminal and suspend itself.
const HANDLER_DELAY: Duration = Duration::from_millis(100);

/// The state that the signal handlers, the signal thread and the command's supervisor share.
#[derive(Default)]
pub(super) struct Suspension {
    /// The number of the signal that has yet to take effect, or 0. Signal handlers set it, because
    /// only they see the order of a stop and a SIGCONT.
    requested: Arc<AtomicUsize>,
    /// The process tree of the running command. It is locked during a suspension, and while the
    /// command is spawned.
    pub(super) processes: Mutex<Option<Arc<ProcessTree>>>,
    /// Notified when this process has continued. The process tree is still suspended at that point,
    /// because its lock may have been lost meanwhile.
    pub(super) continued: Notify,
}

impl Suspension {
    /// Installs handlers through which each of `signals` requests a suspension, and SIGCONT cancels
    /// the request.
    pub(super) fn register(&self, signals: &[Signal]) -> io::Result<()> {
        for signal in signals {
            register_usize(*signal as i32, self.requested.clone(), *signal as usize)?;
        }
        register_usize(Signal::SIGCONT as i32, self.requested.clone(), 0)?;
        Ok(())
    }

    /// Suspends the process tree, and then this process.
    pub(super) fn suspend_blocking(&self) {
        let processes = lock(&self.processes);
        let Ok(signal) = Signal::try_from(self.requested.load(Ordering::SeqCst) as i32) else {
            return;
        };

        if let Some(processes) = &*processes {
            std::thread::sleep(HANDLER_DELAY);
            processes.suspend();
        }

        // Stop this process with the original signal instead of SIGSTOP, because the kernel must be
        // able to discard the signal if there is no shell to continue this process.
        //
        // The signal is raised while it is blocked, so it stays pending until its action is the
        // default. If another thread's write to the terminal stops this process first, SIGCONT then
        // discards the pending signal, which therefore does not stop the process again.
        let _ = SigSet::from(signal).thread_block();
        if self.requested.swap(0, Ordering::SeqCst) != 0 {
            let _ = raise(signal);
        }
        unblock_with_default_action(signal);

        // The call above returns only when this process is running again.
        self.continued.notify_one();
    }

    /// Continues the process tree, unless its lock was lost.
    pub(super) fn resume_if(&self, is_guarded: impl FnOnce() -> bool) {
        if let Some(processes) = &*lock(&self.processes)
            && is_guarded()
        {
            processes.resume();
        }
    }
}

/// Unblocks a caught signal in this thread while it has its default action.
#[allow(unsafe_code)]
fn unblock_with_default_action(signal: Signal) {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: the default action runs no code of this process.
    if let Ok(caught) = unsafe { sigaction(signal, &default) } {
        let _ = SigSet::from(signal).thread_unblock();
        // SAFETY: this is the action that signal-hook installed, unchanged.
        let _ = unsafe { sigaction(signal, &caught) };
    }
}
