//! The parent's handle to a node, which is a child process that serves requests.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use super::node::{Role, SECRET_VARIABLE, TICKET_VARIABLE};
use super::protocol::{Request, Response, encode};

/// How long a node may take to start, or to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// What a node needs to join the cluster.
pub enum Credential {
    Secret(String),
    Ticket(String),
}

/// Why a node did not start.
pub enum StartError {
    /// Another process uses the port. A retry may succeed.
    PortTaken(String),
    Failed(String),
}

impl StartError {
    pub fn reason(self) -> String {
        match self {
            Self::PortTaken(reason) | Self::Failed(reason) => reason,
        }
    }
}

/// The process is killed when this is dropped.
pub struct Process {
    name: &'static str,
    pub node_id: String,
    child: Child,
    stdin: ChildStdin,
    responses: mpsc::UnboundedReceiver<Response>,
    reader: Option<JoinHandle<()>>,
}

impl Process {
    /// Runs this program as a node. `on_response` receives everything that the node sends, in order.
    pub async fn start(
        name: &'static str,
        role: &Role,
        credential: &Credential,
        on_response: impl Fn(&Response) + Send + 'static,
    ) -> Result<Self, StartError> {
        let failed = |error: std::io::Error| StartError::Failed(format!("{name}: {error}"));
        let (variable, value) = match credential {
            Credential::Secret(secret) => (SECRET_VARIABLE, secret),
            Credential::Ticket(ticket) => (TICKET_VARIABLE, ticket),
        };
        let mut child = Command::new(std::env::current_exe().map_err(failed)?)
            .args(role.to_args())
            .env(variable, value)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            unreachable!("both are pipes");
        };
        let (sender, responses) = mpsc::unbounded_channel();
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let response = serde_json::from_str(&line)
                    .unwrap_or_else(|_| Response::Failed(format!("it printed {line:?}")));
                on_response(&response);
                if !matches!(response, Response::ViewChanged(_)) {
                    let _ = sender.send(response);
                }
            }
        });
        let mut process = Self {
            name,
            node_id: String::new(),
            child,
            stdin,
            responses,
            reader: Some(reader),
        };
        match process.receive("a start").await {
            Ok(Response::Ready(node_id)) => process.node_id = node_id,
            Ok(Response::PortTaken(reason)) => return Err(StartError::PortTaken(reason)),
            Ok(other) => {
                let reason = format!("expected {name} to start; saw {other:?}");
                return Err(StartError::Failed(reason));
            }
            Err(reason) => return Err(StartError::Failed(reason)),
        }
        Ok(process)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub async fn request(&mut self, request: Request) -> Result<Response, String> {
        let what = format!("a response to {request:?}");
        if let Err(error) = writeln!(self.stdin, "{}", encode(&request)) {
            return Err(format!(
                "expected {} to accept a request; saw: {error}",
                self.name
            ));
        }
        self.receive(&what).await
    }

    async fn receive(&mut self, what: &str) -> Result<Response, String> {
        let expected = format!("expected {what} from {}", self.name);
        match timeout(RESPONSE_TIMEOUT, self.responses.recv()).await {
            Ok(Some(response)) => Ok(response),
            Ok(None) => match self.child.wait() {
                Ok(status) => Err(format!("{expected}; saw its process exit, {status}")),
                Err(error) => Err(format!("{expected}; saw its process exit, {error}")),
            },
            Err(_) => Err(format!("{expected}; saw nothing for {RESPONSE_TIMEOUT:?}")),
        }
    }

    /// Shuts the node down.
    pub async fn stop(mut self) -> Result<(), String> {
        let name = self.name;
        match self.request(Request::Stop).await? {
            Response::Stopped => {}
            other => return Err(format!("expected {name} to stop; saw {other:?}")),
        }
        match timeout(RESPONSE_TIMEOUT, self.responses.recv()).await {
            Ok(None) => {}
            other => return Err(format!("expected {name} to exit; saw {other:?}")),
        }
        match self.child.wait() {
            Ok(status) if status.success() => Ok(()),
            other => Err(format!("expected {name} to exit with 0; saw {other:?}")),
        }
    }
}

/// On Unix, `kill` is SIGKILL: the process cannot save anything before it exits.
impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(reader) = self.reader.take() {
            // Report everything that the process sent before returning.
            let _ = reader.join();
        }
    }
}
