//! Decides whether the API port serves plain HTTP to other hosts.
//!
//! Neither choice is a safe default: one lets tickets cross the network unencrypted, and the other
//! fails clients that run unattended. A voter that other hosts can reach therefore does not
//! start until the operator has chosen.
//!
//! The setting has no flag, because the previous release must start with it after a rollback.

use super::ServeArgs;
use crate::error::CliError;
use crate::output::console;

const VARIABLE: &str = "ONCE_HTTP_PLAIN";

/// What a client that is not on loopback gets if it does not use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlainHttp {
    Allow,
    Refuse,
}

impl PlainHttp {
    pub(super) fn choose(args: &ServeArgs) -> Result<Self, CliError> {
        let configured = Self::from_env()?;

        // An operator who provides a certificate wants credentials to be encrypted.
        if args.http_cert_file.is_some() {
            if configured == Some(Self::Allow) {
                let text = format!(
                    "{VARIABLE}=allow has no effect: with --http-cert-file, other hosts must use \
                     HTTPS"
                );
                console::note(text);
            }
            return Ok(Self::Refuse);
        }

        match (configured, args.exposed_http()) {
            (Some(choice), _) => Ok(choice),
            (None, None) => Ok(Self::Allow),
            (None, Some(addr)) => Err(CliError::usage(format!(
                "other hosts can reach the HTTP API at {addr}, and plain HTTP would expose their \
                 tickets: to serve them only HTTPS, pass --http-cert-file and --http-key-file, or \
                 set {VARIABLE}=refuse for a self-signed certificate. If they use http:// on a \
                 network that you trust, set {VARIABLE}=allow"
            ))),
        }
    }

    /// Reads the setting. An empty variable counts as unset, like those of the flags.
    fn from_env() -> Result<Option<Self>, CliError> {
        let value = std::env::var_os(VARIABLE).unwrap_or_default();

        match value.to_string_lossy().trim() {
            "" => Ok(None),
            "allow" => Ok(Some(Self::Allow)),
            "refuse" => Ok(Some(Self::Refuse)),
            other => Err(CliError::usage(format!(
                "{VARIABLE} is {other:?}: set it to allow or refuse"
            ))),
        }
    }
}
