//! Emulates Kubernetes: starts the pods of `examples/deploy/kubernetes.yaml` as containers.
//!
//! Volumes, secrets and probes behave as under the kubelet. A `hosts` file that all pods share
//! replaces DNS and the Services, so that a test controls when a name resolves.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::manifest::Manifest;
use crate::support::container::engine::{Engine, until};
use crate::support::container::images::{Images, example};
use crate::support::container::page;
use crate::support::output::Finished;

/// The path of the voters in the manifest.
const SET: &str = "StatefulSet/once/spec";

/// The path of their container.
const VOTER: &str = "StatefulSet/once/spec/template/spec/containers/once";

/// The subcommands of `kubectl` that the guide uses.
const KUBECTL: &str = r#"kubectl() {
    case "$1" in
        create) mkdir -p "secrets/$4" && cp "${5#*=}" "secrets/$4/" ;;
        exec) pod=$2; shift 3; docker exec "$P-$pod" "$@" ;;
        wait) ;;
        apply) [ "$3" = kubernetes.yaml ] ;;
        *) return 1 ;;
    esac
}"#;

pub struct Kubernetes {
    pub engine: Engine,
    pub manifest: Manifest,
    images: Images,
}

impl Kubernetes {
    /// A cluster with the secrets that the guide makes.
    pub fn new() -> Self {
        let manifest = Manifest::read("kubernetes.yaml");
        let engine = Engine::with_image();
        let images = Images::new(&engine);
        engine.write("hosts", "127.0.0.1 localhost\n");
        engine.sh("docker network create $P-net").expect(0);
        let kubernetes = Self {
            engine,
            manifest,
            images,
        };
        kubernetes.run_block("--voters once-0=");
        kubernetes
    }

    /// Runs a block of the guide. The manifest has the same lines in its comments.
    pub fn run_block(&self, text: &str) {
        let code = page::block(text);
        let manifest = example("kubernetes.yaml");
        for line in code.lines().filter(|line| !line.contains("kubectl apply")) {
            let comment = format!("\n#   {line}\n");
            assert!(manifest.contains(&comment), "not in the manifest: {line}");
        }
        let once = env!("CARGO_BIN_EXE_once");
        let line = format!("set -e\nonce() {{ '{once}' \"$@\"; }}\n{KUBECTL}\n{code}");
        self.engine.sh(&line).expect(0);
    }

    /// The names of the voters' pods.
    pub fn voters(&self) -> Vec<String> {
        let count = self.manifest.value(&format!("{SET}/replicas"));
        let count: usize = count.parse().expect("a number");
        (0..count).map(|index| format!("once-{index}")).collect()
    }

    /// Starts the pod of a voter. Its volume may be there already.
    pub fn start_voter(&self, pod: &str) {
        self.run(pod, VOTER, &["-d"]).expect(0);
    }

    /// Starts all voters. Waits for each of them, unless the manifest says `Parallel`.
    pub fn start_voters(&self) {
        let policy = self.manifest.find(&format!("{SET}/podManagementPolicy"));
        for pod in self.voters() {
            self.start_voter(&pod);
            if policy != Some("Parallel") {
                self.publish_names();
                self.until_ready(&pod);
            }
        }
    }

    /// Does what the guide says about the first start.
    pub fn init(&self) {
        self.run_block("once-0 -- /once init");
    }

    /// Starts all voters and their cluster, and waits until they are ready.
    pub fn start_ready_voters(&self) {
        self.start_voters();
        self.publish_names();
        self.init();
        for pod in self.voters() {
            self.until_ready(&pod);
        }
    }

    /// The Service of each voter learns the address of its pod.
    pub fn publish_names(&self) {
        let mut hosts = String::from("127.0.0.1 localhost\n");
        for pod in self.voters() {
            let all = format!("Service/{pod}/spec/publishNotReadyAddresses");
            let all = self.manifest.find(&all) == Some("True");
            let address = self.address(&pod);
            let is_shown = all || self.probe(&pod, "readinessProbe").is_ok();
            for address in address.iter().filter(|_| is_shown) {
                hosts += &format!("{address} {pod}\n");
            }
        }
        // In place, since the file is mounted.
        fs::write(self.engine.dir().join("hosts"), hosts).expect("a file");
    }

    /// The address of a pod, if it runs.
    pub fn address(&self, pod: &str) -> Option<String> {
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let line = format!("docker inspect -f '{format}' $P-{pod}");
        let address = self.engine.sh(&line).out.trim().to_owned();
        (!address.is_empty()).then_some(address)
    }

    /// Calls a probe of a voter as the kubelet does.
    pub fn probe(&self, pod: &str, probe: &str) -> Result<(), String> {
        let of_probe = |part: &str| self.manifest.find(&format!("{VOTER}/{probe}/{part}"));
        let path = of_probe("httpGet/path").expect("a probe by HTTP");
        let name = of_probe("httpGet/port").expect("a probe by HTTP");
        let port = self
            .manifest
            .find(&format!("{VOTER}/ports/{name}/containerPort"));
        let seconds = of_probe("timeoutSeconds").map_or(1, |text| text.parse().expect("a number"));
        let address = self.address(pod).ok_or("the pod does not run")?;
        let address = format!("{address}:{}", port.unwrap_or(name));
        let address = address.parse().expect("an address");
        get(address, path, Duration::from_secs(seconds))
    }

    pub fn until_ready(&self, pod: &str) {
        until(&format!("{pod} is ready"), || {
            self.probe(pod, "readinessProbe").ok()
        });
    }

    /// Ends the pod of a voter within its grace period. Its claimed volume stays.
    pub fn delete_voter(&self, pod: &str) {
        let volumes = self.manifest.below(&format!("{SET}/template/spec/volumes"));
        let volumes = volumes.iter().map(|name| format!("$P-{name}-{pod} "));
        let line = format!(
            "docker stop -t 30 $P-{pod} && docker rm $P-{pod} && docker volume rm {}",
            volumes.collect::<String>()
        );
        self.engine.sh(&line).expect(0);
    }

    /// Runs a container of a pod. `container` is its path in the manifest.
    pub fn run(&self, pod: &str, container: &str, options: &[&str]) -> Finished {
        let mut parts = container.rsplitn(3, '/');
        let spec = parts.nth(2).expect("the path of the pod");
        let at = |path: &str| self.manifest.find(&format!("{container}/{path}"));
        let group = self
            .manifest
            .find(&format!("{spec}/securityContext/fsGroup"));

        let mut command = self.engine.command("exec docker run \"$@\"");
        command.arg("sh").args(options);
        command.args(["--name", &self.engine.name(pod), "--hostname", pod]);
        let hosts = self.engine.dir().join("hosts");
        command.args(["-v", &format!("{}:/etc/hosts:ro", hosts.display())]);
        // Only the names in `hosts` resolve.
        command.args(["--network", &self.engine.name("net"), "--dns", "127.0.0.1"]);
        if let Some(group) = group {
            command.args(["--group-add", group]);
        }
        let mounts = self.manifest.below(&format!("{container}/volumeMounts"));
        self.make_volumes(pod, spec, &mounts, group);
        for name in mounts {
            let volume = self.engine.name(&format!("{name}-{pod}"));
            let path = at(&format!("volumeMounts/{name}/mountPath")).expect("a path");
            let is_read_only = at(&format!("volumeMounts/{name}/readOnly")) == Some("True");
            let mode = if is_read_only { "ro" } else { "rw" };
            command.args(["-v", &format!("{volume}:{path}:{mode},nocopy")]);
        }
        for name in self.manifest.below(&format!("{container}/env")) {
            let value = at(&format!("env/{name}/value")).unwrap_or_else(|| {
                let field = at(&format!("env/{name}/valueFrom/fieldRef/fieldPath"));
                match field {
                    Some("metadata.name") => pod,
                    Some("metadata.namespace") => "shop",
                    other => panic!("the field {other:?} is not emulated"),
                }
            });
            command.args(["-e", &format!("{name}={value}")]);
        }
        let words = self.manifest.words(&format!("{container}/command"));
        if let Some(program) = words.first() {
            command.args(["--entrypoint", program]);
        }
        command.arg(self.images.named(at("image").expect("an image")));
        command.args(words.iter().skip(1));
        command.args(self.manifest.words(&format!("{container}/args")));
        Finished::run(&mut command)
    }

    /// Makes the volumes of a pod, with the owners and modes that the kubelet gives to files.
    fn make_volumes(&self, pod: &str, spec: &str, names: &[&str], group: Option<&str>) {
        let mut mounts = String::from("-v $PWD/secrets:/secrets:ro");
        let mut script = String::from("set -e");
        for name in names {
            mounts += &format!(" -v $P-{name}-{pod}:/volumes/{name}");
            let (fill, modes) = self.volume(spec, name);
            script += &format!("; cd /volumes/{name}; {fill}");
            if let Some(group) = group {
                script += &format!(
                    "; chgrp -Rh {group} .; find . ! -type l -exec chmod {modes} {{}} +; \
                     find . -type d -exec chmod g+xs {{}} +"
                );
            }
        }
        let line = format!("docker run --rm {mounts} $IMAGE sh -c '{script}'");
        self.engine.sh(&line).expect(0);
    }

    /// What fills a volume, and the permissions that its group gets.
    fn volume(&self, spec: &str, name: &str) -> (String, &'static str) {
        let at = |path: &str| self.manifest.find(&format!("{spec}/volumes/{name}/{path}"));
        if let Some(secret) = at("secret/secretName") {
            let mode = at("secret/defaultMode");
            let mode: u32 = mode.map_or(0o644, |mode| mode.parse().expect("a number"));
            let fill = format!(
                "chmod 1777 .; mkdir ..1; cp /secrets/{secret}/* ..1; chmod {mode:o} ..1/*; \
                 ln -s ..1 ..data; for file in ..1/*; do ln -s ..data/${{file#..1/}} .; done"
            );
            return (fill, "g+r");
        }
        if at("emptyDir").is_some() {
            return ("chmod 777 .".into(), "g+rw");
        }
        let claim = format!("{SET}/volumeClaimTemplates/{name}/spec");
        assert!(!self.manifest.below(&claim).is_empty(), "no volume {name}");
        // As on a new ext4.
        ("mkdir -pm 700 lost+found".into(), "g+rw")
    }
}

/// Succeeds on a timely response with a status that the kubelet accepts.
fn get(address: SocketAddr, path: &str, timeout: Duration) -> Result<(), String> {
    let send = || {
        let mut stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: kube-probe/1.37\r\n\
             Accept: */*\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    let response = send().map_err(|error: std::io::Error| error.to_string())?;
    let code = response.split_whitespace().nth(1);
    match code.and_then(|code| code.parse::<u16>().ok()) {
        Some(200..400) => Ok(()),
        _ => Err(response),
    }
}
