//! The token of the API: in a file that the operator names, or one that the first start makes.

use std::path::Path;

use raft_once::Secret;

use crate::error::Problem;
use crate::files::secret_file;

/// The longest file of a token, in bytes.
const TOKEN_BYTES_MAX: u64 = 1_024;

/// What a client has to know. By its hash, so that it is compared in constant time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Token(blake3::Hash);

impl Token {
    pub(super) fn of(token: &str) -> Self {
        Self(blake3::hash(token.as_bytes()))
    }

    pub(crate) fn read(path: &Path) -> Result<Self, Problem> {
        Self::parse(&secret_file::read(path, TOKEN_BYTES_MAX)?, path)
    }

    fn parse(text: &str, path: &Path) -> Result<Self, Problem> {
        let token = text.trim();
        // What is no secret for a cluster is none for one of its doors.
        let is_good = Secret::try_from(token.as_bytes()).is_ok();
        if !is_good || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Problem::usage(format!(
                "the token in {} is easy to guess: it needs 16 bytes at least, all printable ASCII \
                 without spaces, and no repetition; `once secret` makes a good one",
                path.display()
            )));
        }
        Ok(Self::of(token))
    }

    /// Reads the file, or makes it with a new token.
    pub(crate) fn read_or_make(path: &Path) -> Result<Self, Problem> {
        if !path.exists() {
            secret_file::write_new(path, &Secret::generate().to_hex())?;
        }
        Self::parse(&secret_file::read_own(path, TOKEN_BYTES_MAX)?, path)
    }
}
