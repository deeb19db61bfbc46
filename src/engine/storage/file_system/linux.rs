//! Linux identifies a file system by a magic number, and a FUSE driver by its entry in `/proc`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::fs::statfs;

use super::CONTAINER_DESCRIPTION;

/// The statfs(2) magic numbers of file systems that other machines may share, and whose locks or
/// fsync may be unreliable.
const REMOTE: [(i64, &str); 17] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB2"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "kAFS"),
    (0x7375_7245, "Coda"),
    (0x00c3_6400, "Ceph"),
    (0x0102_1997, "9P"),
    (0x0bd0_0bd0, "Lustre"),
    (0x0116_1970, "GFS2"),
    (0x7461_636f, "OCFS2"),
    (0x1983_0326, "BeeGFS"),
    (0x4750_4653, "GPFS"),
    (0xaad7_aaea, "PanFS"),
    (0x786f_4256, "a shared folder of VirtualBox"),
    (0xbacb_acbc, "a shared folder of VMware"),
];

/// The magic number of FUSE, which can be local or remote.
const FUSE: i64 = 0x6573_5546;

/// FUSE drivers whose files are shared with other machines.
const REMOTE_FUSE: [&str; 15] = [
    "virtiofs",
    "blobfuse",
    "blobfuse2",
    "ceph",
    "ceph-fuse",
    "curlftpfs",
    "gcsfuse",
    "glusterfs",
    "goofys",
    "grpcfuse",
    "juicefs",
    "rclone",
    "s3fs",
    "sshfs",
    "vmhgfs-fuse",
];

/// The root file system of a rootless container.
const CONTAINER_FUSE: &str = "fuse-overlayfs";

/// File systems whose contents are lost with the container or on reboot: overlayfs, tmpfs and
/// ramfs.
const EPHEMERAL: [(i64, &str); 3] = [
    (0x794c_7630, CONTAINER_DESCRIPTION),
    (0x0102_1994, "in memory"),
    (0x8584_58f6, "in memory"),
];

/// Returns the name of the directory's file system if other machines may share it.
pub fn network_type(dir: &Path) -> io::Result<Option<String>> {
    let kind = magic_number(dir)?;
    if kind == FUSE {
        return Ok(fuse_mount(dir).and_then(remote_driver));
    }

    let entry = REMOTE.iter().find(|(magic, _)| *magic == kind);
    Ok(entry.map(|(_, name)| (*name).into()))
}

/// Describes the directory's file system if its contents are lost with the container or on reboot.
pub(super) fn ephemeral_type(dir: &Path) -> io::Result<Option<&'static str>> {
    let kind = magic_number(dir)?;
    if kind == FUSE && fuse_mount(dir).is_some_and(|(driver, _)| driver == CONTAINER_FUSE) {
        return Ok(Some(CONTAINER_DESCRIPTION));
    }

    let entry = EPHEMERAL.iter().find(|(magic, _)| *magic == kind);
    Ok(entry.map(|(_, description)| *description))
}

fn magic_number(dir: &Path) -> io::Result<i64> {
    // Magic numbers have 32 bits, but the field is signed on some platforms.
    Ok(i64::from(statfs(dir)?.f_type as u32))
}

/// The driver name and the source of a FUSE mount.
type FuseMount = (String, String);

/// Finds the mount that contains `dir`, by the mount ID that the kernel lists for an open file.
fn fuse_mount(dir: &Path) -> Option<FuseMount> {
    let file = File::open(dir).ok()?;
    let fd_info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let mount = fd_info
        .lines()
        .find_map(|line| line.strip_prefix("mnt_id:"));

    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    find_mount(&mounts, mount?.trim())
}

/// Finds the mount with this ID in the contents of `/proc/self/mountinfo`.
fn find_mount(mounts: &str, mount_id: &str) -> Option<FuseMount> {
    let mut mounts = mounts.lines();
    let mount = mounts.find(|mount| mount.split(' ').next() == Some(mount_id))?;

    // The type and the source follow a separator, as in `... - fuse.sshfs host:/path rw`.
    let mut fields = mount.split_once(" - ")?.1.split(' ');
    let kind = fields.next()?;
    let source = fields.next()?;
    let kind = kind.strip_prefix("fuse.").unwrap_or(kind);
    Some((kind.into(), source.into()))
}

/// Returns the driver name if the mount is shared with other machines.
fn remote_driver((kind, source): FuseMount) -> Option<String> {
    // WebDAV has no driver name, but its source is a URL.
    let is_remote = REMOTE_FUSE.contains(&&*kind) || source.contains("://");
    is_remote.then_some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_fuse_mounts_are_remote() {
        let mounts = "\
            21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            22 21 0:40 / /a rw shared:1 - fuse.sshfs me@host:/a rw\n\
            23 21 0:41 / /b rw - virtiofs shared rw\n\
            24 21 0:42 / /c rw - fuse https://host/c rw\n\
            25 21 8:2 / /d rw - fuseblk /dev/sda2 rw\n\
            26 21 0:43 / /e rw - fuse.gocryptfs /f rw\n\
            27 21 0:44 / / rw - fuse.fuse-overlayfs fuse-overlayfs rw\n";
        let parsed =
            ["22", "23", "24", "25", "26", "27"].map(|mount_id| find_mount(mounts, mount_id));
        assert_eq!(parsed[5].as_ref().unwrap().0, CONTAINER_FUSE);
        let drivers = parsed.map(|mount| mount.and_then(remote_driver));
        let drivers = drivers.each_ref().map(Option::as_deref);
        let expected = [
            Some("sshfs"),
            Some("virtiofs"),
            Some("fuse"),
            None,
            None,
            None,
        ];
        assert_eq!(drivers, expected);
    }
}
