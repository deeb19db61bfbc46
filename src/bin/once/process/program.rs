//! Resolves and validates the user's command before a task is claimed, so that a command that
//! cannot start does not use up an at-most-once task.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Read;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};

use crate::error::{CliError, NOT_EXECUTABLE, NOT_FOUND};

/// The search path if PATH is unset.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// How much of a program is read: enough for the ELF headers or the shebang line.
const HEADER_BYTES: u64 = 4 * 1024;

const SHEBANG: &[u8] = b"#!";

const ELF_MAGIC: &[u8] = b"\x7fELF";

/// The offset of `EI_CLASS` in an ELF header, which says whether the binary has 32 or 64 bits.
const ELF_CLASS_OFFSET: usize = 4;

/// The bytes of `e_machine` in an ELF header, which names the CPU architecture.
const ELF_MACHINE_BYTES: Range<usize> = 18..20;

/// Where emulators for foreign binaries, such as QEMU, are registered.
const BINFMT_MISC_DIR: &str = "/proc/sys/fs/binfmt_misc";

/// A command that can be executed.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    pub(crate) name: OsString,
    pub(crate) args: Vec<OsString>,
}

impl Program {
    /// Resolves a command as a shell does, and checks that it can be executed.
    pub(crate) fn find(command: &[OsString]) -> Result<Self, CliError> {
        let Some((name, args)) = command.split_first() else {
            return Err(CliError::usage("no command to run"));
        };
        let path = find_executable(name, args.is_empty())?;

        // An unreadable file can still be executed, but it cannot be a script.
        if let Ok(file) = File::open(&path) {
            let mut header = Vec::new();
            file.take(HEADER_BYTES)
                .read_to_end(&mut header)
                .map_err(|error| not_executable(&path, &error.to_string()))?;

            if let Some(line) = header.strip_prefix(SHEBANG) {
                check_script(&path, line)?;
            } else if header.starts_with(ELF_MAGIC) {
                check_binary(&path, &header)?;
            } else if !header.contains(&0) {
                // Shells run a text file without a shebang as a shell script, so do the same.
                return Ok(Self {
                    path: "/bin/sh".into(),
                    name: "sh".into(),
                    args: [&[path.into_os_string()], args].concat(),
                });
            }
        }

        Ok(Self {
            path,
            name: name.clone(),
            args: args.into(),
        })
    }
}

/// Returns whether `env` treats this byte specially.
fn is_special_to_env(byte: &u8) -> bool {
    b"=$\\'\"".contains(byte)
}

/// Checks that a script's interpreter can be executed. `header` is the text after `#!`.
fn check_script(path: &Path, header: &[u8]) -> Result<(), CliError> {
    let line = header
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if line.ends_with(b"\r") {
        let reason = "it has Windows line endings, so its interpreter cannot be found: run `sed -i \
             's/\\r$//'` on it";
        return Err(not_executable(path, reason));
    }

    let mut words = line.split(|byte| b" \t".contains(byte));
    let interpreter = words.find(|word| !word.is_empty()).unwrap_or_default();
    let interpreter = Path::new(OsStr::from_bytes(interpreter));
    let interpreter_error = |program: &Path| {
        let reason = format!("its interpreter {} cannot be executed", program.display());
        not_executable(path, &reason)
    };
    if !is_executable(interpreter) {
        return Err(interpreter_error(interpreter));
    }

    // Also check the program in `#!/usr/bin/env python3`, because cron has a short PATH. Options,
    // assignments and quoted words are left to `env`.
    if interpreter.file_name() == Some(OsStr::new("env")) {
        let program = words.find(|word| !word.is_empty() && *word != b"-S");
        let is_plain = |word: &[u8]| !word.starts_with(b"-") && !word.iter().any(is_special_to_env);
        if let Some(program) = program.map(OsStr::from_bytes)
            && is_plain(program.as_bytes())
            && find_executable(program, false).is_err()
        {
            return Err(interpreter_error(Path::new(program)));
        }
    }
    Ok(())
}

/// Checks a binary's architecture, and that its dynamic loader exists, which it often does not if
/// it was built for another libc.
fn check_binary(path: &Path, header: &[u8]) -> Result<(), CliError> {
    let mut own_header = [0; ELF_MACHINE_BYTES.end];
    let read = File::open("/proc/self/exe").and_then(|mut file| file.read_exact(&mut own_header));
    if read.is_ok()
        && is_foreign_arch(header, &own_header)
        && !may_emulate(Path::new(BINFMT_MISC_DIR))
    {
        let reason = "it was built for another CPU architecture: rebuild it for this one";
        return Err(not_executable(path, reason));
    }

    if let Some(loader) = elf_interpreter(header)
        && !loader.exists()
    {
        let loader = loader.display();
        let reason =
            format!("it needs {loader}, which is missing: it was built for another system");
        return Err(not_executable(path, &reason));
    }
    Ok(())
}

/// Returns whether two ELF headers have different architectures. Many 64-bit systems also run
/// 32-bit programs, so only binaries of the same class are compared.
fn is_foreign_arch(elf: &[u8], own_header: &[u8]) -> bool {
    let is_same_class = elf.get(ELF_CLASS_OFFSET) == own_header.get(ELF_CLASS_OFFSET);
    is_same_class && elf.get(ELF_MACHINE_BYTES) != own_header.get(ELF_MACHINE_BYTES)
}

/// Returns whether the kernel might emulate foreign binaries. An empty directory counts as yes,
/// because a container cannot see its host's registrations.
fn may_emulate(binfmt_dir: &Path) -> bool {
    let Ok(registered) = fs::read_dir(binfmt_dir) else {
        return false;
    };

    // A registration lists the magic number that it handles. This one is `ELF_MAGIC` in hex.
    let mut registered = registered.flatten().peekable();
    let handles_elf = |entry: fs::DirEntry| {
        let contents = fs::read_to_string(entry.path());
        contents.is_ok_and(|contents| contents.contains("magic 7f454c46"))
    };
    registered.peek().is_none() || registered.any(handles_elf)
}

/// Returns the dynamic loader (`PT_INTERP`) of a 64-bit ELF binary, if it is within `elf`, as it
/// usually is.
fn elf_interpreter(elf: &[u8]) -> Option<PathBuf> {
    const IS_64_BIT: u8 = 2;
    const PT_INTERP: usize = 3;

    // Reads a little-endian integer of up to eight bytes.
    let read_uint = |offset: usize, bytes: usize| {
        let mut number = elf.get(offset..offset.checked_add(bytes)?)?.to_vec();
        number.resize(8, 0);
        let number = u64::from_le_bytes(number.try_into().ok()?);
        usize::try_from(number).ok()
    };

    if *elf.get(ELF_CLASS_OFFSET)? != IS_64_BIT || cfg!(target_endian = "big") {
        return None;
    }

    // These are `e_phoff`, `e_phentsize` and `e_phnum` in the ELF header.
    let table_offset = read_uint(32, 8)?;
    let entry_size = read_uint(54, 2)?;
    let entry_count = read_uint(56, 2)?;

    // Each program header starts with its type, and has its segment's file offset at byte 8. The
    // segment of `PT_INTERP` is the loader's path, terminated by a null byte.
    let segments = (0..entry_count).map(|n| table_offset.checked_add(n * entry_size));
    let segment = segments
        .flatten()
        .find(|offset| read_uint(*offset, 4) == Some(PT_INTERP))?;
    let name_offset = read_uint(segment.checked_add(8)?, 8)?;
    let name = elf.get(name_offset..)?.split(|byte| *byte == 0).next()?;
    Some(PathBuf::from(OsStr::from_bytes(name)))
}

/// Finds a program as a shell does: a name with a slash is a path, and any other name is looked up
/// in PATH. `has_no_args` only affects the error message.
fn find_executable(name: &OsStr, has_no_args: bool) -> Result<PathBuf, CliError> {
    let found = if name.as_bytes().contains(&b'/') {
        Some(PathBuf::from(name)).filter(|path| path.exists())
    } else {
        search_path(name)
    };

    match found {
        Some(path) if is_executable(&path) => Ok(path),
        Some(path) => Err(not_executable(&path, "this user has no execute permission")),
        None => {
            let mut message = format!("{}: command not found; nothing was claimed", name.display());
            // The user probably quoted the whole command, as in `once run x -- "ls -l"`.
            if has_no_args && name.as_bytes().contains(&b' ') {
                message.push_str(
                    ". It was passed as a single word: remove the quotes around it, or put `sh -c` \
                     before it",
                );
            }
            Err(CliError::new(NOT_FOUND, message))
        }
    }
}

/// Returns the first executable file with this name in PATH, or else the first file.
fn search_path(name: &OsStr) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    let mut non_executable = None;
    for mut dir in std::env::split_paths(&paths) {
        // An empty entry of PATH stands for the working directory.
        if dir.as_os_str().is_empty() {
            dir.push(".");
        }

        let path = dir.join(name);
        if is_executable(&path) {
            return Some(path);
        }
        if path.is_file() {
            non_executable.get_or_insert(path);
        }
    }
    non_executable
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, AccessFlags::X_OK).is_ok()
}

fn not_executable(path: &Path, reason: &str) -> CliError {
    CliError::new(
        NOT_EXECUTABLE,
        format!(
            "{} cannot be executed: {reason}; nothing was claimed",
            path.display()
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn code(command: &str) -> u8 {
        Program::find(&[command.into()]).unwrap_err().code
    }

    #[test]
    fn elf_header_with_an_overflowing_offset_has_no_interpreter() {
        let mut elf = [0xff; 64];
        elf[..5].copy_from_slice(b"\x7fELF\x02");
        assert_eq!(elf_interpreter(&elf), None);
    }

    #[test]
    fn command_is_resolved_as_in_a_shell() {
        assert!(Program::find(&["sh".into()]).is_ok());
        assert!(Program::find(&["/bin/sh".into()]).is_ok());
        assert_eq!(code("no-such-command"), NOT_FOUND);
        assert_eq!(code("/no/such/command"), NOT_FOUND);
        assert_eq!(code(""), NOT_FOUND);
        assert_eq!(code("/"), NOT_EXECUTABLE);
        let quoted = Program::find(&["ls -l".into()]).unwrap_err();
        assert!(quoted.message.contains("quotes"), "{}", quoted.message);
    }

    #[test]
    fn script_that_cannot_be_executed_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("script");
        let write = |text: &[u8], mode| {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            path.to_str().unwrap().to_owned()
        };
        assert_eq!(code(&write(b"#!/bin/sh\n", 0o644)), NOT_EXECUTABLE);
        assert_eq!(code(&write(b"#!/no/such -x\n", 0o755)), NOT_EXECUTABLE);
        assert_eq!(code(&write(b"#!/bin/sh\r\n", 0o755)), NOT_EXECUTABLE);
        assert!(Program::find(&[write(b"#! /bin/sh -e\n", 0o755).into()]).is_ok());
        for (env_args, is_accepted) in [
            ("sh", true),
            ("-S sh -e", true),
            ("A=1 no-such", true),
            ("-S 'no-such' -x", true),
            ("no-such", false),
            ("-S no-such -x", false),
        ] {
            let text = format!("#!/usr/bin/env {env_args}\n");
            let result = Program::find(&[write(text.as_bytes(), 0o755).into()]);
            assert_eq!(result.is_ok(), is_accepted, "{env_args}");
        }
        let by_shell = Program::find(&[write(b"exit 3\n", 0o755).into()]).unwrap();
        assert_eq!(by_shell.path, Path::new("/bin/sh"));
    }

    #[test]
    fn foreign_architecture_is_detected_unless_emulated() {
        let elf = |width, machine| {
            let mut elf = [0; 20];
            (elf[4], elf[18]) = (width, machine);
            elf
        };
        let (x86, x86_64, arm_64) = (elf(1, 3), elf(2, 62), elf(2, 183));
        let is_other = [x86, x86_64, arm_64].map(|elf| is_foreign_arch(&elf, &x86_64));
        assert_eq!(is_other, [false, false, true]);
        let dir = tempfile::tempdir().unwrap();
        let binfmt_dir = dir.path();
        assert!(!may_emulate(&binfmt_dir.join("none")));
        assert!(may_emulate(binfmt_dir));
        fs::write(binfmt_dir.join("status"), "enabled\n").unwrap();
        assert!(!may_emulate(binfmt_dir));
        let qemu = "enabled\ninterpreter /usr/bin/qemu\noffset 0\nmagic 7f454c460201\n";
        fs::write(binfmt_dir.join("qemu"), qemu).unwrap();
        assert!(may_emulate(binfmt_dir));
    }

    #[test]
    fn binary_with_missing_loader_is_rejected() {
        let binary = std::fs::read("/bin/sh").unwrap();
        let Some(loader_path) = elf_interpreter(&binary[..binary.len().min(HEADER_BYTES as usize)])
        else {
            let expects_loader = cfg!(all(target_env = "gnu", target_pointer_width = "64"));
            assert!(
                !expects_loader,
                "/bin/sh should have a dynamic loader on this target"
            );
            return;
        };
        assert!(loader_path.exists(), "{}", loader_path.display());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sh");
        let name = loader_path.to_str().unwrap().as_bytes();
        let offset = binary
            .windows(name.len())
            .position(|bytes| bytes == name)
            .unwrap();
        let mut patched = binary;
        patched[offset + 1] = b'X';
        std::fs::write(&path, patched).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let error = Program::find(&[path.into()]).unwrap_err();
        assert!(
            error.message.contains("another system"),
            "{}",
            error.message
        );
    }
}
