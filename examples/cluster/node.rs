//! One node: a process that uses the library, and reads requests from its standard input.

use std::io::{BufRead, IsTerminal, Write};
use std::process::ExitCode;

use raft_once::{Claim, Error, Network, NetworkError, Once, OnceError, Secret, Ticket};
use tokio::sync::mpsc;

use super::protocol::{Decision, Request, Response, View, encode};

pub const NETWORK: &str = "cluster-example";

/// The cell that all nodes write.
const CELL: &str = "first-come";

/// Secrets are passed in environment variables, because any user can read a process's arguments.
pub const SECRET_VARIABLE: &str = "RAFT_ONCE_SECRET";
pub const TICKET_VARIABLE: &str = "RAFT_ONCE_TICKET";

/// A write without a quorum fails after this time, which is much longer than an election.
pub const WRITE_TIMEOUT_MS: u64 = 4_000;

/// Which node this process is.
pub enum Role {
    Voter {
        name: String,
        data_dir: String,
        voters: Vec<(String, String)>,
    },
    Observer,
}

impl Role {
    /// Returns `None` if there are no arguments, in which case this process is the parent.
    pub fn from_args(args: impl Iterator<Item = String>) -> Result<Option<Self>, String> {
        let args: Vec<String> = args.collect();
        match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Ok(None),
            ["observer"] => Ok(Some(Self::Observer)),
            ["voter", name, data_dir, ref voters @ ..] => {
                let pairs = voters.iter().map(|voter| voter.split_once('='));
                let voters = pairs
                    .map(|voter| voter.map(|(name, addr)| (name.into(), addr.into())))
                    .collect::<Option<_>>();
                Ok(Some(Self::Voter {
                    name: name.into(),
                    data_dir: data_dir.into(),
                    voters: voters.ok_or("a voter is name=host:port")?,
                }))
            }
            _ => Err(format!("unknown arguments: {args:?}")),
        }
    }

    pub fn to_args(&self) -> Vec<String> {
        match self {
            Self::Voter {
                name,
                data_dir,
                voters,
            } => {
                let mut args = vec!["voter".into(), name.clone(), data_dir.clone()];
                args.extend(voters.iter().map(|(n, addr)| format!("{n}={addr}")));
                args
            }
            Self::Observer => vec!["observer".into()],
        }
    }
}

async fn start(role: Role) -> Result<Network, NetworkError> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    match role {
        Role::Voter {
            name,
            data_dir,
            voters,
        } => {
            Network::builder(NETWORK)
                .voters(voters)
                .name(name)
                .secret(Secret::try_from(variable(SECRET_VARIABLE))?)
                .data_dir(data_dir)
                .write_timeout_ms(WRITE_TIMEOUT_MS)
                .start()
                .await
        }
        Role::Observer => {
            let ticket: Ticket = variable(TICKET_VARIABLE).parse()?;
            Network::join(ticket).await
        }
    }
}

/// Starts the node, and serves requests until the parent stops it.
pub async fn run(role: Role) -> ExitCode {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("raft_once=error"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .init();

    let mut requests = read_requests();
    let network = match start(role).await {
        Ok(network) => network,
        Err(error) => {
            send(&match error {
                NetworkError::Bind { .. } => Response::PortTaken(error.to_string()),
                _ => Response::Failed(error.to_string()),
            });
            return ExitCode::FAILURE;
        }
    };
    let once = Once::<String>::writer(&network, CELL);
    send(&Response::Ready(network.node_id().to_string()));
    tokio::spawn(report_changes(network.clone(), once.clone()));

    while let Some(request) = requests.recv().await {
        let is_last = request == Request::Stop;
        match handle(&network, &once, request).await {
            Some(response) => send(&response),
            None => drop(send_view(Response::View, &network, &once)),
        }
        if is_last {
            break;
        }
    }
    ExitCode::SUCCESS
}

/// Returns the response, or `None` for a view, which `send_view` must produce.
async fn handle(network: &Network, once: &Once<String>, request: Request) -> Option<Response> {
    let failed = |error: &dyn std::error::Error| Response::Failed(error.to_string());
    Some(match request {
        Request::Claim(value) => match once.claim(value.clone()).await {
            Ok(Claim::Won(version)) => Response::Won {
                version: version.as_u64(),
            },
            Ok(Claim::Lost { winner, .. }) => Response::Lost { winner },
            Err(OnceError::Offline(_)) => Response::Offline(value),
            Err(error) => failed(&error),
        },
        Request::Write(value) => match once.write(value).await {
            Ok(version) => Response::Written {
                version: version.as_u64(),
            },
            Err(Error::Offline(value)) => Response::Offline(value),
            Err(error) => failed(&error),
        },
        Request::View => return None,
        Request::Ticket => Response::Ticket(network.ticket().to_string()),
        Request::Stop => {
            network.shutdown().await;
            Response::Stopped
        }
    })
}

fn view(network: &Network, once: &Once<String>) -> View {
    let status = network.status();
    let cells = &status.cells;
    let cell = cells.iter().find(|cell| cell.group == once.group_id());
    let decision = once.decision().map(|decision| Decision {
        winner: decision.winner.to_string(),
        version: decision.version.as_u64(),
        proposed_at: decision.proposed_at,
    });
    View {
        value: once.read(),
        version: once.version().as_u64(),
        decision,
        online: cell.is_some_and(|cell| cell.online),
        voters: status.voters.iter().filter(|voter| voter.linked).count(),
        ready: status.waiting_for.is_empty(),
        leader: status.leader.map(|id| id.to_string()),
    }
}

/// Sends this node's view to the parent whenever it changes.
async fn report_changes(network: Network, once: Once<String>) {
    loop {
        // Subscribe before reading the view, so that no change is missed.
        let updated = once.when().updated();
        let was_online = send_view(Response::ViewChanged, &network, &once);
        let outcome = tokio::select! {
            outcome = updated => outcome,
            outcome = once.when().offline(), if was_online => outcome,
            outcome = once.when().online(), if !was_online => outcome,
        };
        if !outcome.is_reached() {
            return;
        }
    }
}

/// Reads the parent's requests. If the parent dies, this process exits.
fn read_requests() -> mpsc::UnboundedReceiver<Request> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                // The receiver is gone after `Stop`.
                Ok(request) => drop(sender.send(request)),
                Err(error) => send(&Response::Failed(format!("invalid request: {error}"))),
            }
        }
        std::process::exit(0);
    });
    receiver
}

/// Sends this node's view, and returns whether the cell is online.
fn send_view(to_response: fn(View) -> Response, network: &Network, once: &Once<String>) -> bool {
    // Lock before reading the view, so that an older view cannot be sent after a newer one. `send`
    // locks again, which is allowed on the same thread.
    let _stdout = std::io::stdout().lock();
    let view = view(network, once);
    let is_online = view.online;
    send(&to_response(view));
    is_online
}

/// Sends a response to the parent, or exits if the parent is gone.
fn send(response: &Response) {
    let mut stdout = std::io::stdout().lock();
    let sent = writeln!(stdout, "{}", encode(response)).and_then(|()| stdout.flush());
    if sent.is_err() {
        std::process::exit(0);
    }
}
