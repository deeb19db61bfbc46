//! The certificate that the operator provides, reloaded when its files change.
//!
//! The files are polled and compared by content. That also notices a replaced symbolic link, which
//! is how Kubernetes and certbot renew a certificate.

use std::convert::Infallible;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_once::internal::{crypto, lock};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::error::CliError;
use crate::files::secret_file;

/// The maximum size of a file with certificates or a key.
pub(super) const PEM_BYTES_MAX: u64 = 64 * 1024;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct OperatorCertificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: Mutex<Arc<CertifiedKey>>,
}

impl OperatorCertificate {
    pub(crate) fn load(chain_file: &Path, key_file: &Path) -> Result<Arc<Self>, CliError> {
        Ok(Arc::new(Self {
            current: Mutex::new(read(chain_file, key_file)?),
            chain_file: chain_file.into(),
            key_file: key_file.into(),
        }))
    }

    pub(super) fn current(&self) -> Arc<CertifiedKey> {
        lock(&self.current).clone()
    }

    /// Reloads the files forever. While they are unusable, the last good certificate stays in use.
    pub(crate) async fn keep_current(self: &Arc<Self>) -> Infallible {
        let (mut last_error, mut logged_error) = (None, None);
        loop {
            sleep(POLL_INTERVAL).await;
            let this = self.clone();
            let reloaded = spawn_blocking(move || this.reload()).await;
            let error = reloaded.ok().and_then(Result::err).map(|it| it.message);
            // An error that lasts for one poll is normal, because two files cannot change together.
            if error == last_error && error != logged_error {
                if let Some(error) = &error {
                    tracing::warn!(error, "still serving the previous HTTP certificate");
                }
                logged_error.clone_from(&error);
            }
            last_error = error;
        }
    }

    fn reload(&self) -> Result<(), CliError> {
        let certificate = read(&self.chain_file, &self.key_file)?;
        let mut current = lock(&self.current);
        if certificate.cert != current.cert {
            *current = certificate;
            tracing::info!("reloaded the HTTP certificate");
        }
        Ok(())
    }
}

fn read(chain_file: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, CliError> {
    let mut chain = String::new();
    File::open(chain_file)
        .and_then(|file| file.take(PEM_BYTES_MAX).read_to_string(&mut chain))
        .map_err(|error| CliError::unreadable(chain_file, &error))?;
    let key = secret_file::read(key_file, PEM_BYTES_MAX)?;
    parse(&chain, &key).map_err(|reason| {
        CliError::usage(format!(
            "the certificate in {} and the key in {} cannot be used: {reason}",
            chain_file.display(),
            key_file.display()
        ))
    })
}

/// Parses a chain, leaf first, and its key from PEM. Other sections are ignored, so both may be the
/// same text.
pub(super) fn parse(chain: &str, key: &str) -> Result<Arc<CertifiedKey>, String> {
    let [chain, key] = [chain, key].map(|text| text.trim_start_matches('\u{feff}').as_bytes());
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or("expected certificates in PEM format")?;
    let key = PrivateKeyDer::from_pem_slice(key);
    let key = key.map_err(|_| "expected an unencrypted private key in PEM format")?;
    match CertifiedKey::from_der(chain, key, &crypto::provider()) {
        Ok(certified) => Ok(certified.into()),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err("the key must belong to the first certificate of the chain".into())
        }
        Err(error) => Err(error.to_string()),
    }
}
