//! What tests need from the machine, each with a shell command that probes for it.

use std::process::Command;
use std::sync::{LazyLock, OnceLock};

/// The skips that CI accepts, by operating system. Any other missing prerequisite fails there.
const ACCEPTED_IN_CI: &[(&str, &str)] = &[
    ("macos", "ROOT"),
    ("macos", "MOUNT_NAMESPACES"),
    ("macos", "PID_NAMESPACES"),
    ("macos", "SHARED_MEMORY_DIR"),
    ("macos", "PRELOAD"),
    ("macos", "CHROMEDRIVER"),
    ("macos", "KUBECTL"),
    ("macos", "NGINX"),
    ("macos", "WRK"),
    ("macos", "PYTHON_JSONSCHEMA"),
    ("macos", "PYTHON_REQUESTS"),
    ("macos", "OPENAPI_TOOLS"),
    ("macos", "PROMTOOL"),
];

pub struct Prerequisite {
    name: &'static str,
    pub description: &'static str,
    probe: &'static str,
    is_met: OnceLock<bool>,
}

impl Prerequisite {
    pub fn is_met(&self) -> bool {
        *self.is_met.get_or_init(|| {
            let mut probe = Command::new("sh");
            probe.args(["-c", self.probe]);
            probe.env("TARGET", concat!(env!("CARGO_TARGET_TMPDIR"), "/.."));
            probe.env("UNSHARE_MOUNTS", unshare_mounts());
            probe.output().is_ok_and(|output| output.status.success())
        })
    }

    pub fn may_be_missing(&self) -> bool {
        std::env::var_os("CI").is_none()
            || ACCEPTED_IN_CI.contains(&(std::env::consts::OS, self.name))
    }
}

/// Returns a shell command that runs its arguments in a new mount namespace, where they may mount.
///
/// Only a process that lacks the privilege gets a user namespace too. In one, root loses its access
/// to the files of other users, so under `sudo` it could not start a `once` that was built below a
/// private home directory.
pub fn unshare_mounts() -> &'static str {
    static IS_PRIVILEGED: LazyLock<bool> = LazyLock::new(|| {
        let probe = Command::new("unshare").args(["--mount", "true"]).output();
        probe.is_ok_and(|output| output.status.success())
    });

    if *IS_PRIVILEGED {
        "unshare --mount"
    } else {
        "unshare --map-root-user --mount"
    }
}

macro_rules! prerequisites {
    ($($name:ident: $description:literal, $probe:literal;)+) => {$(
        pub static $name: Prerequisite = Prerequisite {
            name: stringify!($name),
            description: $description,
            probe: $probe,
            is_met: OnceLock::new(),
        };
    )+};
}

prerequisites! {
    ROOT: "root, to act as other users", "[ $(id -u) = 0 ]";
    NETWORK_NAMESPACES: "root and `ip` (Debian: iproute2), to create network namespaces",
        "ip netns add raft-once-probe-$$ && ip netns del raft-once-probe-$$";
    NFTABLES: "nft and conntrack (Debian: nftables, conntrack)", "nft -v && conntrack -V";
    TMPFS: "root, to mount small file systems", "unshare --mount mount -t tmpfs none /tmp";
    LOOP_DEVICES: "root and a free loop device, to mount disk images",
        "[ $(id -u) = 0 ] && [ -w \"$(losetup --find)\" ]";
    MKFS_EXT4: "mkfs.ext4 (Debian: e2fsprogs)", "mkfs.ext4 -V";
    MKFS_XFS: "mkfs.xfs (Debian: xfsprogs), and XFS in the kernel",
        "mkfs.xfs -V && { grep -qw xfs /proc/filesystems || modprobe xfs; }";
    IMMUTABLE_FILES: "root, chattr and temporary files on ext4, to make a disk image refuse writes",
        "f=$(mktemp); chattr +i $f && chattr -i $f; set -- $? $(stat -f -c %t $f); rm $f; [ \"$*\" = '0 ef53' ]";
    XFS_IO: "xfs_io (Debian: xfsprogs)", "xfs_io -V";
    MOUNT_NAMESPACES: "root or user namespaces, to create mount namespaces", "$UNSHARE_MOUNTS true";
    OVERLAY: "overlayfs in a mount namespace (Linux 5.11)",
        "$UNSHARE_MOUNTS mount -t overlay -o lowerdir=/etc:/usr none /tmp";
    MOUNTED_ZONE: "tzdata, and a mount over /etc/localtime in a mount namespace",
        "$UNSHARE_MOUNTS mount --bind /usr/share/zoneinfo/Asia/Tokyo /etc/localtime";
    UTC_MACHINE: "a machine whose time zone is UTC", "unset TZ; [ $(date +%Z) = UTC ]";
    PID_NAMESPACES: "root, to create PID namespaces", "unshare -pf --mount-proc true";
    IPV6: "IPv6 on loopback", "[ $(uname) != Linux ] || grep -q ' lo$' /proc/net/if_inet6";
    SHARED_MEMORY_DIR: "a writable /dev/shm", "[ -w /dev/shm ]";
    PERSISTENT_TMP: "temporary files on a real disk, for `once init`: set TMPDIR",
        "! stat -f -c %T \"${TMPDIR:-/tmp}\" | grep -qE 'tmpfs|ramfs|overlay'";
    DEFAULT_SIGNALS: "SIGHUP, SIGINT and SIGQUIT not to be ignored, as they are under nohup or `&`",
        "ulimit -c 0; for s in HUP INT QUIT; do ! sh -c \"kill -$s \\$\\$\" || exit 1; done";
    PRELOAD: "glibc and `cc`, to stall fsync with LD_PRELOAD", "getconf GNU_LIBC_VERSION && cc --version";
    PROC_CHILDREN: "a kernel with CONFIG_PROC_CHILDREN", "[ -e /proc/$$/task/$$/children ]";
    CURL: "curl", "curl --version";
    JQ: "jq", "jq --version";
    NGINX: "nginx (Debian: nginx-light)", "nginx -v";
    NODE: "Node.js 18 or later (Debian: nodejs)", "node -e fetch";
    GO: "Go (Debian: golang-go)", "go version";
    SUDO: "sudo", "sudo -n true";
    WRK: "wrk", "command -v wrk";
    PYTHON: "python3", "python3 --version";
    OPENSSL: "openssl", "openssl version";
    KUBECTL: "kubectl (Debian: kubernetes-client)", "kubectl version --client";
    CHROMEDRIVER: "chromedriver (Debian: chromium-driver)", "chromedriver --version";
    PYTHON_JSONSCHEMA: "python3 with `jsonschema`", "python3 -c 'import jsonschema'";
    PYTHON_REQUESTS: "python3 with `requests`", "python3 -c 'import requests'";
    OPENAPI_TOOLS: "openapi-python-client and schemathesis: run .ci/install/openapi-tools",
        "[ -x \"$TARGET/openapi-tools/bin/schemathesis\" ]";
    PROMTOOL: "Prometheus's promtool: run .ci/install/promtool", "\"$TARGET/promtool\" --version";
    PYTHON_YAML: "python3 with `pyyaml`", "python3 -c 'import yaml'";
    KUBERNETES_VALIDATE: "python3 with `kubernetes-validate`",
        "python3 -c 'import kubernetes_validate'";
    KUBERNETES: "a Kubernetes control plane and its clients: run .ci/install/kubernetes-tools",
        "[ -d \"$TARGET/kubernetes/python\" ]";
    DOCKER: "a Docker engine and busybox (Debian: docker.io, busybox-static)",
        "docker version && busybox true";
    DOCKER_SOCKET: "Docker's socket at /var/run/docker.sock", "[ -e /var/run/docker.sock ]";
    COMPOSE: "Docker Compose", "docker compose version || command -v docker-compose";
    SYSTEMD: "systemd and Docker's client in /usr, to build an image that boots",
        "[ -e /usr/lib/systemd/systemd ] && [ -e /usr/bin/docker ]";
    JOB_PROGRAMS: "programs in /usr/bin (Debian: sqlite3, xz-utils, zstd, make, nodejs, procps)",
        "cd /usr/bin && ls sqlite3 gzip xz zstd make node ps";
    GIT_HISTORY: "a clone with the commits of the releases",
        "git -c safe.directory=\"$PWD\" cat-file -e $(sed -n '1s/.* //p' tests/released/commits.txt)";
    LATEST_RELEASE: "the programs of the latest release: run `.ci/old-once`",
        "set -- $(tail -n 1 tests/released/commits.txt); [ -x \"$TARGET/released/$1/own_type\" ]";
    RELEASED_NODES: "the latest release's nodes for fault tests: run `.ci/old-once --system`",
        "set -- $(tail -n 1 tests/released/commits.txt); [ -x \"$TARGET/released/$1/system\" ]";
    RELAY_SERVER: "the relay server: run .ci/install/relay-server", "\"$TARGET/relay/iroh-relay\" --version";
}
