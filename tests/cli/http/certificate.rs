//! The API port serves the operator's certificate, and reloads it.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use crate::support::once::Lab;
use crate::support::wait::until;
use crate::voter::Voter;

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
    let voter = Voter::with_http_after(&setup, OPTIONS);
    let verifies = |host: &str, root: &str| {
        let line = format!(
            "curl -sf --noproxy '*' --cacert {root} --connect-to ::{} https://{host}/well.svg",
            voter.api()
        );
        voter.lab.script(&line).code == Some(0)
    };
    let has_root = |name: &str| verifies("voter.example", &format!("{dir}/{name}.root"));
    assert!(has_root("old") && !has_root("new"));
    assert!(verifies("once", "data/http.tls"));

    voter
        .lab
        .script(&format!("ln -sf {dir}/new.chain chain.pem"))
        .expect(0);
    until("the mismatch is logged", || {
        voter.has_logged("the key must belong to the first")
    });
    assert!(has_root("old"));
    voter
        .lab
        .script(&format!("ln -sf {dir}/new.key key.pem"))
        .expect(0);
    until("the new certificate is served", || has_root("new"));
}

/// Runs in a network namespace, in which loopback also has an address that is not a loopback one.
#[cfg(target_os = "linux")]
const PLAIN_AND_TLS_REQUESTS: &str = r#"
ip link set lo up; ip addr add 192.0.2.1/32 dev lo
once serve --http "$1:7402" --http-cert-file a.chain --http-key-file a.key 2> log & voter=$!
once page > /dev/null
for url in http://127.0.0.1 http://192.0.2.1 https://192.0.2.1; do
    curl -sk --noproxy '*' -o /dev/null -w '%{http_code} ' $url:7402/well.svg
done
kill -9 $voter
"#;

#[cfg(target_os = "linux")]
#[apply(test_case!)]
#[requires(CURL, NETWORK_NAMESPACES, IPV6)]
fn plain_http_is_served_only_on_loopback() {
    // On the second address, IPv4 clients have IPv4-mapped addresses. A setting from the time
    // before the certificate does not weaken it.
    for (address, plain) in [("0.0.0.0", ""), ("[::]", "allow")] {
        let lab = Lab::new();
        issue(&lab, "a");
        lab.write_private("requests", PLAIN_AND_TLS_REQUESTS);

        let statuses = lab.script(&format!(
            "ONCE_HTTP_PLAIN={plain} unshare --net sh requests '{address}'"
        ));
        assert_eq!(statuses.expect(0), "200 400 200 ", "{address}");
    }
}

/// Shell commands that write `chain.pem` and `key.pem` from `a.chain` and `a.key`, as tools do.
const USABLE_FILES: [&str; 5] = [
    // The leaf lacks its final newline.
    r#"printf %s "$(openssl x509 -in plain)" > chain.pem; sed 1,/END/d plain >> chain.pem"#,
    // `openssl pkcs12 -nodes` writes names in Latin-1.
    r"printf 'friendlyName: M\374ller\n' | cat - plain a.key > key.pem; cp key.pem chain.pem",
    "sed 's/^/    /' plain > chain.pem",
    "iconv -t UTF-16 plain > chain.pem",
    "{ openssl x509 -in plain; sed 1,/END/d plain | openssl x509 -addtrust serverAuth; } > chain.pem",
];

#[apply(test_case!)]
#[requires(CURL, OPENSSL)]
fn whole_chain_is_served_however_a_tool_has_written_it() {
    let files = Lab::new();
    issue(&files, "a");
    let dir = files.path("").display().to_string();
    for commands in USABLE_FILES {
        let setup = format!(
            "cp {dir}/a.* .; cp a.key key.pem; tail -c +4 a.chain | tr -d '\\r' > plain; {commands}"
        );
        let voter = Voter::with_http_after(&setup, OPTIONS);
        let curl = voter.lab.script(&format!(
            "curl -sSf --noproxy '*' --cacert a.root --connect-to ::{} https://voter.example/well.svg",
            voter.api()
        ));
        assert_eq!(curl.code, Some(0), "{commands}: {}", curl.err);
    }
}

#[apply(test_case!)]
fn expired_certificate_is_served_with_a_warning_but_never_replaces_a_valid_one() {
    const EXPIRY: &str = "raft_once_http_certificate_expiry_timestamp_seconds";
    let (files, key) = (Lab::new(), KeyPair::generate().unwrap());
    files.write_private("key.pem", &key.serialize_pem());
    let [expired, valid, _] = [(2000, 2001), (2000, 2999), (2998, 3000)].map(|(from, to)| {
        let mut params = CertificateParams::new(["voter.example".into()]).unwrap();
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(to, 1, 1);
        let pem = params.self_signed(&key).unwrap().pem();
        fs::write(files.path(&to.to_string()), pem).unwrap();
        params.not_after.unix_timestamp() as u64
    });
    let setup = format!("cp {}/* .; cp 2001 chain.pem", files.path("").display());
    let voter = Voter::with_http_after(&setup, OPTIONS);
    until("the voter warns", || {
        voter.has_logged("serving an invalid HTTP certificate")
    });
    assert_eq!(voter.metric(EXPIRY, ""), expired);

    voter.lab.script("cp 2999 chain.pem").expect(0);
    until("the valid one is served", || {
        voter.metric(EXPIRY, "") == valid
    });
    for (files, reason) in [
        (
            "2001",
            "chain.pem: certificate 1 of the chain expired at 2001-01-01",
        ),
        (
            "3000",
            "chain.pem: certificate 1 of the chain is not valid before 2998-01-01",
        ),
        ("2999 2001", "chain.pem: certificate 2 of the chain expired"),
    ] {
        voter
            .lab
            .script(&format!("cat {files} > new; mv new chain.pem"))
            .expect(0);
        until(reason, || voter.has_logged(reason));
        assert_eq!(voter.metric(EXPIRY, ""), valid);
    }
}

#[apply(test_case!)]
#[requires(OPENSSL)]
fn files_that_cannot_be_loaded_name_their_remedy() {
    let lab = Lab::new();
    issue(&lab, "a");
    let new = "openssl req -x509 -nodes -subj /CN=a -addext subjectAltName=DNS:a -out chain \
               -keyout key -newkey";
    for (commands, remedy) in [
        (
            &*format!("{new} ec -pkeyopt ec_paramgen_curve:P-521"),
            "P-256 or P-384",
        ),
        (&format!("{new} rsa-pss"), "not RSA-PSS"),
        // As keytool writes it.
        (
            "openssl ec -in a.key -no_public -out key",
            "`openssl ec -in",
        ),
        (
            "openssl pkey -in a.key -aes128 -passout pass:1234 -out key",
            "`openssl pkey",
        ),
        (
            "openssl ec -in a.key -aes128 -passout pass:1234 -out key",
            "`openssl pkey",
        ),
        (
            "openssl x509 -in a.root -outform der -out chain",
            "`openssl x509 -inform der`",
        ),
        (
            "openssl crl2pkcs7 -nocrl -certfile a.root >> chain",
            "`openssl pkcs7",
        ),
        ("head -n -1 a.chain > chain", "lacks its BEGIN or END line"),
        ("tail -n +2 a.root >> chain", "lacks its BEGIN or END line"),
        (
            "sed 2d a.root >> chain",
            "certificate 3 of the chain is corrupt",
        ),
        (
            "for n in $(seq 200); do cat a.root; done >> chain",
            "exceeds 64 KiB",
        ),
    ] {
        let setup = format!("set -e; umask 077; cp a.chain chain; cp a.key key; {commands}");
        lab.script(&setup).expect(0);
        let refused = lab.once(
            "serve --voters a=127.0.0.1:0 --http 127.0.0.1:0 --http-cert-file chain \
             --http-key-file key",
        );
        assert!(refused.err.contains(remedy), "{commands}: {}", refused.err);
        refused.expect(64);
    }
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
