//! The policy that restricts what jobs may do on a node.

use std::path::PathBuf;

/// What jobs may do on a node. By default they may only send HTTP requests to other machines.
///
/// Anyone with the cluster secret or an admin ticket can create jobs. Give all voters the same
/// rules: the leader rejects jobs whose commands it does not allow, and a worker skips jobs that it
/// does not allow.
///
/// The methods correspond to `--allow-commands`, `--command-user`, `--allow-local-calls`,
/// `--job-secrets` and `--on-failure` of `once serve`.
///
/// ```
/// use raft_once::{JobRules, Network};
///
/// let rules = JobRules::new().programs(["/usr/local/bin/report"]);
/// let builder = Network::builder("orders").job_rules(rules);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobRules {
    commands: AllowedCommands,
    #[doc(hidden)]
    pub user: Option<String>,
    /// Lowers the limits on concurrent executions and notifications, if file descriptors are scarce.
    #[doc(hidden)]
    pub concurrency_max: Option<usize>,
    pub(crate) local_calls: bool,
    pub(crate) secrets: Option<PathBuf>,
    pub(crate) failure_url: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum AllowedCommands {
    #[default]
    None,
    Listed(Vec<String>),
    All,
}

impl JobRules {
    /// Creates rules that allow neither commands nor requests to this machine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows these programs, with any arguments. A job must name a program exactly as listed, so
    /// use absolute paths. Allowing a program that runs others, such as a shell, allows everything.
    #[must_use]
    pub fn programs(mut self, programs: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let programs = programs.into_iter().map(Into::into);
        self.commands = AllowedCommands::Listed(programs.collect());
        self
    }

    /// Allows all commands. Combine this with [`run_as`](Self::run_as), or else a job can read the
    /// cluster secret and all of this node's data.
    #[must_use]
    pub fn all_commands(mut self) -> Self {
        self.commands = AllowedCommands::All;
        self
    }

    /// Runs commands as this user, which requires root.
    ///
    /// Before a job starts a command, all open files of this process are marked close-on-exec, so
    /// that the command inherits none of them.
    #[must_use]
    pub fn run_as(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// Allows requests to this machine and to link-local addresses. These include cloud metadata
    /// services, which hand credentials to any local process.
    #[must_use]
    pub fn local_calls(mut self) -> Self {
        self.local_calls = true;
        self
    }

    /// Allows jobs to send the contents of files in this directory as headers: `{"file": "name"}`.
    #[must_use]
    pub fn secrets(mut self, dir: impl Into<PathBuf>) -> Self {
        self.secrets = Some(dir.into());
        self
    }

    /// Sets the URL to which the worker sends a JSON notification when a job has failed permanently
    /// or was missed. Slack and Mattermost display its `text` field. It is the fallback for jobs
    /// and namespaces without `onFailure`.
    #[must_use]
    pub fn on_failure(mut self, url: impl Into<String>) -> Self {
        self.failure_url = Some(url.into());
        self
    }

    pub(crate) fn allows(&self, program: &str) -> bool {
        match &self.commands {
            AllowedCommands::None => false,
            AllowedCommands::Listed(programs) => programs.iter().any(|allowed| allowed == program),
            AllowedCommands::All => true,
        }
    }

    /// Returns the allowed programs, or `*` if all are allowed.
    #[cfg(feature = "jobs")]
    pub(crate) fn programs_allowed(&self) -> Vec<String> {
        match &self.commands {
            AllowedCommands::None => Vec::new(),
            AllowedCommands::Listed(programs) => programs.clone(),
            AllowedCommands::All => vec!["*".into()],
        }
    }
}
