//! What the holder of a ticket may do, and for how long.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::codec::{Decode, Encode, versioned};
use crate::id::{GroupId, GroupKind};

const SCOPE_VERSION: u8 = 1;

/// The longest name of a ticket and the longest namespace in one, in bytes.
const NAME_BYTES_MAX: usize = 64;
const NAMESPACE_BYTES_MAX: usize = 256;

/// Why there is no such ticket.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// A ticket cannot have this name.
    #[error("the name of a ticket has 1 to 64 letters, digits, '.', '_' and '-'")]
    Name,
    /// A ticket cannot be for this namespace.
    #[error("the namespace of a ticket has 1 to 256 bytes")]
    Namespace,
}

debug_is_display!(ScopeError);

/// What a ticket allows. Each one includes those before it.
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
        let all = [Self::Read, Self::Run, Self::Admin];
        let found = all.into_iter().find(|one| one.to_string() == text);
        found.ok_or_else(|| "use read, run or admin".into())
    }
}

/// What the holder of a [`Ticket`](crate::Ticket) may do. The voters check it.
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
    may: Permission,
    namespace: Option<String>,
    expires_at_ms: Option<u64>,
}

impl TicketScope {
    /// A scope with this permission, called after it.
    pub fn new(may: Permission) -> Self {
        Self {
            name: may.to_string(),
            may,
            namespace: None,
            expires_at_ms: None,
        }
    }

    /// For programs that only look.
    pub fn read() -> Self {
        Self::new(Permission::Read)
    }

    /// For applications.
    pub fn run() -> Self {
        Self::new(Permission::Run)
    }

    /// For operators.
    pub fn admin() -> Self {
        Self::new(Permission::Admin)
    }

    /// The name by which the ticket is listed and revoked, and which the history shows: 1 to 64
    /// letters, digits, `.`, `_` and `-`.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Only the tasks, leases and jobs of this namespace: no cells, no maps, no voters.
    #[must_use]
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// The voters refuse the ticket from then on, by their own clocks.
    #[must_use]
    pub fn expires_at(mut self, at: SystemTime) -> Self {
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.expires_at_ms = Some(since.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// The name of the ticket.
    pub fn ticket_name(&self) -> &str {
        &self.name
    }

    /// Returns the namespace to which the ticket is limited.
    #[cfg(feature = "cli")]
    #[doc(hidden)]
    pub fn only_namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// When the ticket expires, if it does.
    pub fn expiry(&self) -> Option<SystemTime> {
        let ms = self.expires_at_ms?;
        UNIX_EPOCH.checked_add(Duration::from_millis(ms))
    }

    /// For how long the ticket is good. `None`: for ever.
    pub(crate) fn time_left(&self, now_ms: u64) -> Option<Duration> {
        let left = self.expires_at_ms?.saturating_sub(now_ms);
        Some(Duration::from_millis(left))
    }

    pub(crate) fn check(&self) -> Result<(), ScopeError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_name = (1..=NAME_BYTES_MAX).contains(&self.name.len());
        if !is_name || !self.name.bytes().all(is_allowed) {
            return Err(ScopeError::Name);
        }
        let length = self.namespace.as_ref().map(String::len);
        if length.is_none_or(|length| (1..=NAMESPACE_BYTES_MAX).contains(&length)) {
            Ok(())
        } else {
            Err(ScopeError::Namespace)
        }
    }

    /// Whether the ticket allows `needs` with what a group holds.
    #[doc(hidden)]
    pub fn allows(&self, needs: Permission, group: GroupId) -> Result<(), Denied> {
        // Jobs hold credentials, and run with the rights of the voters.
        let needs = match group.kind() {
            GroupKind::Jobs => Permission::Admin,
            _ => needs,
        };
        let is_inside = self.namespace.as_ref().is_none_or(|namespace| {
            let of = [GroupId::of_tasks, GroupId::of_jobs, GroupId::of_leases];
            of.iter().any(|of| of(namespace) == group)
        });
        if is_inside {
            self.allows_permission(needs)
        } else {
            Err(Denied::Namespace)
        }
    }

    /// Whether the ticket allows `needs` with the whole cluster.
    pub(crate) fn allows_everywhere(&self, needs: Permission) -> Result<(), Denied> {
        match self.namespace {
            None => self.allows_permission(needs),
            Some(_) => Err(Denied::Namespace),
        }
    }

    fn allows_permission(&self, needs: Permission) -> Result<(), Denied> {
        if needs <= self.may {
            Ok(())
        } else {
            Err(Denied::Permission(needs))
        }
    }
}

// The key of the ticket is made from these bytes.
versioned!(SCOPE_VERSION: TicketScope);

/// What the ticket allows, in words.
impl fmt::Display for TicketScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.may.fmt(f)?;
        match &self.namespace {
            Some(namespace) => write!(f, " in {}", namespace.escape_debug()),
            None => Ok(()),
        }
    }
}

/// Why the ticket of this node does not allow something. Nothing was done.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// It needs a ticket that allows more.
    #[error(
        "permission denied: this needs a ticket with `--may {0}`; create one with `once ticket` on \
         a host that has the cluster secret"
    )]
    Permission(Permission),
    /// The ticket is for one namespace, and this is outside of it.
    #[error(
        "the ticket is for another namespace: use a ticket for this namespace, or a ticket \
         without --namespace"
    )]
    Namespace,
}

debug_is_display!(Denied);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_of_a_namespace_ends_at_its_border() {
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
    fn impossible_names_are_refused() {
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

    /// A fixture kept for ever: the keys of tickets come from these bytes.
    #[test]
    fn bytes_of_a_scope_never_change() {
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
