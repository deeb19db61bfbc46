//! Child processes, which are killed and reaped on drop.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child as Process, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::timeout;

use crate::host::Host;

/// A command prefix that kills a server when this program dies, even by SIGKILL. It execs the
/// command, so the process ID stays the same.
const DIES_WITH_PARENT: [&str; 4] = ["setpriv", "--pdeathsig", "KILL", "--"];

/// A server process.
pub struct Child {
    name: String,
    process: Process,
    log: PathBuf,
}

impl Child {
    /// Starts a local server, with its output in a file beside its data.
    pub fn start(name: &str, program: &Path, args: &[String], directory: &Path) -> Result<Self> {
        Self::start_on(&Host::local(), name, program, args, directory)
    }

    /// Starts a server on `host`, with its output in a file beside its data.
    pub fn start_on(
        host: &Host,
        name: &str,
        program: &Path,
        args: &[String],
        directory: &Path,
    ) -> Result<Self> {
        let mut command = match find(DIES_WITH_PARENT[0]) {
            Some(setpriv) => {
                let mut command = Command::new(setpriv);
                command.args(&DIES_WITH_PARENT[1..]);
                command.args(&host.prefix).arg(program);
                command
            }
            None => host.command(program),
        };
        command.args(args).stdin(Stdio::null());
        let log = directory.join(format!("{name}.log"));
        let out = File::options().create(true).append(true).open(&log)?;
        command.stdout(out.try_clone()?).stderr(out);
        Self::spawn(name, command, log)
    }

    fn spawn(name: &str, mut command: Command, log: PathBuf) -> Result<Self> {
        // etcd would send its peer traffic to a proxy.
        command.env_remove("HTTP_PROXY").env_remove("http_proxy");
        let process = command
            .spawn()
            .with_context(|| format!("{name} does not start"))?;
        Ok(Self {
            name: name.into(),
            process,
            log,
        })
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub fn kill(&mut self) {
        // Both fail only if it has exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub async fn terminate(mut self) -> Result<()> {
        kill_process(Pid::from_child(&self.process), Signal::TERM)?;
        while self.process.try_wait()?.is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Fails with the end of its log if the process has exited.
    pub fn check(&mut self) -> Result<()> {
        let Some(status) = self.process.try_wait()? else {
            return Ok(());
        };
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(5)..].join("\n  ");
        bail!("{} exited with {status}:\n  {last}", self.name)
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}

/// This program as a child process that serves one request per line. It exits when its standard
/// input closes, so it never outlives its parent.
pub struct Worker {
    child: Child,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    /// Starts a node on `host`, and returns it with its first response. `args` begin with the hidden
    /// subcommand that selects the kind of node.
    pub async fn start_on(
        host: &Host,
        name: &str,
        args: &[String],
        directory: &Path,
    ) -> Result<(Self, String)> {
        Self::start_program(host, name, &std::env::current_exe()?, args, directory).await
    }

    /// Starts a node of `program`, which is some build of this one.
    pub async fn start_program(
        host: &Host,
        name: &str,
        program: &Path,
        args: &[String],
        directory: &Path,
    ) -> Result<(Self, String)> {
        let log = directory.join(format!("{name}.log"));
        let mut command = host.command(program);
        command
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(&log)?);
        let mut child = Child::spawn(name, command, log)?;
        let stdin = child.process.stdin.take().context("a pipe")?;
        let stdout = child.process.stdout.take().context("a pipe")?;
        let mut worker = Self {
            child,
            stdin: ChildStdin::from_std(stdin)?,
            lines: BufReader::new(ChildStdout::from_std(stdout)?).lines(),
        };
        let ready = worker.receive("ready", Duration::from_secs(60)).await?;
        Ok((worker, ready))
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a request, and returns the response without its `ok`.
    pub async fn request(&mut self, request: &str) -> Result<String> {
        self.request_within(request, Duration::from_secs(120)).await
    }

    pub async fn request_within(&mut self, request: &str, within: Duration) -> Result<String> {
        self.send(request).await?;
        self.receive(request, within).await
    }

    /// Sends a request, whose response the caller receives later.
    pub async fn send(&mut self, request: &str) -> Result<()> {
        self.child.check()?;
        let line = format!("{request}\n");
        self.stdin.write_all(line.as_bytes()).await?;
        self.stdin.flush().await?;
        Ok(())
    }

    pub async fn receive(&mut self, request: &str, within: Duration) -> Result<String> {
        let name = self.child.name.clone();
        let line = match timeout(within, self.lines.next_line()).await {
            Ok(line) => line?,
            Err(_) => bail!("{name} did not respond to {request:?} in {within:?}"),
        };
        let Some(line) = line else {
            // It closed its output, so its exit status follows shortly.
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.child.check()?;
            bail!("{name} closed its output");
        };
        let Some(response) = line.strip_prefix("ok") else {
            bail!("{name}, request {request:?}: {line}");
        };
        ensure!(response.is_empty() || response.starts_with(' '), "{line}");
        Ok(response.trim_start().into())
    }
}

/// Finds a program in `PATH`, or where Debian puts servers.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let more = ["/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(more)
        .map(|directory| directory.join(program))
        .find(|file| file.is_file())
}

/// Runs a command that must succeed, and returns its output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}
