//! Configures a node from the `RAFT_ONCE_*` environment variables.

use std::str::FromStr;

use super::NetworkBuilder;
use crate::engine::peer::advice::BOOTSTRAP_ID_FORM;
use crate::engine::peer::voter_list::DEFAULT_NETWORK;
use crate::engine::peer::{ConfiguredBy, EmptyDisk, Ticket};
#[cfg(unix)]
use crate::engine::storage::permissions;
use crate::engine::transport::RelayUrl;
use crate::id::NodeId;
use crate::node::{Network, NetworkError};
use crate::text;

const VOTERS: &str = "RAFT_ONCE_VOTERS";
const NAME: &str = "RAFT_ONCE_NAME";
const SECRET_FILE: &str = "RAFT_ONCE_SECRET_FILE";
const OTHER_SECRET_FILE: &str = "RAFT_ONCE_OTHER_SECRET_FILE";
const TICKET: &str = "RAFT_ONCE_TICKET";
const TICKET_FILE: &str = "RAFT_ONCE_TICKET_FILE";
const ROUND_TRIP_MS: &str = "RAFT_ONCE_ROUND_TRIP_MS";
const DATA_DIR: &str = "RAFT_ONCE_DATA_DIR";
const EMPTY_DISK: &str = "RAFT_ONCE_EMPTY_DISK";
const BOOTSTRAP: &str = "RAFT_ONCE_BOOTSTRAP";
const BIND: &str = "RAFT_ONCE_BIND";
const NETWORK: &str = "RAFT_ONCE_NETWORK";
const RELAY: &str = "RAFT_ONCE_RELAY";

const VOTERS_EXAMPLE: &str = "list the voters as a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400";

pub(super) fn builder() -> Result<NetworkBuilder, NetworkError> {
    configure(process_variable, host_name())
}

fn process_variable(variable: &str) -> Option<String> {
    std::env::var(variable).ok()
}

/// Fails if the environment names a cluster, which a node of [`Network::new`] would not join.
pub(in crate::node) fn require_no_cluster() -> Result<(), NetworkError> {
    let variables = Variables(process_variable);
    let is_set = |variable: &&str| variables.get(variable).is_some();
    let Some(variable) = [VOTERS, TICKET, TICKET_FILE].into_iter().find(is_set) else {
        return Ok(());
    };

    let reason = format!(
        "it names a cluster, but Network::new starts a separate one in memory, where this process \
         would decide alone: call Network::from_env instead, or run a test with \
         `env -u {variable}`"
    );
    Err(invalid(variable, reason))
}

/// Returns the relay for a node that joins with a ticket.
pub(super) fn relay() -> Result<Option<RelayUrl>, NetworkError> {
    Variables(process_variable).relay()
}

fn invalid(variable: &'static str, reason: impl ToString) -> NetworkError {
    let reason = reason.to_string();
    NetworkError::Environment { variable, reason }
}

/// Reads environment variables. Empty ones count as unset, because templates often cannot omit a
/// variable.
struct Variables<F>(F);

impl<F: Fn(&str) -> Option<String>> Variables<F> {
    fn get(&self, variable: &str) -> Option<String> {
        (self.0)(variable).filter(|value| !value.trim().is_empty())
    }

    fn require(&self, variable: &'static str, remedy: &str) -> Result<String, NetworkError> {
        let missing = || invalid(variable, format!("it is not set: {remedy}"));
        self.get(variable).ok_or_else(missing)
    }

    fn parse<T>(
        &self,
        variable: &'static str,
        expected: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Option<T>, NetworkError> {
        let malformed = || invalid(variable, format!("expected {expected}"));
        let parse = |value: String| parse(value.trim()).ok_or_else(malformed);
        self.get(variable).map(parse).transpose()
    }

    fn relay(&self) -> Result<Option<RelayUrl>, NetworkError> {
        let parsed = self.get(RELAY).map(|url| url.parse()).transpose();
        parsed.map_err(|reason| invalid(RELAY, reason))
    }

    /// Returns the trimmed contents of the file that `variable` names.
    fn credential(&self, variable: &'static str) -> Result<Option<String>, NetworkError> {
        let Some(file) = self.get(variable) else {
            return Ok(None);
        };

        let bytes =
            std::fs::read(&file).map_err(|error| invalid(variable, format!("{file}: {error}")))?;
        warn_if_readable_by_others(&file);

        // A secret keeps its byte-order mark, which its parser refuses.
        let contents = match variable {
            TICKET_FILE => text::decode(&bytes),
            _ => String::from_utf8(bytes).ok(),
        };
        let malformed = || {
            invalid(
                variable,
                format!("{file}: not valid UTF-8; save it as UTF-8"),
            )
        };
        Ok(Some(contents.ok_or_else(malformed)?.trim().into()))
    }

    fn ticket(&self) -> Result<Option<Ticket>, NetworkError> {
        let (variable, text) = match (self.get(TICKET), self.credential(TICKET_FILE)?) {
            (None, None) => return Ok(None),
            (Some(text), None) => (TICKET, text),
            (None, Some(text)) => (TICKET_FILE, text),
            (Some(_), Some(_)) => {
                return Err(invalid(
                    TICKET,
                    format!("{TICKET_FILE} is also set: use only one of them"),
                ));
            }
        };

        text.parse()
            .map(Some)
            .map_err(|error| invalid(variable, error))
    }
}

fn from_str<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

fn parse_voters(voter_list: &str) -> Result<Vec<(&str, &str)>, NetworkError> {
    let voters = voter_list.split(',').map(|voter| {
        let parts = voter.trim().split_once('=');
        let parts = parts.filter(|(name, addr)| !name.is_empty() && addr.contains(':'));
        parts.ok_or_else(|| {
            invalid(
                VOTERS,
                format!("{voter:?} is not a valid voter: {VOTERS_EXAMPLE}"),
            )
        })
    });
    voters.collect()
}

/// Builds the configuration. All replicas may share one environment, so each reads only the
/// variables that its role needs.
fn configure(
    lookup: impl Fn(&str) -> Option<String>,
    host: Option<String>,
) -> Result<NetworkBuilder, NetworkError> {
    let variables = Variables(lookup);
    let voter_list = variables.get(VOTERS);
    let voters = voter_list.as_deref().map(parse_voters).transpose()?;
    let name = variables.get(NAME).or(host);
    let is_voter = voters
        .iter()
        .flatten()
        .any(|(voter, _)| Some(*voter) == name.as_deref());
    let relay = variables.relay()?.map(Ok);

    if !is_voter && let Some(ticket) = variables.ticket()? {
        tracing::info!(
            name,
            "this replica is not a voter, so it joins with its ticket"
        );
        return Ok(NetworkBuilder {
            relay,
            ..NetworkBuilder::from_ticket(ticket)
        });
    }

    let Some(voters) = voters else {
        let reason = format!("it is not set: {VOTERS_EXAMPLE}, or set {TICKET_FILE}");
        return Err(invalid(VOTERS, reason));
    };
    let name = match name {
        Some(name) => name,
        None => variables.require(NAME, "this machine has no host name, so name this replica")?,
    };

    let network = variables.get(NETWORK).unwrap_or(DEFAULT_NETWORK.into());
    let mut builder = Network::builder(network).voters(voters).name(&name);
    builder.relay = relay;
    builder.settings.configured_by = ConfiguredBy::Environment;

    if is_voter {
        let dir = variables.require(DATA_DIR, "a voter needs a directory for its data")?;
        builder = builder.data_dir(dir);
        builder.bind = variables.parse(BIND, "an address such as 0.0.0.0:7400", from_str)?;
        if let Some(ms) = variables.parse(ROUND_TRIP_MS, "milliseconds, such as 80", from_str)? {
            builder = builder.round_trip_ms(ms);
        }
        builder.empty_disk = variables.parse(EMPTY_DISK, EmptyDisk::NAMES, EmptyDisk::from_name)?;
        builder.settings.bootstrap_id =
            variables.parse(BOOTSTRAP, BOOTSTRAP_ID_FORM, NodeId::from_hex)?;
    } else {
        tracing::info!(
            name,
            voters = voter_list,
            "this replica is not a voter, so it runs as an observer"
        );
    }

    if let Some(secret) = variables.credential(SECRET_FILE)? {
        builder = builder.secret(secret.as_str());
    }
    if let Some(secret) = variables.credential(OTHER_SECRET_FILE)? {
        builder = builder.other_secret(secret.as_str());
    }
    Ok(builder)
}

/// Warns about a credential file that other users can read. The `once` command rejects such a file,
/// but the library only warns, because Kubernetes mounts secrets with these permissions by default.
#[cfg(unix)]
fn warn_if_readable_by_others(file: &str) {
    if std::fs::metadata(file).is_ok_and(|metadata| permissions::is_open_to_others(&metadata)) {
        tracing::warn!(
            file,
            "other users can read a credential of this cluster: run `chmod 600` on this file; in \
             Kubernetes, set `defaultMode: 0440` and an `fsGroup`"
        );
    }
}

#[cfg(not(unix))]
fn warn_if_readable_by_others(_: &str) {}

#[cfg(unix)]
fn host_name() -> Option<String> {
    let system = rustix::system::uname();
    let name = system.nodename().to_str().ok()?;
    Some(name.to_owned()).filter(|name| !name.is_empty())
}

#[cfg(not(unix))]
fn host_name() -> Option<String> {
    std::env::var("HOSTNAME")
        .ok()
        .filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULTS: [(&str, &str); 3] = [
        (
            VOTERS,
            "a=127.0.0.1:7400, b=127.0.0.2:7400,c=127.0.0.3:7400",
        ),
        (DATA_DIR, "/tmp/data"),
        (BIND, "127.0.0.1:0"),
    ];

    fn configured(overrides: &[(&str, &str)], host: &str) -> Result<String, NetworkError> {
        let lookup = |variable: &str| {
            let mut variables = overrides.iter().chain(&DEFAULTS);
            let entry = variables.find(|(name, _)| *name == variable);
            entry.map(|(_, value)| value.to_string())
        };
        let host = Some(host.to_owned()).filter(|host| !host.is_empty());
        Ok(format!("{:?}", configure(lookup, host)?))
    }

    #[test]
    fn listed_replica_is_voter_and_others_are_observers() {
        let voter = configured(&[], "b").unwrap();
        assert!(
            voter.contains("/tmp/data") && voter.contains("127.0.0.1:0"),
            "{voter}"
        );
        let named = configured(&[(NAME, "a")], "web-7").unwrap();
        assert!(named.contains("/tmp/data"), "{named}");
        let observer = configured(&[], "web-7").unwrap();
        assert!(!observer.contains("/tmp/data"), "{observer}");
        assert!(observer.contains("web-7"), "{observer}");
    }

    #[test]
    fn ticket_is_for_replicas_that_are_not_listed() {
        let cluster = Network::builder("orders").voters([("a", "127.0.0.1:7400")]);
        let ticket = cluster.secret("a secret of the tests").ticket().unwrap();
        let text = ticket.to_string();
        for (overrides, host, joins) in [
            (&[(TICKET, &*text), (VOTERS, "")][..], "", true),
            (&[(TICKET, &text)], "web-7", true),
            (&[(TICKET, &text)], "a", false),
        ] {
            let node = configured(overrides, host).unwrap();
            assert_eq!(!node.contains("joins_with: None"), joins, "{node}");
            assert_eq!(node.contains("/tmp/data"), !joins, "{node}");
        }
    }

    #[test]
    fn voter_takes_the_round_trip_and_a_second_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "the next secret of the tests\n").unwrap();
        let path = file.path().to_str().unwrap();
        let node = configured(&[(OTHER_SECRET_FILE, path), (ROUND_TRIP_MS, "80")], "a").unwrap();
        assert!(node.contains("other_secret: Some(Ok("), "{node}");
        assert!(node.contains("heartbeat_ms: 320"), "{node}");
    }

    #[test]
    fn only_a_voter_reads_the_setting_for_an_empty_disk() {
        for (value, parsed) in [
            ("", "None"),
            ("wait", "Some(Wait)"),
            (" rejoin\n", "Some(Rejoin)"),
        ] {
            let node = configured(&[(EMPTY_DISK, value)], "a").unwrap();
            assert!(node.contains(&format!("empty_disk: {parsed}")), "{node}");
        }

        let error = configured(&[(EMPTY_DISK, "join")], "a").unwrap_err();
        assert_eq!(
            error.to_string(),
            "RAFT_ONCE_EMPTY_DISK: expected bootstrap, wait or rejoin"
        );
        assert!(configured(&[(EMPTY_DISK, "join")], "web-7").is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_voter_names_the_variable_that_starts_its_cluster() {
        let builder = |id: &str| {
            // The address exists only on the simulated network.
            let lookup = |variable: &str| match variable {
                VOTERS => Some("a=192.0.2.1:7400".into()),
                DATA_DIR => Some("simulated".into()),
                BOOTSTRAP => Some(id.to_owned()),
                _ => None,
            };
            let builder = configure(lookup, Some("a".into())).unwrap();
            builder.secret("a secret of the tests")
        };

        let mut cluster = crate::testing::sim_cluster::SimCluster::new(1);
        let waiting = cluster.start_with('a', builder("")).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let advice = waiting.status().waiting_for;
        let step = advice.split_once("run `once init`, or set RAFT_ONCE_BOOTSTRAP=");
        let (_, rest) = step.expect(&advice);

        cluster.kill('a');
        cluster.start_with('a', builder(&rest[..16])).await.unwrap();
        cluster.ready('a').await;
    }

    #[test]
    fn only_a_voter_reads_the_id_of_the_first_start() {
        let node = configured(&[(BOOTSTRAP, "00000000000000ff\n")], "a").unwrap();
        assert!(
            node.contains("bootstrap_id: Some(00000000000000ff)"),
            "{node}"
        );

        for value in ["true", "1", "0000000000000000"] {
            let error = configured(&[(BOOTSTRAP, value)], "a").unwrap_err();
            assert!(
                error
                    .to_string()
                    .starts_with("RAFT_ONCE_BOOTSTRAP: expected")
            );
            assert!(configured(&[(BOOTSTRAP, value)], "web-7").is_ok());
        }
    }

    #[test]
    fn voters_and_observers_take_the_relay() {
        for host in ["a", "web-7"] {
            let node = configured(&[(RELAY, "https://relay.test")], host).unwrap();
            assert!(node.contains("relay.test"), "{node}");
            let node = configured(&[(RELAY, "")], host).unwrap();
            assert!(node.contains("relay: None"), "{node}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn world_readable_secret_is_accepted_with_warning() {
        use std::fs::{self, File, Permissions};
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().unwrap();
        let (secret, log) = (dir.path().join("secret"), dir.path().join("log"));
        fs::write(&secret, "a secret of the tests").unwrap();
        for (mode, is_open) in [(0o600, false), (0o644, true)] {
            fs::set_permissions(&secret, Permissions::from_mode(mode)).unwrap();
            let subscriber = tracing_subscriber::fmt().with_writer(File::create(&log).unwrap());
            tracing::subscriber::with_default(subscriber.finish(), || {
                configured(&[(SECRET_FILE, secret.to_str().unwrap())], "a").unwrap();
            });
            let output = fs::read_to_string(&log).unwrap();
            assert_eq!(output.contains("chmod 600"), is_open, "{mode:o}: {output}");
        }
    }

    #[test]
    fn error_names_the_variable() {
        for (overrides, host, variable) in [
            (&[(VOTERS, " ")], "a", VOTERS),
            (&[(VOTERS, "a=1,b")], "a", VOTERS),
            (&[(DATA_DIR, "")], "a", DATA_DIR),
            (&[(BIND, "7400")], "a", BIND),
            (&[(RELAY, "relay.test")], "web-7", RELAY),
            (&[(SECRET_FILE, "/no/such/file")], "a", SECRET_FILE),
            (
                &[(OTHER_SECRET_FILE, "/no/such/file")],
                "a",
                OTHER_SECRET_FILE,
            ),
            (&[(TICKET, "once")], "web-7", TICKET),
            (&[(TICKET_FILE, "/no/such/file")], "web-7", TICKET_FILE),
            (&[(ROUND_TRIP_MS, "80ms")], "a", ROUND_TRIP_MS),
            (&[(NAME, "")], "", NAME),
        ] {
            let error = configured(overrides, host).unwrap_err().to_string();
            assert!(error.starts_with(variable), "{variable}: {error}");
        }
    }
}
