//! The command that is to be run, found and looked at before anything is claimed for it.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};

use crate::error::{NOT_EXECUTABLE, NOT_FOUND, Problem};

/// Where commands are looked for without a PATH.
const PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// How much of a program is looked at, in bytes: the head of a binary, or the first line of a
/// script.
const START_BYTES: u64 = 4 * 1024;

/// The first bytes of a script that names its interpreter.
const SCRIPT: &[u8] = b"#!";

/// What begins a binary of Linux.
const ELF: &[u8] = b"\x7fELF";

/// Programs that run binaries of other machines, such as qemu, are registered here.
const TRANSLATORS: &str = "/proc/sys/fs/binfmt_misc";

/// A command that can be executed.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    pub(crate) name: OsString,
    pub(crate) args: Vec<OsString>,
}

impl Program {
    /// Finds a command as a shell does.
    pub(crate) fn find(command: &[OsString]) -> Result<Self, Problem> {
        let Some((name, args)) = command.split_first() else {
            return Err(Problem::usage("there is no command to run"));
        };
        let path = find(name, args.is_empty())?;
        // One that cannot be read may be executed all the same: it is no script.
        let Ok(file) = File::open(&path) else {
            let (name, args) = (name.clone(), args.into());
            return Ok(Self { path, name, args });
        };
        let mut start = Vec::new();
        let read = file.take(START_BYTES).read_to_end(&mut start);
        read.map_err(|error| not_executable(&path, &error.to_string()))?;
        if let Some(line) = start.strip_prefix(SCRIPT) {
            check_script(&path, line)?;
        } else if start.starts_with(ELF) {
            check_binary(&path, &start)?;
        } else if !start.contains(&0) {
            // A text file without a `#!` line. Shells run such a file themselves, so `once` does,
            // too.
            let args = [path.into_os_string()]
                .into_iter()
                .chain(args.iter().cloned());
            return Ok(Self {
                path: "/bin/sh".into(),
                name: "sh".into(),
                args: args.collect(),
            });
        }
        Ok(Self {
            path,
            name: name.clone(),
            args: args.into(),
        })
    }

    /// The command line, for people.
    pub(crate) fn line(&self) -> String {
        let words = [&self.name].into_iter().chain(&self.args);
        let words = words.map(|word| word.to_string_lossy());
        words.collect::<Vec<_>>().join(" ")
    }
}

/// What `env` reads in its own way.
fn is_special(byte: &u8) -> bool {
    b"=$\\'\"".contains(byte)
}

fn check_script(path: &Path, start: &[u8]) -> Result<(), Problem> {
    let line = start
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if line.ends_with(b"\r") {
        let reason = "its lines end as on Windows, and so its interpreter is not found: run `sed -i \
                      's/\\r$//'` on it";
        return Err(not_executable(path, reason));
    }
    let mut words = line.split(|byte| b" \t".contains(byte));
    let interpreter = words.find(|word| !word.is_empty()).unwrap_or_default();
    let interpreter = Path::new(OsStr::from_bytes(interpreter));
    let refused = |program: &Path| {
        let reason = format!("its interpreter {} cannot be executed", program.display());
        not_executable(path, &reason)
    };
    if !is_executable(interpreter) {
        return Err(refused(interpreter));
    }
    // `#!/usr/bin/env python3`: cron has a short PATH.
    if interpreter.file_name() == Some(OsStr::new("env")) {
        let program = words.find(|word| !word.is_empty() && *word != b"-S");
        let is_plain = |word: &&[u8]| !word.starts_with(b"-") && !word.iter().any(is_special);
        let program = program.filter(is_plain);
        let program = program.map(OsStr::from_bytes);
        if let Some(program) = program.filter(|program| find(program, false).is_err()) {
            return Err(refused(Path::new(program)));
        }
    }
    Ok(())
}

/// The program that loads a dynamic binary must be there: that of another libc often is not.
fn check_binary(path: &Path, start: &[u8]) -> Result<(), Problem> {
    let mut own = [0; 20];
    let read = File::open("/proc/self/exe").and_then(|mut file| file.read_exact(&mut own));
    if read.is_ok() && is_of_other_machine(start, &own) && !may_translate(Path::new(TRANSLATORS)) {
        let reason = "it was built for another kind of processor: build it for this one";
        return Err(not_executable(path, reason));
    }
    let Some(loader) = loader(start) else {
        return Ok(());
    };
    if loader.exists() {
        Ok(())
    } else {
        let loader = loader.display();
        let reason =
            format!("it needs {loader}, which is not here: it was built for another system");
        Err(not_executable(path, &reason))
    }
}

/// Whether two binaries are for different machines. Many systems of 64 bits also run programs of 32
/// bits, so only those of the same width are compared.
fn is_of_other_machine(elf: &[u8], own: &[u8]) -> bool {
    elf.get(4) == own.get(4) && elf.get(18..20) != own.get(18..20)
}

/// Whether the system may run binaries of other machines. The folder is empty in a container, which
/// cannot see what its host has registered.
fn may_translate(translators: &Path) -> bool {
    let Ok(registered) = fs::read_dir(translators) else {
        return false;
    };
    let mut registered = registered.flatten().peekable();
    let is_for_binaries = |entry: fs::DirEntry| {
        let about = fs::read_to_string(entry.path());
        about.is_ok_and(|about| about.contains("magic 7f454c46"))
    };
    registered.peek().is_none() || registered.any(is_for_binaries)
}

/// What a 64-bit binary names as its loader, if that stands near its begin, as usual.
fn loader(elf: &[u8]) -> Option<PathBuf> {
    const IS_64_BIT: u8 = 2;
    const LOADER: usize = 3;
    let number = |at: usize, bytes: usize| {
        let mut number = elf.get(at..at + bytes)?.to_vec();
        number.resize(8, 0);
        let number = u64::from_le_bytes(number.try_into().ok()?);
        usize::try_from(number).ok()
    };
    if *elf.get(4)? != IS_64_BIT || cfg!(target_endian = "big") {
        return None;
    }
    let (table, size, count) = (number(32, 8)?, number(54, 2)?, number(56, 2)?);
    let segments = (0..count).map(|n| table.checked_add(n * size));
    let segment = segments
        .flatten()
        .find(|at| number(*at, 4) == Some(LOADER))?;
    let from = number(segment.checked_add(8)?, 8)?;
    let name = elf.get(from..)?.split(|byte| *byte == 0).next()?;
    Some(PathBuf::from(OsStr::from_bytes(name)))
}

fn find(name: &OsStr, is_alone: bool) -> Result<PathBuf, Problem> {
    let not_found = || {
        let mut message = format!("{}: command not found; nothing was claimed", name.display());
        // `once run x -- "ls -l"`
        if is_alone && name.as_bytes().contains(&b' ') {
            message.push_str(
                ". It is one word here: leave out the quotes around it, or put `sh -c` before it",
            );
        }
        Problem::new(NOT_FOUND, message)
    };
    if name.as_bytes().contains(&b'/') {
        let path = PathBuf::from(name);
        return if is_executable(&path) {
            Ok(path)
        } else if path.exists() {
            let reason = "this user may not execute it";
            Err(not_executable(&path, reason))
        } else {
            Err(not_found())
        };
    }
    let paths = std::env::var_os("PATH").unwrap_or_else(|| PATH.into());
    let mut is_there = None;
    for folder in std::env::split_paths(&paths) {
        let folder = if folder.as_os_str().is_empty() {
            PathBuf::from(".")
        } else {
            folder
        };
        let path = folder.join(name);
        if is_executable(&path) && !name.is_empty() {
            return Ok(path);
        }
        is_there = is_there.or(path.is_file().then_some(path));
    }
    Err(is_there.map_or_else(not_found, |path| {
        not_executable(&path, "this user may not execute it")
    }))
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, AccessFlags::X_OK).is_ok()
}

fn not_executable(path: &Path, reason: &str) -> Problem {
    Problem::new(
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
    fn a_command_is_found_as_by_a_shell() {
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
    fn what_cannot_be_executed_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("script");
        let write = |text: &[u8], mode| {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            path.to_str().unwrap().to_owned()
        };
        assert_eq!(code(&write(b"#!/bin/sh\n", 0o644)), NOT_EXECUTABLE);
        assert_eq!(code(&write(b"#!/no/such -x\n", 0o755)), NOT_EXECUTABLE);
        assert_eq!(code(&write(b"#!/bin/sh\r\n", 0o755)), NOT_EXECUTABLE);
        assert!(Program::find(&[write(b"#! /bin/sh -e\n", 0o755).into()]).is_ok());
        for (by_env, is_there) in [
            ("sh", true),
            ("-S sh -e", true),
            ("A=1 no-such", true),
            ("-S 'no-such' -x", true),
            ("no-such", false),
            ("-S no-such -x", false),
        ] {
            let text = format!("#!/usr/bin/env {by_env}\n");
            let found = Program::find(&[write(text.as_bytes(), 0o755).into()]);
            assert_eq!(found.is_ok(), is_there, "{by_env}");
        }
        let by_shell = Program::find(&[write(b"exit 3\n", 0o755).into()]).unwrap();
        assert_eq!(by_shell.path, Path::new("/bin/sh"));
    }

    #[test]
    fn binary_of_another_machine_is_noticed_if_nothing_translates_it() {
        let elf = |width, machine| {
            let mut elf = [0; 20];
            (elf[4], elf[18]) = (width, machine);
            elf
        };
        let (x86, x86_64, arm_64) = (elf(1, 3), elf(2, 62), elf(2, 183));
        let is_other = [x86, x86_64, arm_64].map(|elf| is_of_other_machine(&elf, &x86_64));
        assert_eq!(is_other, [false, false, true]);
        let folder = tempfile::tempdir().unwrap();
        let translators = folder.path();
        assert!(!may_translate(&translators.join("none")));
        assert!(may_translate(translators));
        fs::write(translators.join("status"), "enabled\n").unwrap();
        assert!(!may_translate(translators));
        let qemu = "enabled\ninterpreter /usr/bin/qemu\noffset 0\nmagic 7f454c460201\n";
        fs::write(translators.join("qemu"), qemu).unwrap();
        assert!(may_translate(translators));
    }

    #[test]
    fn binary_of_another_system_is_noticed() {
        let own = std::fs::read("/bin/sh").unwrap();
        let Some(known) = loader(&own[..own.len().min(START_BYTES as usize)]) else {
            let is_usual = cfg!(all(target_env = "gnu", target_pointer_width = "64"));
            assert!(!is_usual, "/bin/sh has a loader here");
            return;
        };
        assert!(known.exists(), "{}", known.display());
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("sh");
        let name = known.to_str().unwrap().as_bytes();
        let at = own
            .windows(name.len())
            .position(|bytes| bytes == name)
            .unwrap();
        let mut other = own;
        other[at + 1] = b'X';
        std::fs::write(&path, other).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let refused = Program::find(&[path.into()]).unwrap_err();
        assert!(
            refused.message.contains("another system"),
            "{}",
            refused.message
        );
    }
}
