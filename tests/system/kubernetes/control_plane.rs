//! etcd, kube-apiserver, kube-controller-manager and three voters, in a network namespace without a
//! route out. There is no kubelet, so the fixture starts the voters and lists their endpoints.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::support::netns::{self, Netns};
use crate::support::once::{Lab, ended_within};
use crate::support::output::Finished;
use crate::support::wait::{HANG_TIMEOUT, Polling, SESSION_TIMEOUT};

/// Endpoints cannot be on 127.0.0.0/8, so the namespace's loopback device gets these addresses.
const API_SERVER: &str = "192.0.2.1";
const VOTER_IPS: [&str; 3] = ["192.0.2.10", "192.0.2.11", "192.0.2.12"];
const VOTERS: &str = "once-0=192.0.2.10:7400,once-1=192.0.2.11:7400,once-2=192.0.2.12:7400";

/// Each check starts a process.
pub const POLLING: Polling = Polling {
    interval: Duration::from_millis(300),
    timeout: HANG_TIMEOUT,
};

/// Shell functions for all scripts. `certify NAME CA OPTION...` makes `NAME.key` and `NAME.crt`.
const FUNCTIONS: &str = r#"
task() { printf 'apiVersion: %s/v1\nkind: Once\nmetadata: {name: "%s"}\n%s\n' "${GROUP:-konductor.io}" "$1" "${2:-}"; }
new_key() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=$1" "${@:2}"; }
new_ca() { new_key "$1" -x509 -out "$1.crt"; }
certify() { new_key "$1" -x509 -CA "$2.crt" -CAkey "$2.key" -out "$1.crt" "${@:3}"; }
certify_v1() {
    # OpenSSL 3.2 and later need an option for version 1, which earlier ones lack.
    certify "$1" "$2" -x509v1 -config /dev/null ||
        new_key "$1" | openssl x509 -req -CA "$2.crt" -CAkey "$2.key" -out "$1.crt"
    openssl x509 -in "$1.crt" -noout -text | grep -q 'Version: 1'
}
"#;

const CERTIFICATES: &str = "
new_ca ca; new_ca proxy-ca
certify apiserver ca -addext subjectAltName=IP:192.0.2.1 -addext basicConstraints=CA:FALSE
certify front-proxy proxy-ca -addext extendedKeyUsage=clientAuth -addext basicConstraints=CA:FALSE
openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
echo 'token-of-maria,maria,1,system:masters' > tokens.csv
kubectl config set-cluster test --server https://192.0.2.1:6443 --certificate-authority ca.crt
kubectl config set-credentials maria --token token-of-maria
kubectl config set-context test --cluster test --user maria
kubectl config use-context test";

pub struct ControlPlane {
    pub lab: Lab,
    processes: BTreeMap<String, Child>,
    netns: Netns,
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        for (name, process) in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
            if std::thread::panicking() {
                let log = self.lab.lines(&format!("{name}.log"));
                let tail = &log[log.len().saturating_sub(15)..];
                println!("end of the log of {name}:\n{}", tail.join("\n"));
            }
        }
    }
}

fn tools() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("kubernetes")
}

impl ControlPlane {
    /// Starts everything, and registers the voters as the manual says.
    pub fn start() -> Self {
        let mut plane = Self::prepare();
        plane.start_kubernetes("--requestheader-allowed-names=front-proxy");
        plane.run("kubectl apply -f $ROOT/examples/deploy/apiservice.yaml");
        plane.start_voters("");
        plane.register();
        plane
    }

    /// Creates the network and the credentials.
    pub fn prepare() -> Self {
        netns::sweep();
        let netns = Netns::new().expect("a network namespace");
        for ip in VOTER_IPS.into_iter().chain([API_SERVER]) {
            netns::must(&format!("-n {} address add {ip}/32 dev lo", netns.0));
        }
        let plane = Self {
            lab: Lab::new(),
            processes: BTreeMap::new(),
            netns,
        };
        plane.run(CERTIFICATES);
        plane.run(&format!(
            "umask 077; once secret --out secret
             once ticket --may admin --voters {VOTERS} --secret-file secret > ticket"
        ));
        plane
    }

    pub fn start_kubernetes(&mut self, api_server_flags: &str) {
        self.spawn(
            "etcd",
            "etcd --data-dir etcd --listen-peer-urls http://127.0.0.1:2380 \
             --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379",
        );
        // Without kube-proxy, the API server must dial the endpoints of a Service itself.
        let api_server = format!(
            "kube-apiserver --enable-aggregator-routing --etcd-servers=http://127.0.0.1:2379 \
             --bind-address={API_SERVER} --advertise-address={API_SERVER} \
             --service-cluster-ip-range=198.51.100.0/24 --authorization-mode=RBAC \
             --tls-cert-file=apiserver.crt --tls-private-key-file=apiserver.key \
             --client-ca-file=ca.crt --token-auth-file=tokens.csv \
             --service-account-issuer=https://kubernetes.default.svc \
             --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
             --proxy-client-cert-file=front-proxy.crt --proxy-client-key-file=front-proxy.key \
             --requestheader-client-ca-file=proxy-ca.crt \
             --requestheader-username-headers=X-Remote-User \
             --requestheader-group-headers=X-Remote-Group \
             --requestheader-extra-headers-prefix=X-Remote-Extra- {api_server_flags}"
        );
        self.spawn("apiserver", &api_server);
        self.wait_for("kubectl get --raw /readyz");
        self.run(
            "kubectl create serviceaccount once
             mkdir account; cp ca.crt account; kubectl create token once > account/token",
        );
    }

    /// The controllers look for new resources only every 30 s, so they start last.
    fn start_controllers(&mut self) {
        self.spawn(
            "controllers",
            "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false \
             --controllers=garbagecollector,namespace,resourcequota,clusterrole-aggregation",
        );
    }

    pub fn start_voters(&mut self, flags: &str) {
        (0..3).for_each(|voter| self.start_voter(voter, flags));
    }

    /// Starts a voter, after killing it if it runs.
    pub fn start_voter(&mut self, voter: usize, flags: &str) {
        self.kill_voter(voter);
        let ip = VOTER_IPS[voter];
        let command = format!(
            "env -u ONCE_TICKET_FILE KUBERNETES_SERVICE_HOST={API_SERVER} KUBERNETES_SERVICE_PORT=6443 \
             ONCE_HTTP_PLAIN=refuse \
             once serve --voter once-{voter} --voters {VOTERS} --secret-file secret \
             --empty-disk bootstrap \
             --data-dir once-{voter} --health {ip}:7401 --http {ip}:7402 --service-account account {flags}"
        );
        self.spawn(&format!("once-{voter}"), &command);
    }

    pub fn kill_voter(&mut self, voter: usize) {
        if let Some(mut process) = self.processes.remove(&format!("once-{voter}")) {
            process.kill().expect("our child");
            process.wait().expect("our child");
        }
    }

    /// Waits until the body of a voter's `/readyz` contains `text`.
    pub fn wait_for_readiness(&self, voter: usize, text: &str) {
        let ip = VOTER_IPS[voter];
        self.wait_for(&format!("curl -s {ip}:7401/readyz | grep -- '{text}'"));
    }

    pub fn register(&mut self) {
        (0..3).for_each(|voter| self.wait_for_readiness(voter, "^ok$"));
        self.set_endpoints(&[0, 1, 2]);
        self.run("once apiservice --secret-file secret | kubectl apply -f -");
        self.wait_for("kubectl get once -A");
        self.start_controllers();
    }

    pub fn set_endpoints(&self, voters: &[usize]) {
        let endpoint = |voter: &usize| format!("{{addresses: [{}]}}", VOTER_IPS[*voter]);
        let endpoints = voters.iter().map(endpoint).collect::<Vec<_>>().join(",");
        self.run(&format!(
            "kubectl apply -f - <<< '{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice,
               metadata: {{name: voters, labels: {{kubernetes.io/service-name: once-api}}}},
               addressType: IPv4, ports: [{{name: https, port: 7402}}], endpoints: [{endpoints}]}}'"
        ));
    }

    /// Returns a shell in the network namespace, with none of the machine's settings.
    fn command(&self, script: &str) -> Command {
        let once = Path::new(env!("CARGO_BIN_EXE_once")).with_file_name("");
        let path = std::env::var("PATH").expect("PATH");
        let root = env!("CARGO_MANIFEST_DIR");
        let mut command = self.lab.command("ip");
        command
            .args(["netns", "exec", &self.netns.0, "bash", "-euo", "pipefail"])
            .args(["-c", &format!("{FUNCTIONS}\n{script}")])
            .env_clear()
            .env(
                "PATH",
                format!("{}:{}:{path}", tools().display(), once.display()),
            )
            .env("PYTHONPATH", tools().join("python"))
            .env("HOME", self.lab.path(""))
            .env("KUBECONFIG", self.lab.path("kubeconfig"))
            .env("ONCE_TICKET_FILE", self.lab.path("ticket"))
            .env("ROOT", root)
            .env("HERE", format!("{root}/tests/system/kubernetes"));
        command
    }

    /// Starts a program that runs until the fixture is dropped, and logs to `NAME.log`.
    pub fn spawn(&mut self, name: &str, program: &str) {
        let log = File::create(self.lab.path(&format!("{name}.log"))).expect("a file");
        let mut command = self.command(&format!("exec {program} >&2"));
        let child = command.stdout(Stdio::null()).stderr(log).spawn();
        self.processes
            .insert(name.into(), child.expect("ip starts"));
    }

    pub fn try_run(&self, script: &str) -> Finished {
        let child = self.command(script).spawn().expect("ip starts");
        ended_within(child, SESSION_TIMEOUT)
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let finished = self.try_run(script);
        let Finished { code, out, err } = finished;
        assert_eq!(code, Some(0), "{script}\n{out}\n{err}");
        out
    }

    /// Runs a script that must fail with `message`.
    #[track_caller]
    pub fn refuses(&self, script: &str, message: &str) {
        let finished = self.try_run(script);
        let is_refused = finished.code != Some(0) && finished.err.contains(message);
        assert!(is_refused, "{script}: expected {message:?}: {finished:#?}");
    }

    /// Runs a script that must succeed with the warning `message`.
    #[track_caller]
    pub fn warns(&self, script: &str, message: &str) {
        let finished = self.try_run(script);
        let has_warned = finished.code == Some(0) && finished.err.contains(message);
        assert!(has_warned, "{script}: expected {message:?}: {finished:#?}");
    }

    #[track_caller]
    pub fn wait_for(&self, script: &str) {
        POLLING.until(script, || self.try_run(script).code == Some(0));
    }

    /// Waits until a line of a program's log contains all of `parts`.
    #[track_caller]
    pub fn wait_for_log(&self, name: &str, parts: &[&str]) {
        POLLING.until(format!("{parts:?} in the log of {name}"), || {
            let log = fs::read_to_string(self.lab.path(&format!("{name}.log")));
            let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
            log.is_ok_and(|log| log.lines().any(has_parts))
        });
    }
}
