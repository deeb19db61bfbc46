//! The API token, which is read from an operator's file or generated on first use.

use std::path::Path;

use raft_once::Secret;

use crate::error::CliError;
use crate::files::secret_file;

const TOKEN_BYTES_MAX: u64 = 1_024;

/// The hash of the API token, or of another bearer credential. Comparing hashes takes constant
/// time.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Token(blake3::Hash);

impl Token {
    pub(super) fn new(token: &str) -> Self {
        Self(blake3::hash(token.as_bytes()))
    }

    pub(crate) fn read(path: &Path) -> Result<Self, CliError> {
        Self::parse(&secret_file::read(path, TOKEN_BYTES_MAX)?, path)
    }

    fn parse(text: &str, path: &Path) -> Result<Self, CliError> {
        let token = text.trim();

        // The token grants full access, so it must be as strong as a cluster secret.
        let is_strong = Secret::try_from(token.as_bytes()).is_ok();
        let is_printable = token.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_strong || !is_printable {
            return Err(CliError::usage(format!(
                "the token in {} is easy to guess: it must be at least 16 bytes of printable \
                 ASCII, without spaces or repetition; generate one with `once secret`",
                path.display()
            )));
        }

        Ok(Self::new(token))
    }

    /// Loads the token from `path`, generating the file if it does not exist.
    pub(crate) fn load_or_generate(path: &Path) -> Result<Self, CliError> {
        if !path.exists() {
            secret_file::write_new(path, &Secret::generate().to_hex())?;
        }
        Self::parse(&secret_file::read_generated(path, TOKEN_BYTES_MAX)?, path)
    }
}
