//! The four processes, and what each one sees.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::future::join_all;
use raft_once::Secret;
use tempfile::TempDir;

use super::node::Role;
use super::process::{Credential, Process, StartError};
use super::protocol::{Request, Response, View};
use super::screen::Screen;

pub const VOTERS: [&str; 3] = ["a", "b", "c"];
pub const OBSERVER: &str = "observer";

/// The nodes must see what is expected within this time.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(15);

pub type Views = BTreeMap<&'static str, View>;

pub struct Cluster {
    // Fields are dropped in order, so the processes exit before their files are removed.
    nodes: BTreeMap<&'static str, Process>,
    data_dir: TempDir,
    voters: Vec<(String, String)>,
    secret: String,
    ticket: String,
    reporter: Arc<Reporter>,
}

impl Cluster {
    /// Starts all four nodes, and retries with other ports if one is taken.
    pub async fn start(screen: &Screen) -> Result<Self, String> {
        let mut bind_error = String::new();
        for _ in 0..5 {
            let data_dir = tempfile::tempdir()
                .map_err(|error| format!("cannot create a temporary directory: {error}"))?;
            let mut cluster = Self {
                nodes: BTreeMap::new(),
                data_dir,
                voters: free_addresses()
                    .map_err(|error| format!("cannot find free ports: {error}"))?,
                secret: Secret::generate().to_hex(),
                ticket: String::new(),
                reporter: Arc::new(Reporter {
                    screen: screen.clone(),
                    seen: Mutex::default(),
                    names: Mutex::default(),
                }),
            };
            match cluster.start_all().await {
                Ok(()) => return Ok(cluster),
                Err(StartError::PortTaken(reason)) => bind_error = reason,
                Err(StartError::Failed(reason)) => return Err(reason),
            }
        }
        Err(format!("expected free ports; saw: {bind_error}"))
    }

    async fn start_all(&mut self) -> Result<(), StartError> {
        for voter in VOTERS {
            self.start_voter(voter).await?;
        }
        let ticket = self.request(VOTERS[0], Request::Ticket).await;
        match ticket.map_err(StartError::Failed)? {
            Response::Ticket(ticket) => self.ticket = ticket,
            other => return Err(StartError::Failed(format!("no ticket, but {other:?}"))),
        }
        self.start_observer().await.map_err(StartError::Failed)
    }

    async fn start_voter(&mut self, name: &'static str) -> Result<(), StartError> {
        let role = Role::Voter {
            name: name.into(),
            data_dir: self.data_dir.path().join(name).display().to_string(),
            voters: self.voters.clone(),
        };
        let credential = Credential::Secret(self.secret.clone());
        self.spawn(name, &role, &credential).await
    }

    /// Restarts a voter, with the same data and address.
    pub async fn restart(&mut self, name: &'static str) -> Result<(), String> {
        let deadline = Instant::now() + Duration::from_secs(5);
        loop {
            match self.start_voter(name).await {
                Ok(()) => return Ok(()),
                Err(StartError::PortTaken(_)) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                Err(StartError::PortTaken(reason) | StartError::Failed(reason)) => {
                    return Err(format!("expected {name} to restart; saw: {reason}"));
                }
            }
        }
    }

    /// Starts the observer. It needs only the ticket.
    pub async fn start_observer(&mut self) -> Result<(), String> {
        let credential = Credential::Ticket(self.ticket.clone());
        let started = self.spawn(OBSERVER, &Role::Observer, &credential).await;
        started.map_err(StartError::reason)
    }

    async fn spawn(
        &mut self,
        name: &'static str,
        role: &Role,
        credential: &Credential,
    ) -> Result<(), StartError> {
        let reporter = self.reporter.clone();
        let on_response = move |response: &Response| reporter.report(name, response);
        let process = Process::start(name, role, credential, on_response).await?;
        let what = match role {
            Role::Voter { .. } => "voter",
            Role::Observer => "joins with a ticket",
        };
        let text = format!("process {}, {what}", process.id());
        self.reporter.screen.node(name, &text);
        self.nodes.insert(name, process);
        Ok(())
    }

    pub fn kill(&mut self, name: &'static str) -> Result<(), String> {
        let Some(process) = self.nodes.remove(name) else {
            return Err(format!("expected {name} to run; it does not"));
        };
        let text = format!("process {} killed with SIGKILL", process.id());
        drop(process);
        self.reporter.forget(name);
        self.reporter.screen.node(name, &text);
        Ok(())
    }

    /// Shuts all nodes down.
    pub async fn stop(mut self) -> Result<(), String> {
        let nodes = std::mem::take(&mut self.nodes);
        let stops = join_all(nodes.into_values().map(Process::stop)).await;
        stops.into_iter().collect()
    }

    pub async fn request(
        &mut self,
        name: &'static str,
        request: Request,
    ) -> Result<Response, String> {
        match self.nodes.get_mut(name) {
            Some(process) => process.request(request).await,
            None => Err(format!("expected {name} to run; it does not")),
        }
    }

    /// Sends a request to all running nodes concurrently.
    pub async fn request_all(
        &mut self,
        request_for: impl Fn(&'static str) -> Request,
    ) -> Result<BTreeMap<&'static str, Response>, String> {
        let requests = self.nodes.iter_mut().map(|(name, process)| {
            let request = request_for(name);
            async move { Ok((*name, process.request(request).await?)) }
        });
        join_all(requests).await.into_iter().collect()
    }

    /// Waits until the running nodes see what is expected.
    pub async fn wait_until(
        &mut self,
        expected: &str,
        condition: impl Fn(&Views) -> bool,
    ) -> Result<Views, String> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let responses = self.request_all(|_| Request::View).await?;
            let views = responses
                .into_iter()
                .map(|(name, response)| match response {
                    Response::View(view) => Ok((name, view)),
                    other => Err(format!("expected the view of {name}; saw {other:?}")),
                });
            let views = views.collect::<Result<Views, _>>()?;
            if condition(&views) {
                return Ok(views);
            }
            if Instant::now() >= deadline {
                let seen: Vec<String> = views
                    .iter()
                    .map(|(name, view)| format!("\n      {name}: {view:?}"))
                    .collect();
                let seconds = CONVERGENCE_TIMEOUT.as_secs();
                return Err(format!(
                    "expected {expected} within {seconds} s; saw{}",
                    seen.concat()
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the name of the node that has or had this ID.
    pub fn name_of(&self, node_id: &str) -> &'static str {
        self.reporter.name_of(node_id)
    }

    pub fn node_id(&self, name: &str) -> Option<&str> {
        self.nodes.get(name).map(|process| &*process.node_id)
    }
}

/// Returns three addresses whose ports are currently free.
fn free_addresses() -> std::io::Result<Vec<(String, String)>> {
    let bind = || UdpSocket::bind("127.0.0.1:0");
    // All are bound before any is released, so that no two are the same.
    let sockets = [bind()?, bind()?, bind()?];
    let addresses = VOTERS.iter().zip(&sockets).map(|(name, socket)| {
        let addr = socket.local_addr()?;
        Ok((name.to_string(), addr.to_string()))
    });
    addresses.collect()
}

/// Prints how the views of the nodes change.
struct Reporter {
    screen: Screen,
    seen: Mutex<Views>,
    names: Mutex<BTreeMap<String, &'static str>>,
}

impl Reporter {
    fn report(&self, name: &'static str, response: &Response) {
        match response {
            Response::Ready(node_id) => {
                let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
                names.insert(node_id.clone(), name);
            }
            Response::View(view) | Response::ViewChanged(view) => {
                let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
                let old = seen.insert(name, view.clone()).unwrap_or_default();
                if let Some(text) = self.describe_change(&old, view) {
                    self.screen.node(name, &text);
                }
            }
            _ => {}
        }
    }

    fn forget(&self, name: &str) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.remove(name);
    }

    fn describe_change(&self, old: &View, new: &View) -> Option<String> {
        let mut changes = Vec::new();
        match (old.online, new.online) {
            (false, true) => changes.push("is online".to_string()),
            (true, false) => changes.push("is offline".to_string()),
            _ => {}
        }
        match (&new.value, &new.decision) {
            (Some(value), Some(decision)) if old.value.as_ref() != Some(value) => {
                let (winner, at) = (self.name_of(&decision.winner), decision.version);
                changes.push(format!("reads {value:?}, {winner} won at version {at}"));
                if new.version > at {
                    changes.push(format!("now at version {}", new.version));
                }
            }
            (Some(value), _) if new.version > old.version => {
                changes.push(format!(
                    "still reads {value:?}, now at version {}",
                    new.version
                ));
            }
            (None, _) if new.online && !old.online => changes.push("the cell is empty".to_string()),
            _ => {}
        }
        (!changes.is_empty()).then(|| changes.join(", "))
    }

    fn name_of(&self, node_id: &str) -> &'static str {
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.get(node_id).copied().unwrap_or("an unknown node")
    }
}
