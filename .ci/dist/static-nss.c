// Limits the static `once` to the name services that are built into glibc 2.34 and later.
//
// Even a static glibc loads the modules that the host's nsswitch.conf names, and with them a second
// libc. That is not safe: with `passwd: files systemd`, the default of most distributions, looking
// up a user who is not in /etc/passwd crashes the process.
//
// Cargo does not know this file, so run `touch src/bin/once/main.rs` after you change it.

#include <nss.h>

__attribute__((constructor)) static void use_builtin_name_services(void) {
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
    __nss_configure_lookup("hosts", "files dns");
}
