//! A cluster of four processes decides one `Once<String>`, and keeps it through crashes.
//!
//! ```console
//! $ cargo run --example cluster
//! ```
//!
//! The program starts three voters and an observer, each in its own process. All four race to write
//! one cell. Then the program kills the leader with SIGKILL and restarts it, kills two voters, and
//! finally kills and restarts all processes. It prints what each node sees. If a step fails, it
//! prints what it expected and what it saw, and exits with 1.
//!
//! To capture the library's log as well:
//!
//! ```console
//! $ RUST_LOG=raft_once=info,openraft=warn cargo run --example cluster 2> log
//! ```
//!
//! Start reading at `node.rs`, which shows how a program uses the library. The steps are in
//! `steps.rs`. For each node, the program runs itself as a child process (`process.rs`) and sends
//! it requests over standard input (`protocol.rs`).

mod cluster;
mod node;
mod process;
mod protocol;
mod screen;
mod steps;

use std::process::ExitCode;
use std::time::Duration;

use screen::Screen;

/// All steps take less than a third of this.
const TIME_LIMIT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    match node::Role::from_args(std::env::args().skip(1)) {
        Ok(None) => runtime.block_on(run_steps()),
        Ok(Some(role)) => runtime.block_on(node::run(role)),
        Err(reason) => {
            eprintln!("{reason}; run this program without arguments");
            ExitCode::from(2)
        }
    }
}

/// Runs the steps, and removes their processes and files before it returns.
async fn run_steps() -> ExitCode {
    let screen = Screen::new();
    let result = tokio::select! {
        done = tokio::time::timeout(TIME_LIMIT, steps::run(&screen)) => done.unwrap_or_else(|_| {
            Err(format!("expected all steps to finish within {TIME_LIMIT:?}"))
        }),
        _ = tokio::signal::ctrl_c() => Err("interrupted".to_string()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            screen.failed(&reason);
            ExitCode::FAILURE
        }
    }
}
