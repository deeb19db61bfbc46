//! The API port serves the operator's certificate, and reloads it.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::http_voter::HttpVoter;
use crate::support::once::Lab;
use crate::support::wait::until;

const OPTIONS: &str = "--http-cert-file chain.pem --http-key-file key.pem";

/// Writes `NAME.root`, and `NAME.chain` and `NAME.key` for voter.example. Only the chain has the
/// intermediate certificate.
fn issue(lab: &Lab, name: &str) {
    let authority = |role: &str| {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params
            .distinguished_name
            .push(DnType::CommonName, format!("{name} {role}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params, KeyPair::generate().unwrap())
    };
    let ((root, root_key), (middle, middle_key)) = (authority("root"), authority("intermediate"));
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let middle_pem = middle
        .signed_by(&middle_key, &Issuer::new(root, root_key))
        .unwrap()
        .pem();
    let (leaf, key) = (
        CertificateParams::new(["voter.example".into()]),
        KeyPair::generate().unwrap(),
    );
    let leaf = leaf
        .unwrap()
        .signed_by(&key, &Issuer::new(middle, middle_key));
    // As an editor on Windows saves it.
    let chain = format!("\u{feff}{}{middle_pem}", leaf.unwrap().pem()).replace('\n', "\r\n");
    fs::write(lab.path(&format!("{name}.root")), root_pem).unwrap();
    fs::write(lab.path(&format!("{name}.chain")), chain).unwrap();
    lab.write_private(&format!("{name}.key"), &key.serialize_pem());
}

#[apply(test_case!)]
#[requires(CURL)]
fn certificate_is_replaced_when_both_files_match_and_kubeconfig_keeps_its_own() {
    let files = Lab::new();
    issue(&files, "old");
    issue(&files, "new");
    let dir = files.path("").display().to_string();
    let setup = format!("ln -s {dir}/old.chain chain.pem; ln -s {dir}/old.key key.pem");
    let voter = HttpVoter::start(&setup, OPTIONS);
    let verifies = |host: &str, root: &str| {
        let line = format!(
            "curl -sf --noproxy '*' --cacert {root} --connect-to ::{} https://{host}/well.svg",
            voter.api
        );
        voter.lab().script(&line).code == Some(0)
    };
    let has_root = |name: &str| verifies("voter.example", &format!("{dir}/{name}.root"));
    assert!(has_root("old") && !has_root("new"));
    assert!(verifies("once", "data/http.tls"));

    voter
        .lab()
        .script(&format!("ln -sf {dir}/new.chain chain.pem"))
        .expect(0);
    until("the mismatch is logged", || {
        voter.has_logged("the key must belong to the first")
    });
    assert!(has_root("old"));
    voter
        .lab()
        .script(&format!("ln -sf {dir}/new.key key.pem"))
        .expect(0);
    until("the new certificate is served", || has_root("new"));
}

#[apply(test_case!)]
fn unusable_files_stop_the_start_with_their_reason() {
    let lab = Lab::new();
    issue(&lab, "a");
    issue(&lab, "b");
    lab.script("cp a.key open.key; chmod 644 open.key; cp a.root root.key; chmod 600 root.key")
        .expect(0);
    for (options, reason) in [
        ("a.chain --http-key-file b.key", "the key must belong"),
        ("a.key --http-key-file a.key", "expected certificates"),
        (
            "a.chain --http-key-file root.key",
            "expected an unencrypted private key",
        ),
        ("a.chain --http-key-file open.key", "chmod 600"),
        ("missing --http-key-file a.key", "missing"),
        ("a.chain", "--http-key-file"),
    ] {
        let serve = "serve --voters a=127.0.0.1:0 --http 127.0.0.1:0 --http-cert-file";
        let refused = lab.once(&format!("{serve} {options}"));
        assert!(refused.err.contains(reason), "{options}: {}", refused.err);
        refused.expect(64);
    }
}
