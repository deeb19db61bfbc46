//! Describes a failed HTTP call for the job's history. reqwest's own message omits the cause, so
//! this walks the error chain to its root, and adds a remedy to common TLS errors.

use std::error::Error;
use std::io;

/// Describes a request error by its root cause.
pub(super) fn describe_error(error: &reqwest::Error) -> String {
    let mut cause: &(dyn Error + 'static) = error;
    loop {
        if let Some(message) = tls_error(cause).and_then(describe_tls_error) {
            return format!("cannot connect: {message}");
        }
        match cause.source() {
            Some(inner) => cause = inner,
            None => break,
        }
    }

    let summary = if error.is_connect() {
        "cannot connect"
    } else {
        "the call failed"
    };
    format!("{summary}: {cause}")
}

/// Extracts a TLS error from any number of `io::Error` wrappers, which do not expose it as their
/// `source`.
fn tls_error<'a>(cause: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    match cause.downcast_ref::<io::Error>() {
        Some(io) => tls_error(io.get_ref()?),
        None => cause.downcast_ref(),
    }
}

/// Describes the common TLS errors, with a remedy where there is one.
fn describe_tls_error(error: &rustls::Error) -> Option<&'static str> {
    use rustls::CertificateError::*;
    use rustls::Error::*;
    Some(match error {
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "this machine does not trust the CA of the server's certificate: add it to the CA \
             certificates of the machine"
        }
        InvalidCertificate(Expired | ExpiredContext { .. }) => {
            "the server's certificate has expired"
        }
        InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            "the server's certificate is not valid yet: check the clock of this machine"
        }
        InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "the server's certificate does not match the host name in the URL"
        }
        InvalidCertificate(Revoked) => "the server's certificate was revoked",
        InvalidMessage(_) => {
            "the server does not speak TLS on this port: use http, or another port"
        }
        _ => return None,
    })
}
