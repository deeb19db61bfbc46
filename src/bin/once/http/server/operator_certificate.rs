//! The certificate that the operator provides, reloaded when its files change.
//!
//! The files are polled and compared by content. That also notices a replaced symbolic link, which
//! is how Kubernetes and certbot renew a certificate.

use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use raft_once::internal::{crypto, lock};
use rustls::sign::CertifiedKey;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use x509_parser::prelude::{X509Version, parse_x509_certificate};

use crate::error::CliError;
use crate::files::secret_file;
use crate::http::metrics::HttpMetrics;
use crate::http::pem;

/// The maximum size of a file with certificates or a key.
pub(crate) const PEM_BYTES_MAX: u64 = 64 * 1024;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct OperatorCertificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: Mutex<Chain>,
}

/// A certificate chain and its key.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) certified: Arc<CertifiedKey>,
    /// When each certificate is valid, leaf first.
    periods: Vec<RangeInclusive<Timestamp>>,
}

impl Chain {
    fn expires_at(&self) -> Timestamp {
        let ends = self.periods.iter().map(|period| *period.end());
        ends.min().unwrap_or(Timestamp::MAX)
    }

    /// Returns the index of the first certificate that is not valid at `now`, and the reason.
    ///
    /// The index is also the number of valid certificates before it, counted from the leaf. Clients
    /// need the leaf, but may find a path to their root that avoids the rest of the chain.
    fn first_invalid(&self, now: Timestamp) -> Option<(usize, String)> {
        let mut periods = self.periods.iter().enumerate();
        let (index, period) = periods.find(|(_, period)| !period.contains(&now))?;

        let number = index + 1;
        let reason = if now > *period.end() {
            format!(
                "certificate {number} of the chain expired at {}",
                period.end()
            )
        } else {
            format!(
                "certificate {number} of the chain is not valid before {}",
                period.start()
            )
        };
        Some((index, reason))
    }
}

impl OperatorCertificate {
    pub(crate) fn load(chain_file: &Path, key_file: &Path) -> Result<Arc<Self>, CliError> {
        Ok(Arc::new(Self {
            current: Mutex::new(read(chain_file, key_file)?),
            chain_file: chain_file.into(),
            key_file: key_file.into(),
        }))
    }

    pub(crate) fn current(&self) -> Arc<CertifiedKey> {
        lock(&self.current).certified.clone()
    }

    /// Reloads the files forever. While they are unusable, the last good certificate stays in use.
    pub(crate) async fn keep_current(self: &Arc<Self>, metrics: &HttpMetrics) -> ! {
        let expiry = metrics.certificate_expiry();
        let mut last_error = None;
        let mut logged_error = None;
        let mut logged_invalid = None;

        loop {
            let current = lock(&self.current).clone();
            expiry.set(current.expires_at().as_second() as f64);

            let invalid = current.first_invalid(Timestamp::now());
            if invalid != logged_invalid
                && let Some((_, reason)) = &invalid
            {
                tracing::warn!(reason, "serving an invalid HTTP certificate: renew it");
            }
            logged_invalid = invalid;

            sleep(POLL_INTERVAL).await;
            let this = self.clone();
            let reloaded = spawn_blocking(move || this.reload()).await;
            let error = reloaded.ok().and_then(Result::err);

            // Log an error once, when it occurs for the second time in a row. An error that lasts
            // for one poll is normal, because the two files cannot be replaced atomically.
            if error == last_error && error != logged_error {
                if let Some(error) = &error {
                    tracing::warn!(error, "still serving the previous HTTP certificate");
                }
                logged_error.clone_from(&error);
            }
            last_error = error;
        }
    }

    /// Reads the files, and serves their certificate from now on if it has changed.
    fn reload(&self) -> Result<(), String> {
        let chain = read(&self.chain_file, &self.key_file).map_err(|error| error.message)?;
        let mut current = lock(&self.current);
        let now = Timestamp::now();

        // A chain with an invalid certificate never replaces a valid chain. It replaces an invalid
        // one if it starts with at least as many valid certificates.
        if let Some((valid_count, reason)) = chain.first_invalid(now) {
            let is_worse = match current.first_invalid(now) {
                Some((current_valid_count, _)) => valid_count < current_valid_count,
                None => true,
            };
            if is_worse {
                return Err(format!("{}: {reason}", self.chain_file.display()));
            }
        }

        if chain.certified.cert != current.certified.cert {
            *current = chain;
            tracing::info!("reloaded the HTTP certificate");
        }
        Ok(())
    }
}

fn read(chain_file: &Path, key_file: &Path) -> Result<Chain, CliError> {
    // Reading one byte beyond the limit lets `parse` recognize a file that is too long.
    let mut chain = Vec::new();
    File::open(chain_file)
        .and_then(|file| file.take(PEM_BYTES_MAX + 1).read_to_end(&mut chain))
        .map_err(|error| CliError::unreadable(chain_file, &error))?;
    let key = secret_file::read_bytes(key_file, PEM_BYTES_MAX)?;

    parse(&chain, &key).map_err(|reason| {
        CliError::usage(format!(
            "the certificate in {} and the key in {} cannot be used: {reason}",
            chain_file.display(),
            key_file.display()
        ))
    })
}

/// Parses a chain, leaf first, and its key from PEM. Both may be the same text.
pub(crate) fn parse(chain: &[u8], key: &[u8]) -> Result<Chain, String> {
    if chain.len() as u64 > PEM_BYTES_MAX {
        return Err("the chain exceeds 64 KiB: leave out the certificates of other issuers".into());
    }

    let chain = pem::certificates(chain)?;
    if chain.is_empty() {
        let reason = "expected certificates in PEM format: convert DER with `openssl x509 -inform \
                      der`, and PKCS #12 with `openssl pkcs12 -nodes`";
        return Err(reason.into());
    }

    let periods = chain
        .iter()
        .enumerate()
        .map(|(index, der)| validity(index, der));
    let periods = periods.collect::<Result<_, _>>()?;

    let key = pem::private_key(key)?.ok_or(
        "expected an unencrypted private key in PEM format: convert DER with `openssl pkey -inform \
         der`",
    )?;
    let key = crypto::provider().key_provider.load_private_key(key);
    // ring needs an ECDSA key's public half in the file, which Java omits.
    let key = key.map_err(|_| {
        "the key is not supported: use RSA with 2,048 to 4,096 bits (not RSA-PSS), ECDSA with \
         P-256 or P-384, or Ed25519. If it is such an ECDSA key, as keytool writes it, repair it \
         with `openssl ec -in KEY -out NEW -param_enc named_curve -conv_form uncompressed`"
    })?;

    let certified = Arc::new(CertifiedKey::new(chain, key));
    match certified.keys_match() {
        Ok(()) => Ok(Chain { certified, periods }),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err("the key must belong to the first certificate of the chain".into())
        }
        Err(error) => Err(format!("the first certificate is not supported ({error})")),
    }
}

/// Checks the certificate at `index` of a chain, and returns when it is valid.
fn validity(index: usize, der: &[u8]) -> Result<RangeInclusive<Timestamp>, String> {
    let Ok((_, certificate)) = parse_x509_certificate(der) else {
        return Err(format!("certificate {} of the chain is corrupt", index + 1));
    };

    if index == 0 && certificate.version() != X509Version::V3 {
        let reason = "the certificate has no extensions: issue it with a subjectAltName, which \
                      `openssl x509 -req` takes from -extfile";
        return Err(reason.into());
    }

    let period = certificate.validity();
    let [start, end] = [period.not_before, period.not_after]
        .map(|time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX));
    Ok(start..=end)
}
