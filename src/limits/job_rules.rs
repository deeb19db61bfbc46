//! What jobs may do on a node.

use std::path::PathBuf;

/// What jobs may do on a node. By default they may call other machines by HTTP, and nothing else.
///
/// Everybody who has the secret or an admin ticket can create jobs. Give all voters the same rules:
/// the leader refuses jobs with commands that it does not allow, and a worker skips jobs that it
/// does not allow.
///
/// ```
/// use raft_once::{JobRules, Network};
///
/// let rules = JobRules::new().programs(["/usr/local/bin/report"]);
/// let builder = Network::builder("orders").job_rules(rules);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobRules {
    commands: Commands,
    #[doc(hidden)]
    pub user: Option<String>,
    pub(crate) local_calls: bool,
    pub(crate) secrets: Option<PathBuf>,
    pub(crate) failure_url: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Commands {
    #[default]
    None,
    These(Vec<String>),
    All,
}

impl JobRules {
    /// No commands, no calls to this machine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows these programs, with any arguments. A job names a program exactly as this list does:
    /// use absolute paths. A program that runs others, such as a shell, allows everything.
    #[must_use]
    pub fn programs(mut self, programs: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let programs = programs.into_iter().map(Into::into);
        self.commands = Commands::These(programs.collect());
        self
    }

    /// Allows all commands. Together with [`run_as`](Self::run_as), or a job can read the secret of
    /// the cluster and all data of this node.
    #[must_use]
    pub fn all_commands(mut self) -> Self {
        self.commands = Commands::All;
        self
    }

    /// Commands run as this user. Only root can do that.
    ///
    /// Before a job starts a command, all open files of this process become close-on-exec, so that
    /// the command gets none of them.
    #[must_use]
    pub fn run_as(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// Allows calls to this machine and to link-local addresses, such as the metadata service of a
    /// cloud, which gives credentials to every process that asks.
    #[must_use]
    pub fn local_calls(mut self) -> Self {
        self.local_calls = true;
        self
    }

    /// Jobs may send the content of files in this folder as headers: `{"file": "name"}`.
    #[must_use]
    pub fn secrets(mut self, folder: impl Into<PathBuf>) -> Self {
        self.secrets = Some(folder.into());
        self
    }

    /// When a job has failed for good, or was missed, the worker sends a JSON to this URL. Slack and
    /// Mattermost show its `text`. It is the fallback for jobs and namespaces without `onFailure`.
    #[must_use]
    pub fn on_failure(mut self, url: impl Into<String>) -> Self {
        self.failure_url = Some(url.into());
        self
    }

    pub(crate) fn allows(&self, program: &str) -> bool {
        match &self.commands {
            Commands::None => false,
            Commands::These(programs) => programs.iter().any(|known| known == program),
            Commands::All => true,
        }
    }

    /// The programs that commands may run, or `*` for all.
    #[cfg(feature = "jobs")]
    pub(crate) fn programs_allowed(&self) -> Vec<String> {
        match &self.commands {
            Commands::None => Vec::new(),
            Commands::These(programs) => programs.clone(),
            Commands::All => vec!["*".into()],
        }
    }
}
