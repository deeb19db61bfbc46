//! The cluster secret, and the keys derived from it.
//!
//! Every key comes from BLAKE3's key derivation function, with its own context string and
//! length-prefixed inputs. Changing either would lock out existing nodes and tickets.

use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// The minimum size of a secret, in bits.
pub(crate) const SECRET_BITS_MIN: usize = 128;

/// The minimum size of a secret, in bytes.
const SECRET_BYTES_MIN: usize = SECRET_BITS_MIN / 8;

/// Why a string or byte slice is not a valid [`Secret`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The secret is too short to withstand guessing.
    #[error(
        "the secret is too short: it has at most {bits} bits and needs {bits_min}; \
         make one with `once secret` or Secret::generate()"
    )]
    TooShort {
        /// The most entropy that a secret of this length can have, in bits.
        bits: usize,
        /// The required minimum, in bits.
        bits_min: usize,
    },
    /// The secret is a short pattern repeated.
    #[error(
        "the secret is easy to guess, because it repeats its first {bytes} bytes; \
         make one with `once secret` or Secret::generate()"
    )]
    Repeated {
        /// The length of the pattern, in bytes.
        bytes: usize,
    },
    /// The text begins with a byte-order mark. Keeping it and dropping it give different keys.
    #[error(
        "the secret begins with a byte-order mark, which an editor has added: save it as UTF-8 \
         without one. If a cluster already runs with this file, first rotate its secret on 0.1.8"
    )]
    ByteOrderMark,
}

debug_is_display!(SecretError);

/// The secret that all nodes of a cluster share. It has at least 128 bits.
///
/// A process with the secret can read, write and vote. Keep it in a file or an environment
/// variable, never in a command-line argument, which other users can see. All voter keys are
/// derived from it, so a node needs only the voter list and the secret.
///
/// A string of 32 or more hexadecimal digits (an even number) is decoded to bytes. Any other string
/// is used as is, after trimming surrounding whitespace, unless it begins with a byte-order mark.
///
/// ```
/// use raft_once::Secret;
///
/// let secret = Secret::generate();
/// assert_eq!(secret.to_hex().parse::<Secret>()?, secret);
/// assert_eq!(format!("{secret:?}"), "Secret(..)");
///
/// let error = Secret::try_from("too short").unwrap_err();
/// assert!(error.to_string().contains("Secret::generate()"));
/// # Ok::<(), raft_once::SecretError>(())
/// ```
#[derive(Clone)]
pub struct Secret {
    /// Invariant: at least `SECRET_BYTES_MIN` bytes, and not a repetition of a shorter pattern.
    bytes: Vec<u8>,
}

impl Secret {
    /// Generates a secret of 32 random bytes.
    pub fn generate() -> Self {
        Self {
            bytes: rand::random::<[u8; 32]>().to_vec(),
        }
    }

    /// Returns the secret as hexadecimal digits, for storing in a file or environment variable.
    ///
    /// This exposes the secret. Parsing the result yields the same secret.
    pub fn to_hex(&self) -> String {
        HEXLOWER.encode(&self.bytes)
    }

    /// Derives the seed of the named voter's Ed25519 key.
    pub(crate) fn voter_key_seed(&self, network: &str, voter: &str) -> [u8; 32] {
        let parts = [&*self.bytes, network.as_bytes(), voter.as_bytes()];
        blake3::derive_key("raft-once voter key v1", &length_prefixed(&parts))
    }

    /// Derives the seed of the Ed25519 CA key that certifies the voters' API to a Kubernetes API
    /// server.
    #[doc(hidden)]
    pub fn api_authority_seed(&self, network: &str) -> [u8; 32] {
        self.cluster_key("raft-once API authority v1", network)
    }

    /// Derives the key with which voters prove to each other that they hold the secret.
    pub(crate) fn voter_proof_key(&self, network: &str) -> [u8; 32] {
        self.cluster_key("raft-once voter admission key v1", network)
    }

    /// Derives the key of observers that hold the secret. Ticket keys are derived from it in turn.
    pub(crate) fn observer_key(&self, network: &str) -> [u8; 32] {
        self.cluster_key("raft-once observer key v1", network)
    }

    /// Derives the key of tickets with this encoded scope. It reveals neither the secret, a voter's
    /// key, nor the key of another scope.
    pub(crate) fn ticket_key(&self, network: &str, scope: &[u8]) -> [u8; 32] {
        ticket_key(&self.observer_key(network), scope)
    }

    /// Derives the key that a whole cluster uses for the purpose that `context` names.
    fn cluster_key(&self, context: &str, network: &str) -> [u8; 32] {
        let parts = [&*self.bytes, network.as_bytes()];
        blake3::derive_key(context, &length_prefixed(&parts))
    }
}

/// Derives the key of tickets with this encoded scope from the cluster's observer key.
pub(crate) fn ticket_key(observer_key: &[u8; 32], scope: &[u8]) -> [u8; 32] {
    let parts = length_prefixed(&[observer_key, scope]);
    blake3::derive_key("raft-once ticket key v1", &parts)
}

/// Concatenates the parts, each prefixed with its length, so that different lists never yield the
/// same bytes.
pub(crate) fn length_prefixed(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    bytes
}

impl TryFrom<&[u8]> for Secret {
    type Error = SecretError;

    /// Creates a secret from exactly these bytes.
    ///
    /// # Errors
    ///
    /// Returns [`SecretError`] if there are fewer than 16 bytes or they repeat a shorter pattern.
    fn try_from(bytes: &[u8]) -> Result<Self, SecretError> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(too_short(bytes.len() * 8));
        }

        // Require the pattern to fit at least twice. Random bytes practically never match over half
        // their length, but a one-byte overlap matches once in 256 times. A pattern that is itself
        // long enough for a secret may repeat.
        let period_max = (bytes.len() / 2).min(SECRET_BYTES_MIN - 1);
        let repeats = |period: &usize| bytes[*period..] == bytes[..bytes.len() - period];
        if let Some(length) = (1..=period_max).find(repeats) {
            return Err(SecretError::Repeated { bytes: length });
        }

        let bytes = bytes.to_vec();
        Ok(Self { bytes })
    }
}

impl TryFrom<&str> for Secret {
    type Error = SecretError;

    /// Parses a secret as described for [`Secret`].
    ///
    /// # Errors
    ///
    /// Returns [`SecretError`] if it has fewer than 128 bits or repeats a shorter pattern.
    fn try_from(text: &str) -> Result<Self, SecretError> {
        let text = text.trim();
        if text.starts_with('\u{feff}') {
            return Err(SecretError::ByteOrderMark);
        }
        if !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Self::try_from(text.as_bytes());
        }

        // A hex digit carries only four bits, even if an odd count keeps the string from being
        // decoded.
        let bits = text.len() * 4;
        if bits < SECRET_BITS_MIN {
            return Err(too_short(bits));
        }

        match HEXLOWER_PERMISSIVE.decode(text.as_bytes()) {
            Ok(bytes) => Self::try_from(&*bytes),
            // An odd number of digits.
            Err(_) => Self::try_from(text.as_bytes()),
        }
    }
}

impl TryFrom<String> for Secret {
    type Error = SecretError;

    /// Parses a secret as described for [`Secret`].
    ///
    /// # Errors
    ///
    /// Returns [`SecretError`] if it has fewer than 128 bits or repeats a shorter pattern.
    fn try_from(text: String) -> Result<Self, SecretError> {
        Self::try_from(text.as_str())
    }
}

/// Lets a [`Secret`] be passed where a fallible conversion into one is expected.
impl From<!> for SecretError {
    fn from(never: !) -> Self {
        match never {}
    }
}

impl FromStr for Secret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        Self::try_from(text)
    }
}

fn too_short(bits: usize) -> SecretError {
    SecretError::TooShort {
        bits,
        bits_min: SECRET_BITS_MIN,
    }
}

/// Compares in constant time, by way of `blake3::Hash`.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        blake3::hash(&self.bytes) == blake3::hash(&other.bytes)
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: [u8; 32]) -> String {
        crate::UniqueId::from_bytes(bytes).to_string()
    }

    /// Golden values: different keys would lock out every node.
    #[test]
    fn derived_keys_are_stable() {
        let secret = Secret::try_from("correct horse battery").unwrap();
        assert_eq!(
            hex(secret.voter_key_seed("orders", "a")),
            "44f9f59482f441a22ded7e720e400e101a97d642823ed2b27700f06a3b104cb5"
        );
        assert_eq!(
            hex(secret.voter_key_seed("orders", "b")),
            "42d7c065318ecaa81921f6335f78bff58f3cffd0ea4a65081ed68786b19bed4c"
        );
        assert_eq!(
            hex(secret.voter_proof_key("orders")),
            "a1ace2163bfb9628d52eec9da7fed33236ca83b39a3fb8a4e67cdff7519bcf04"
        );
        assert_eq!(
            hex(secret.observer_key("orders")),
            "933d24cbd923d4d7a200891cb4851242277eec857b930f0f745d3b6c96cbb7b0"
        );
    }

    #[test]
    fn keys_depend_on_input_boundaries() {
        let secret = Secret::try_from("correct horse battery").unwrap();
        assert_ne!(
            secret.voter_key_seed("ab", "c"),
            secret.voter_key_seed("a", "bc")
        );
        let longer = Secret::try_from("correct horse batteryab").unwrap();
        assert_ne!(secret.observer_key("abab"), longer.observer_key("ab"));
    }

    #[test]
    fn hex_string_is_decoded_to_bytes() {
        let bytes: Vec<u8> = (0..32).collect();
        let secret = Secret::try_from(&*bytes).unwrap();
        assert_eq!(Secret::try_from(secret.to_hex()).unwrap(), secret);
        assert_eq!(
            Secret::try_from(secret.to_hex().to_uppercase()).unwrap(),
            secret
        );
        assert_eq!(
            Secret::try_from(format!("  {}\r\n", secret.to_hex())).unwrap(),
            secret
        );
        let text = Secret::try_from("0123456789abcdef0123456789abcde!").unwrap();
        assert_eq!(
            text,
            Secret::try_from(b"0123456789abcdef0123456789abcde!".as_slice()).unwrap()
        );
        let odd = "0123456789abcdef0123456789abcdef0";
        assert_eq!(
            Secret::try_from(odd).unwrap(),
            Secret::try_from(odd.as_bytes()).unwrap()
        );
    }

    #[test]
    fn short_secret_is_rejected_with_advice() {
        let too_short = |bits| {
            Err(SecretError::TooShort {
                bits,
                bits_min: 128,
            })
        };
        assert_eq!(Secret::try_from(""), too_short(0));
        assert_eq!(Secret::try_from("fifteen letters"), too_short(120));
        assert_eq!(Secret::try_from("   fifteen letters\n"), too_short(120));
        assert_eq!(Secret::try_from([7_u8; 15].as_slice()), too_short(120));
        // 31 digits are 31 bytes, but only 124 bits.
        assert_eq!(
            Secret::try_from("0123456789abcdef0123456789abcde"),
            too_short(124)
        );
        let text = Secret::try_from("").unwrap_err().to_string();
        assert!(text.contains("at most 0 bits and needs 128"), "{text}");
        assert!(text.contains("Secret::generate()"), "{text}");
        assert!(Secret::try_from("sixteen letters!").is_ok());
    }

    #[test]
    fn repeated_pattern_is_rejected() {
        let repeated = |bytes| Err(SecretError::Repeated { bytes });
        assert_eq!(Secret::try_from("zzzzzzzzzzzzzzzzz"), repeated(1));
        assert_eq!(Secret::try_from("passwordpassword"), repeated(8));
        assert_eq!(Secret::try_from("00".repeat(32)), repeated(1));
        assert_eq!(Secret::try_from("xyz".repeat(6) + "x"), repeated(3));
        assert_eq!(Secret::try_from([1; 16].as_slice()), repeated(1));
        // The last byte equals the first, which random bytes often do.
        assert!(Secret::try_from("zbcdefghijklmnoz").is_ok());
    }

    #[test]
    fn generated_secrets_differ_and_debug_is_redacted() {
        let (first, second) = (Secret::generate(), Secret::generate());
        assert_ne!(first, second);
        assert_eq!(first.to_hex().len(), 64);
        assert_eq!(format!("{first:?}"), "Secret(..)");
    }
}
