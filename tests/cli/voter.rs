//! One `once serve` process, which a shell prepares, and a lab with an admin ticket for it.

use std::net::SocketAddr;

use serde_json::Value;

use crate::support::once::{KillOnDrop, Lab};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::web::{Connection, JSON, Response, TOKEN, addr_of, request};

const HTTP_OPTIONS: &str = "--http 127.0.0.1:0 --http-token-file token --health 127.0.0.1:0 2> log";

pub(super) struct Voter {
    // Before the lab, so that the voter stops before its directory is removed.
    pub(super) process: KillOnDrop,
    pub(super) lab: Lab,
    script: String,
    /// The option `--voters` with its value.
    pub(super) voters: String,
}

impl Voter {
    /// Starts a sole voter with `more` arguments after the shell commands of `setup`, and waits
    /// until it responds.
    pub(super) fn start(setup: &str, more: &str) -> Self {
        Self::start_under("", setup, more)
    }

    /// Starts a sole voter as the command of `wrapper`, in which `$0` is `once`.
    pub(super) fn start_under(wrapper: &str, setup: &str, more: &str) -> Self {
        let voter = Self::launch(&format!("a={}", free_addr()), wrapper, setup, more);
        voter.wait_until_ready();
        voter
    }

    /// Starts a sole voter with both HTTP ports. The file `token` holds its API token, and `log`
    /// its standard error.
    pub(super) fn with_http(more: &str) -> Self {
        Self::with_http_after(":", more)
    }

    /// Starts a sole voter with both HTTP ports after the shell commands of `setup`.
    pub(super) fn with_http_after(setup: &str, more: &str) -> Self {
        Self::with_http_under("", setup, more)
    }

    /// Starts a sole voter with both HTTP ports as the command of `wrapper`.
    pub(super) fn with_http_under(wrapper: &str, setup: &str, more: &str) -> Self {
        let setup = format!("{}; {setup}", write_token());
        Self::start_under(wrapper, &setup, &format!("{HTTP_OPTIONS} {more}"))
    }

    /// Starts only the first of the voters `a`, `absent` and `c`, with both HTTP ports.
    pub(super) fn without_quorum() -> Self {
        let [a, b, c] = [(); 3].map(|()| free_addr());
        Self::launch(
            &format!("a={a},absent={b},c={c}"),
            "",
            &write_token(),
            HTTP_OPTIONS,
        )
    }

    fn launch(voters: &str, wrapper: &str, setup: &str, more: &str) -> Self {
        let mut lab = Lab::new();
        lab.once("secret --out secret").expect(0);

        let voters = format!("--voters {voters}");
        let script = format!(
            "{setup}; exec {wrapper} $0 serve --voter a {voters} --secret-file secret \
             --data-dir data {more}"
        );
        let process = spawn(&lab, &script);

        lab.ticket = Some(lab.path("ticket"));
        let voter = Self {
            process,
            lab,
            script,
            voters,
        };
        voter.use_ticket("--may admin");
        voter
    }

    /// Returns the output of `once ticket` with these options.
    #[track_caller]
    pub(super) fn ticket(&self, options: &str) -> String {
        let line = format!("ticket {options} {} --secret-file secret", self.voters);
        self.lab.once(&line).expect(0)
    }

    /// Gives the lab's commands a new ticket with these options.
    #[track_caller]
    pub(super) fn use_ticket(&self, options: &str) {
        self.lab.write_private("ticket", &self.ticket(options));
    }

    pub(super) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Kills the voter and starts it again.
    pub(super) fn restart(&mut self) {
        self.kill();
        self.start_again();
    }

    /// Starts a voter that was killed.
    pub(super) fn start_again(&mut self) {
        self.process = spawn(&self.lab, &self.script);
        self.wait_until_ready();
    }

    /// Restarts the voter after a restore, which invalidates old tickets.
    pub(super) fn restart_with_new_ticket(&mut self) {
        self.process = spawn(&self.lab, &self.script);
        self.use_ticket("--may admin");
        self.wait_until_ready();
    }

    fn wait_until_ready(&self) {
        until("the voter responds", || {
            (self.lab.once("list").code == Some(0)).then_some(())
        });
    }
}

/// What only a voter with the HTTP ports offers.
impl Voter {
    pub(super) fn api(&self) -> SocketAddr {
        addr_of(&self.lab, "log")
    }

    pub(super) fn health(&self) -> SocketAddr {
        until("the health port listens", || {
            let log = self.lab.lines("log").concat();
            let (addr, _) = log.split_once("probes at ")?.1.split_once(',')?;
            addr.parse().ok()
        })
    }

    pub(super) fn request(&self, method: &str, path: &str) -> Response {
        request(self.api(), method, path, &[], None)
    }

    pub(super) fn create(&self, job: &Value) -> Response {
        let body = job.to_string();
        request(self.api(), "POST", "/api/jobs", &[JSON], Some(&body))
    }

    pub(super) fn connect(&self) -> Connection {
        Connection::open(self.api())
    }

    /// Returns the sum of the series of a metric whose labels contain `labels`.
    pub(super) fn metric(&self, name: &str, labels: &str) -> u64 {
        // The health port closes a connection whose request is half a second late.
        let metrics = until("the metrics are served", || {
            Some(request(self.health(), "GET", "/metrics", &[], None)).filter(|it| it.status == 200)
        });
        let prefix = format!("{name}{{");
        let series = metrics.body.lines();
        let series = series.filter(|line| line.starts_with(&prefix) && line.contains(labels));
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        values.sum()
    }

    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.lab.lines("log").concat().contains(text)
    }
}

/// Returns the shell commands that write the file `token`, and keep later files private too.
fn write_token() -> String {
    format!("umask 077; echo {TOKEN} > token")
}

fn spawn(lab: &Lab, script: &str) -> KillOnDrop {
    let mut command = lab.command("sh");
    command
        .args(["-c", script, env!("CARGO_BIN_EXE_once")])
        .env_remove("ONCE_TICKET_FILE");
    KillOnDrop(command.spawn().unwrap())
}
