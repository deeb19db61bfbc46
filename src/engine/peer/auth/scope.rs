//! Authorization: the permissions, namespace and expiry of a ticket.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::codec::{Decode, Encode, versioned};
use crate::id::{GroupId, GroupKind};

const SCOPE_VERSION: u8 = 1;

/// The longest ticket name and the longest namespace, in bytes.
const NAME_BYTES_MAX: usize = 64;
const NAMESPACE_BYTES_MAX: usize = 256;

/// Why a [`TicketScope`] is invalid.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// The ticket name is invalid.
    #[error("a ticket name must be 1 to 64 letters, digits, '.', '_' or '-'")]
    Name,
    /// The namespace is empty or too long.
    #[error("a ticket's namespace must be 1 to 256 bytes")]
    Namespace,
}

debug_is_display!(ScopeError);

/// What a ticket allows. Each permission includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Permission {
    /// Read cells, maps, tasks and leases.
    Read,
    /// Also decide cells, hold leases, and create, claim and finish tasks: for applications.
    Run,
    /// Also delete, reset and resolve tasks, use jobs, make backups, change voters and revoke
    /// tickets: for operators.
    Admin,
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Run => "run",
            Self::Admin => "admin",
        })
    }
}

impl FromStr for Permission {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Read, Self::Run, Self::Admin]
            .into_iter()
            .find(|permission| permission.to_string() == text)
            .ok_or_else(|| "use read, run or admin".into())
    }
}

/// What the holder of a [`Ticket`](crate::Ticket) may do. The voters enforce it.
///
/// ```
/// use std::time::{Duration, SystemTime};
/// use raft_once::{Network, TicketScope};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let network = Network::new("demo").await?;
/// let in_30_days = SystemTime::now() + Duration::from_secs(30 * 24 * 60 * 60);
/// let scope = TicketScope::run().name("web").namespace("shop").expires_at(in_30_days);
/// let ticket = network.ticket_for(scope)?;
/// assert_eq!(ticket.scope().to_string(), "run in shop");
/// # network.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TicketScope {
    name: String,
    permission: Permission,
    namespace: Option<String>,
    expires_at_ms: Option<u64>,
}

impl TicketScope {
    /// Creates a scope with this permission. The ticket name defaults to the permission's name.
    pub fn new(permission: Permission) -> Self {
        Self {
            name: permission.to_string(),
            permission,
            namespace: None,
            expires_at_ms: None,
        }
    }

    /// Creates a scope with [`Permission::Read`], for read-only clients.
    pub fn read() -> Self {
        Self::new(Permission::Read)
    }

    /// Creates a scope with [`Permission::Run`], for applications.
    pub fn run() -> Self {
        Self::new(Permission::Run)
    }

    /// Creates a scope with [`Permission::Admin`], for operators.
    pub fn admin() -> Self {
        Self::new(Permission::Admin)
    }

    /// Sets the name under which the ticket is listed, revoked and shown in the history: 1 to 64
    /// letters, digits, `.`, `_` and `-`.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Restricts the ticket to the tasks, leases and jobs of one namespace. It then has no access
    /// to cells, maps or voters.
    #[must_use]
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sets when the ticket expires, as measured by the voters' clocks.
    #[must_use]
    pub fn expires_at(mut self, at: SystemTime) -> Self {
        let since_epoch = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.expires_at_ms = Some(since_epoch.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// Returns the ticket's name.
    pub fn ticket_name(&self) -> &str {
        &self.name
    }

    /// Returns the namespace to which the ticket is limited.
    #[doc(hidden)]
    pub fn only_namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// Returns when the ticket expires, or `None` if it never does.
    pub fn expiry(&self) -> Option<SystemTime> {
        let ms = self.expires_at_ms?;
        UNIX_EPOCH.checked_add(Duration::from_millis(ms))
    }

    /// Returns the time until the ticket expires, or `None` if it never does.
    pub(crate) fn time_left(&self, now_ms: u64) -> Option<Duration> {
        let remaining_ms = self.expires_at_ms?.saturating_sub(now_ms);
        Some(Duration::from_millis(remaining_ms))
    }

    pub(crate) fn check(&self) -> Result<(), ScopeError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let has_valid_length = (1..=NAME_BYTES_MAX).contains(&self.name.len());
        if !has_valid_length || !self.name.bytes().all(is_allowed) {
            return Err(ScopeError::Name);
        }

        if let Some(namespace) = &self.namespace
            && !(1..=NAMESPACE_BYTES_MAX).contains(&namespace.len())
        {
            return Err(ScopeError::Namespace);
        }
        Ok(())
    }

    /// Checks that the ticket grants `required` on `group`.
    #[doc(hidden)]
    pub fn allows(&self, required: Permission, group: GroupId) -> Result<(), Denied> {
        // Jobs contain credentials and run with the voters' privileges, so even reading them
        // requires admin.
        let required = match group.kind() {
            GroupKind::Jobs => Permission::Admin,
            _ => required,
        };

        let is_in_namespace = self.namespace.as_ref().is_none_or(|namespace| {
            group == GroupId::of_tasks(namespace)
                || group == GroupId::of_jobs(namespace)
                || group == GroupId::of_leases(namespace)
        });
        if is_in_namespace {
            self.allows_permission(required)
        } else {
            Err(Denied::Namespace)
        }
    }

    /// Checks that the ticket grants `required` on the whole cluster.
    pub(crate) fn allows_everywhere(&self, required: Permission) -> Result<(), Denied> {
        match self.namespace {
            None => self.allows_permission(required),
            Some(_) => Err(Denied::Namespace),
        }
    }

    fn allows_permission(&self, required: Permission) -> Result<(), Denied> {
        (required <= self.permission).ok_or(Denied::Permission(required))
    }
}

// The ticket's key is derived from this encoding, so it must not change.
versioned!(SCOPE_VERSION: TicketScope);

/// Formats the permission and namespace, for example `run in shop`.
impl fmt::Display for TicketScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.permission.fmt(f)?;
        match &self.namespace {
            Some(namespace) => write!(f, " in {}", namespace.escape_debug()),
            None => Ok(()),
        }
    }
}

/// Why this node's ticket does not allow an operation. The operation had no effect.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The operation requires this permission.
    #[error(
        "permission denied: this needs a ticket with `--may {0}`; create one with `once ticket` on \
         a host that has the cluster secret"
    )]
    Permission(Permission),
    /// The ticket is restricted to a namespace, and the operation is outside it.
    #[error(
        "the ticket is for another namespace; use a ticket for this namespace, or one without \
         --namespace"
    )]
    Namespace,
}

debug_is_display!(Denied);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaced_scope_denies_everything_outside_it() {
        let scope = TicketScope::run().namespace("shop");
        let (tasks, jobs) = (GroupId::of_tasks("shop"), GroupId::of_jobs("shop"));
        assert_eq!(scope.allows(Permission::Run, tasks), Ok(()));
        let leases = GroupId::of_leases("shop");
        assert_eq!(scope.allows(Permission::Run, leases), Ok(()));
        let needs_admin = Err(Denied::Permission(Permission::Admin));
        assert_eq!(scope.allows(Permission::Admin, tasks), needs_admin);
        assert_eq!(scope.allows(Permission::Read, jobs), needs_admin);
        for outside in [GroupId::of_tasks("bank"), GroupId::of_once("seed", "u64")] {
            let denied = scope.allows(Permission::Read, outside);
            assert_eq!(denied, Err(Denied::Namespace));
        }
        let denied = scope.allows_everywhere(Permission::Read);
        assert_eq!(denied, Err(Denied::Namespace));
        let admin = TicketScope::admin().namespace("shop");
        assert_eq!(admin.allows(Permission::Admin, jobs), Ok(()));
        assert!(admin.allows_everywhere(Permission::Admin).is_err());
    }

    #[test]
    fn invalid_names_are_rejected() {
        let named = |name: &str| TicketScope::run().name(name).check();
        assert_eq!(named("web-1.eu_w"), Ok(()));
        for name in ["", "a b", "a\n", "\u{202e}a", &"n".repeat(65)] {
            assert_eq!(named(name), Err(ScopeError::Name), "{name:?}");
        }
        let in_namespace = |name: &str| TicketScope::run().namespace(name).check();
        assert_eq!(in_namespace(&"n".repeat(256)), Ok(()));
        assert_eq!(in_namespace(""), Err(ScopeError::Namespace));
        assert_eq!(in_namespace(&"n".repeat(257)), Err(ScopeError::Namespace));
    }

    /// Golden bytes: ticket keys are derived from them.
    #[test]
    fn scope_encoding_is_stable() {
        let at = UNIX_EPOCH + Duration::from_secs(1);
        let scope = TicketScope::admin()
            .name("ops")
            .namespace("shop")
            .expires_at(at);
        let bytes = [
            &[1, 3],
            b"ops".as_slice(),
            &[2, 1, 4],
            b"shop",
            &[1, 251, 232, 3],
        ]
        .concat();
        assert_eq!(scope.encode(), bytes);
        assert_eq!(TicketScope::decode(&bytes), Ok(scope));
    }
}
