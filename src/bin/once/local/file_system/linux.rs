//! Linux identifies a file system by a magic number, and a FUSE driver by its entry in `/proc`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::sys::statfs::statfs;

/// File systems whose locks or syncs other machines share, or may not: the magic numbers of
/// statfs(2).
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

/// The magic number of FUSE. Local disks have it, too.
const FUSE: i64 = 0x6573_5546;

/// Those of FUSE whose files other machines share.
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

/// The disk of a container that was started without root.
const CONTAINER_FUSE: &str = "fuse-overlayfs";

const OF_CONTAINER: &str = "of a container";

/// File systems that end with a container or a machine.
const SHORT_LIVED: [(i64, &str); 3] = [
    (0x794c_7630, OF_CONTAINER),
    (0x0102_1994, "in memory"),
    (0x8584_58f6, "in memory"),
];

/// Returns the name of the directory's file system if other machines may share it.
pub(in crate::local) fn network_type(folder: &Path) -> io::Result<Option<String>> {
    let kind = kind_of(folder)?;
    if kind == FUSE {
        return Ok(fuse_of(folder).and_then(remote));
    }
    let known = REMOTE.iter().find(|(magic, _)| *magic == kind);
    Ok(known.map(|(_, name)| (*name).into()))
}

/// Describes the directory's file system if it ends with a container or a reboot.
pub(in crate::local) fn short_lived(folder: &Path) -> io::Result<Option<&'static str>> {
    let kind = kind_of(folder)?;
    if kind == FUSE && fuse_of(folder).is_some_and(|(driver, _)| driver == CONTAINER_FUSE) {
        return Ok(Some(OF_CONTAINER));
    }
    let known = SHORT_LIVED.iter().find(|(magic, _)| *magic == kind);
    Ok(known.map(|(_, what)| *what))
}

fn kind_of(folder: &Path) -> io::Result<i64> {
    // The kernel's numbers have 32 bits, and a sign on some machines.
    Ok(i64::from(statfs(folder)?.filesystem_type().0 as u32))
}

/// A mount of FUSE: its kind and its source.
type FuseMount = (String, String);

fn fuse_of(folder: &Path) -> Option<FuseMount> {
    let opened = File::open(folder).ok()?;
    let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())).ok()?;
    let mount = about.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    mount_at(&mounts, mount?.trim())
}

/// The mount with this number.
fn mount_at(mounts: &str, number: &str) -> Option<FuseMount> {
    let mut mounts = mounts.lines();
    let mount = mounts.find(|mount| mount.split(' ').next() == Some(number))?;
    let mut about = mount.split_once(" - ")?.1.split(' ');
    let (kind, source) = (about.next()?, about.next()?);
    let kind = kind.strip_prefix("fuse.").unwrap_or(kind);
    Some((kind.into(), source.into()))
}

/// Its kind, if other machines share its files.
fn remote((kind, source): FuseMount) -> Option<String> {
    // WebDAV has no name of its own, but a URL.
    let is_remote = REMOTE_FUSE.contains(&&*kind) || source.contains("://");
    is_remote.then_some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fuse_that_other_machines_share_is_refused() {
        let mounts = "\
            21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            22 21 0:40 / /a rw shared:1 - fuse.sshfs me@host:/a rw\n\
            23 21 0:41 / /b rw - virtiofs shared rw\n\
            24 21 0:42 / /c rw - fuse https://host/c rw\n\
            25 21 8:2 / /d rw - fuseblk /dev/sda2 rw\n\
            26 21 0:43 / /e rw - fuse.gocryptfs /f rw\n\
            27 21 0:44 / / rw - fuse.fuse-overlayfs fuse-overlayfs rw\n";
        let found = ["22", "23", "24", "25", "26", "27"].map(|number| mount_at(mounts, number));
        assert_eq!(found[5].as_ref().unwrap().0, CONTAINER_FUSE);
        let found = found.map(|mount| mount.and_then(remote));
        let found = found.each_ref().map(Option::as_deref);
        let expected = [
            Some("sshfs"),
            Some("virtiofs"),
            Some("fuse"),
            None,
            None,
            None,
        ];
        assert_eq!(found, expected);
    }
}
