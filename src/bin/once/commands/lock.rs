//! `once lock` and `once locks`.

use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use raft_once::Version;
use raft_once::internal::lease::LeaseQueue;
use raft_once::internal::state_machine::lease::{check_holder, check_lease_name};
use raft_once::lease::{Lease, LeaseError, Leases, Queue};
use raft_once::task::{Failure, Outcome};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::args::Common;
use crate::args::lock::Lock;
use crate::error::{ExitResult, NOT_EXECUTABLE, Problem, RUNNING, code_of, of_signal, signal_of};
use crate::local::name_lock::{LockFiles, LockUser, NameLock, Waits, lock_users};
use crate::local::state_dir;
use crate::nesting;
use crate::output::console;
use crate::process::child::{self, Signals};
use crate::process::program::Program;
use crate::process::startup::open_store;
use crate::store::cluster::{Cluster, ask_again};
use crate::store::{TaskStore, who};

/// What holds the lock while the command runs.
enum LockHold {
    Here(NameLock),
    Cluster(Lease),
}

/// How the command ended.
struct CommandEnded {
    code: u8,
    signal: Option<Signal>,
}

pub(crate) async fn lock(args: &Lock, common: &Common) -> ExitResult {
    let program = Program::find(&args.command)?;
    check_lease_name(&args.name).map_err(Problem::usage)?;
    let ended = async {
        let (store, mut signals) = open_store(&args.name, common).await?;
        store.warn_if_short_lived(common.json);
        let ended = locked(args, common, &store, &program, &mut signals).await;
        let ended = ended.map_err(|problem| store.explain(problem));
        store.close().await;
        ended
    };
    let ended = match ended.await {
        Err(problem) if signal_of(problem.code).is_some() => {
            console::problem(common.json, &problem);
            CommandEnded {
                code: problem.code,
                signal: signal_of(problem.code),
            }
        }
        ended => ended?,
    };
    if let Some(signal) = ended.signal {
        child::die_of(signal);
    }
    Ok(ended.code)
}

async fn locked(
    args: &Lock,
    common: &Common,
    store: &TaskStore,
    program: &Program,
    signals: &mut Signals,
) -> Result<CommandEnded, Problem> {
    let acquired = async {
        match store {
            TaskStore::Local(_) => acquire_here(args, common).await.map(LockHold::Here),
            TaskStore::Cluster(cluster) => {
                let acquired = acquire(args, common, cluster);
                cluster
                    .unless_refused(acquired)
                    .await?
                    .map(LockHold::Cluster)
            }
        }
    };
    let held = tokio::select! {
        biased;
        held = acquired => held?,
        signal = signals.next() => {
            let message = format!("{}: ended by {signal} before it had the lock", args.name);
            return Err(Problem::new(of_signal(signal as i32), message));
        }
    };
    let ended = run(args, common, store, program, signals, &held).await;
    match held {
        LockHold::Here(lock) => lock.release(),
        // One that is lost is free already, or soon.
        LockHold::Cluster(lease) if lease.is_held() => {
            if let Err(error) = lease.release().await {
                let name = &args.name;
                let text = format!("{name} stays locked until its ttl is over: {error}");
                console::note(common.json, &text);
            }
        }
        LockHold::Cluster(_) => {}
    }
    ended
}

/// Runs the command, and ends it if the lock is lost.
async fn run(
    args: &Lock,
    common: &Common,
    store: &TaskStore,
    program: &Program,
    signals: &mut Signals,
    held: &LockHold,
) -> Result<CommandEnded, Problem> {
    let mut environment = vec![("ONCE_KEY", args.name.clone())];
    let lock = match held {
        LockHold::Here(lock) => {
            environment.push(nesting::variable(&lock.user.id()));
            Some(lock.file())
        }
        LockHold::Cluster(lease) => {
            if let TaskStore::Cluster(cluster) = store {
                let id = id_of(cluster, &args.name, lease.token());
                environment.push(nesting::variable(&id));
            }
            environment.push(("ONCE_VERSION", lease.token().to_string()));
            None
        }
    };
    environment.extend(child::for_nested_once(store, common, args.pass_ticket));
    let child = child::start(program, &environment, args.pass_ticket, lock).map_err(|error| {
        let message = format!("{} could not be started: {error}", program.line());
        Problem::new(NOT_EXECUTABLE, message)
    })?;
    let pid = Pid::from_raw(child.pid() as i32);
    let lost = async {
        match held {
            LockHold::Here(_) => std::future::pending().await,
            LockHold::Cluster(lease) => lease.lost().await,
        }
        // Another process may get the lock after a fifth of the ttl.
        let _stopping = stop(pid, args.ttl / 10);
        let name = &args.name;
        let text = format!(
            "{name}: the lock is lost, because no majority of the voters answers; stopping the \
             command"
        );
        // A terminal that is stopped must not keep this from seeing the end of the command.
        let json = common.json;
        let _ = std::thread::Builder::new().spawn(move || console::note(json, &text));
        std::future::pending::<Infallible>().await
    };
    let (outcome, _) = tokio::select! {
        ended = child.end(signals) => ended,
        never = lost => match never {},
    };
    let code = code_of(&outcome);
    let by_signal = matches!(outcome, Outcome::Failed(Failure::Signal(_)));
    Ok(CommandEnded {
        code,
        signal: signal_of(code).filter(|_| by_signal),
    })
}

/// Stops a process: by TERM, and after `grace` by KILL, unless the guard is dropped before.
fn stop(pid: Pid, grace: Duration) -> mpsc::Sender<Infallible> {
    let (guard, ended) = mpsc::channel();
    // It may have ended just now.
    let _ = kill(pid, Signal::SIGTERM);
    let stopping = std::thread::Builder::new().spawn(move || {
        if ended.recv_timeout(grace) == Err(RecvTimeoutError::Timeout) {
            let _ = kill(pid, Signal::SIGKILL);
        }
    });
    if stopping.is_err() {
        let _ = kill(pid, Signal::SIGKILL);
    }
    guard
}

/// Who else holds the lock, and how long this process waits for it.
struct LockWait<'a> {
    args: &'a Lock,
    json: bool,
    holder: String,
    until: Option<Instant>,
}

impl<'a> LockWait<'a> {
    /// Starts the timeout, unless this command must not wait. `id`: of what holds the lock, for [`inside`].
    fn begin(
        args: &'a Lock,
        common: &Common,
        holder: Option<String>,
        id: Option<String>,
    ) -> Result<Self, Problem> {
        let name = &args.name;
        let wait = Self {
            args,
            json: common.json,
            holder: holder.unwrap_or("another command".into()),
            until: args.wait.map(|wait| Instant::now() + wait),
        };
        if args.no_wait {
            return Err(wait.is_over());
        }
        if id.is_some_and(|id| nesting::is_inside(&id)) {
            let message = format!(
                "this command already runs inside the lock {name}, and would wait for itself: \
                 remove one of the two `once lock {name}`, or give one of them another name"
            );
            return Err(Problem::usage(message));
        }
        Ok(wait)
    }

    /// Reports that this command is waiting. Call it only after joining the queue, so that a command
    /// that is started in response to the message is served later.
    fn announce(&self) {
        if !self.args.quiet {
            let (name, holder) = (&self.args.name, &self.holder);
            let text = format!("{name}: locked by {holder}; waiting until it is free");
            console::note(self.json, &text);
        }
    }

    fn is_over(&self) -> Problem {
        let (name, holder) = (&self.args.name, &self.holder);
        let message = format!("{name} is locked by {holder}; the command was not started");
        // Without a message nothing is said.
        let said = if self.args.quiet { "" } else { &message };
        Problem::new(RUNNING, said)
    }

    async fn end<T>(&self, locked: impl Future<Output = T>) -> Result<T, Problem> {
        match self.until {
            None => Ok(locked.await),
            Some(until) => timeout_at(until, locked).await.map_err(|_| self.is_over()),
        }
    }
}

/// The id of a lock in a cluster, for [`inside`].
fn id_of(cluster: &Cluster, name: &str, token: Version) -> String {
    let (id, namespace) = (&cluster.id, &cluster.namespace);
    nesting::id(&format!("{id} {namespace} {name} {token}"))
}

async fn acquire(args: &Lock, common: &Common, cluster: &Cluster) -> Result<Lease, Problem> {
    // One that has no room for more stays as it is.
    let now = || {
        let who = who(common);
        let long = console::this_process(&who);
        check_holder(&long).map_or(who, |()| long)
    };
    let leases = Leases::new(&cluster.network, common.namespace()).ttl(args.ttl);
    let leases = leases.identity(now());
    let queue = LeaseQueue::new(&leases, &args.name);
    let first = || queue.try_acquire();
    let first = ask_again(cluster.answer_within, LeaseError::Offline, first);
    if let Some(lease) = cluster.saying(first).await? {
        return Ok(lease);
    }
    let holder = leases.holder(&args.name).await.unwrap_or_default();
    let id = holder
        .as_ref()
        .map(|held| id_of(cluster, &args.name, held.token));
    let wait = LockWait::begin(args, common, holder.map(|held| held.who), id)?;
    let locked = async {
        let entry = cluster.saying(queue.enqueue()).await?;
        wait.announce();
        queue.acquire_queued(entry, now).await
    };
    Ok(wait.end(locked).await??)
}

async fn acquire_here(args: &Lock, common: &Common) -> Result<NameLock, Problem> {
    let user = LockUser {
        namespace: common.namespace().into(),
        name: args.name.clone(),
        who: who(common),
    };
    let files = LockFiles::of(&state_dir()?, user)?;
    if let Some(lock) = files.try_lock()? {
        return Ok(lock);
    }
    let holder = files.holder();
    let id = holder.as_ref().map(LockUser::id);
    let wait = LockWait::begin(args, common, holder.map(|holder| holder.who), id)?;
    let (queued_tx, queued) = oneshot::channel();
    let (locked_tx, locked) = oneshot::channel();
    // A thread, since nothing ends a wait for a lock; it ends with the process.
    std::thread::Builder::new().spawn(move || {
        let lock = files.lock(|| {
            let _ = queued_tx.send(());
        });
        let _ = locked_tx.send(lock);
    })?;
    let locked = async {
        if queued.await.is_ok() {
            wait.announce();
        }
        locked.await
    };
    let gone = |_| Problem::usage("nobody waits for the lock any more");
    wait.end(locked).await?.map_err(gone)?
}

/// `once locks`.
pub(crate) async fn locks(store: &TaskStore, common: &Common) -> ExitResult {
    let namespace = common.namespace();
    let users: Vec<(String, Waits, String)> = match store {
        TaskStore::Local(_) => {
            let users = lock_users(&state_dir()?, namespace)?.into_iter();
            users
                .map(|(user, waits)| (user.name, waits, user.who))
                .collect()
        }
        TaskStore::Cluster(cluster) => {
            let leases = Leases::new(&cluster.network, namespace);
            let ask = || leases.queues();
            let asked = ask_again(cluster.answer_within, LeaseError::Offline, ask);
            let all = cluster.unless_refused(cluster.saying(asked)).await??;
            let users = all.into_iter().flat_map(
                |Queue {
                     holder, waiting, ..
                 }| {
                    let name = holder.lease.clone();
                    let waiting = waiting
                        .into_iter()
                        .map(move |who| (name.clone(), true, who));
                    [(holder.lease, false, holder.who)]
                        .into_iter()
                        .chain(waiting)
                },
            );
            users.collect()
        }
    };
    let word = |waits| if waits { "waiting" } else { "held" };
    if common.json {
        let all = users.iter().map(|(name, waits, who)| {
            let mut user = json!({ "name": name, "state": word(*waits), "who": who });
            if let Some((host, pid, since)) = console::parts_of_process(who) {
                user["host"] = host.into();
                user["pid"] = pid.into();
                user["since"] = since.into();
            }
            user
        });
        return console::print_json(&all.collect::<Vec<_>>());
    }
    let rows = users.into_iter();
    let rows = rows.map(|(name, waits, who)| [name, word(waits).into(), who]);
    console::print(&console::plain_table(["NAME", "STATE", "WHO"], rows))
}
