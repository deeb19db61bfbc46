//! Reads certificates and keys from PEM files, as tools and editors write them.
//!
//! rustls's reader works by lines and skips what it does not recognize. It thus loses a certificate
//! that `cat` has joined to the previous line, and the chain fails only at a client. Here every
//! block is either decoded or reported.

use data_encoding::BASE64;
use encoding_rs::UTF_8;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

struct Block {
    label: String,
    base64: String,
}

impl Block {
    fn decode(&self) -> Result<Vec<u8>, String> {
        let der = BASE64.decode(self.base64.as_bytes());
        der.map_err(|_| format!("a block labeled {:?} is not valid base64", self.label))
    }
}

/// Returns the certificates in the order of the file. Keys and parameters are skipped.
pub(super) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut certificates = Vec::new();
    for block in blocks(file)? {
        match &*block.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => certificates.push(block.decode()?.into()),
            // OpenSSL appends its trust settings to the certificate, so they must be cut off.
            "TRUSTED CERTIFICATE" => {
                let der = block.decode()?;
                let parsed = x509_parser::parse_x509_certificate(&der);
                let trailer_bytes = parsed.map_or(0, |(trailer, _)| trailer.len());
                certificates.push(der[..der.len() - trailer_bytes].to_vec().into());
            }
            "PKCS7" | "CMS" => {
                return Err("convert the PKCS #7 bundle with `openssl pkcs7 -print_certs`".into());
            }
            _ => {}
        }
    }
    Ok(certificates)
}

/// Returns the first private key, or `None` if there is none.
pub(super) fn private_key(file: &[u8]) -> Result<Option<PrivateKeyDer<'static>>, String> {
    let mut blocks = blocks(file)?.into_iter();
    let Some(block) = blocks.find(|block| block.label.ends_with("PRIVATE KEY")) else {
        return Ok(None);
    };

    // The older formats mark encryption with a header.
    if block.label.starts_with("ENCRYPTED") || block.base64.starts_with("Proc-Type:") {
        return Err("the key is encrypted: decrypt it with `openssl pkey -in KEY -out NEW`".into());
    }

    Ok(Some(match &*block.label {
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(block.decode()?.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(block.decode()?.into()),
        _ => PrivateKeyDer::Pkcs8(block.decode()?.into()),
    }))
}

/// Splits a file into its blocks. Text outside of them is ignored, in whatever encoding.
fn blocks(file: &[u8]) -> Result<Vec<Block>, String> {
    let (decoded, ..) = UTF_8.decode(file);
    let lines = decoded
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n");

    let blocks = text.split(BEGIN).skip(1).map(|block| {
        let (label, rest) = block.split_once("-----")?;
        let (body, _) = rest.split_once(&format!("{END}{label}-----"))?;
        Some(Block {
            label: label.into(),
            base64: body.split_whitespace().collect(),
        })
    });

    // A block without its END line is `None`. One without its BEGIN line is not found at all, and
    // shows only as a surplus END line.
    match blocks.collect::<Option<Vec<_>>>() {
        Some(blocks) if blocks.len() == text.matches(END).count() => Ok(blocks),
        _ => Err("a PEM block lacks its BEGIN or END line: copy the file again".into()),
    }
}
