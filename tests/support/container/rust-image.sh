#!/bin/sh
# Imports an image like rust:slim from the files of this Debian or Ubuntu machine:
#   sh rust-image.sh NAME [LINE OF A DOCKERFILE]
# Like the original, it has only Debian's essential packages, the CA certificates, gcc and Rust, so a
# build that needs another program fails. Cargo works offline, with the crates of this machine.
set -eu
sysroot=$(rustc --print sysroot)
cargo_home=${CARGO_HOME:-$HOME/.cargo}

packages() {
    dpkg-query --show --showformat '${Package} ${Essential}\n' | sed -n 's/ yes$//p' |
        xargs apt-cache depends --recurse --installed --important ca-certificates gcc libc6-dev |
        grep '^[a-z0-9]'
}

files() {
    # Alternatives that are not installed have no files. /bin and the like are links into /usr.
    packages | xargs dpkg --listfiles 2>/dev/null |
        sed -nE 's,^/(bin|sbin|lib|lib64)/,/usr/\1/,; /^\//p'

    # No package lists the files that its installation makes.
    printf '%s\n' /etc/alternatives/cc /usr/bin/cc /etc/ssl/certs/ca-certificates.crt \
        /var/lib/dpkg/status /var/lib/dpkg/info/format

    find "$sysroot/bin" "$sysroot/lib" "$sysroot/share/doc/rust/COPYRIGHT-library.html"
    find "$cargo_home/registry/cache" "$cargo_home/registry/index"
    # It may name the mirror from which the crates came.
    echo "$cargo_home/config.toml"
}

files | LC_ALL=C sort -u |
    tar --create --no-recursion --ignore-failed-read --files-from - 2>/dev/null |
    docker import ${2:+--change "$2"} \
        --change "ENV PATH=$sysroot/bin:/usr/bin CARGO_HOME=$cargo_home CARGO_NET_OFFLINE=true" - "$1"
