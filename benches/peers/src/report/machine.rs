//! The machine, versions and settings of a run.

use std::io::Write;
use std::os::linux::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use crate::child::find;
use crate::format;
use crate::plan::VALUE_BYTES;
use crate::report::section::Table;
use crate::systems::{Available, ETCD, HIQLITE, ONCE, OURS, REDIS};

/// The versions that this program was built with.
const LOCK: &str = include_str!("../../Cargo.lock");

const CPU: &str = "CPU";
const FSYNC: &str = "Append and fsync, median";

/// Describes the machine, the disk under `data` and the available systems.
pub fn describe(data: &Path, available: &Available) -> Table {
    let mut table = Table::new(&["Conditions", ""]);
    let mut line = |name: &str, value: String| table.rows.push(vec![name.into(), value]);
    line("Date", output_of("date", &["-u", "+%Y-%m-%d"]));
    line(CPU, cpu_model());
    line("Memory", memory());
    line(
        "Kernel",
        format!("Linux {}", read("/proc/sys/kernel/osrelease")),
    );
    line("Disk", disk(data));
    line(FSYNC, fsync(data).unwrap_or(UNKNOWN.into()));
    line(
        "Network",
        if available.isolated {
            "loopback, in a network namespace that has nothing else".into()
        } else {
            "loopback".into()
        },
    );
    line("Load before the run", load_average());
    line(OURS, commit());
    line("Compiler", output_of("rustc", &["--version"]));
    let crates = ["openraft", "iroh", "redb", "tokio", "etcd-client", "redis"];
    let crates = crates.map(|name| format!("{name} {}", locked(name)));
    line("Crates", crates.join(", "));
    for (system, settings) in SETTINGS {
        if available.missing.iter().all(|(name, _)| *name != system) {
            if let Some(version) = version(system, available) {
                line(system, version);
            }
            line(&format!("{system} settings"), settings.into());
        }
    }
    table
}

/// Summarizes the table of [`describe`], for the chart.
pub fn caption(conditions: &Table) -> String {
    let value = |name: &str| {
        let row = conditions.rows.iter().find(|row| row[0] == name);
        row.map_or(UNKNOWN, |row| row[1].as_str())
    };
    let etcd = value(ETCD).trim_start_matches("etcd Version: ");

    format!(
        "{OURS} {} and {ETCD} {etcd}, with default settings. Three servers and their clients share \
         one machine ({}; fsync {}). The clients run in another process, and commit new keys with \
         {VALUE_BYTES}-byte values. Each pair of bars has its own scale.",
        locked(OURS),
        value(CPU),
        value(FSYNC),
    )
}

fn version(system: &str, available: &Available) -> Option<String> {
    let first_line = |program: &Path| {
        let version = output_of(&program.display().to_string(), &["--version"]);
        version.lines().next().unwrap_or_default().to_string()
    };
    match system {
        ONCE => available.once.as_deref().map(first_line),
        ETCD => available.etcd.as_deref().map(first_line),
        REDIS => available.redis.as_deref().map(first_line),
        HIQLITE => Some(locked("hiqlite")),
        _ => None,
    }
}

/// The settings that differ from each system's defaults.
const SETTINGS: [(&str, &str); 5] = [
    (
        OURS,
        "three voters, each a process with a `data_dir`; encrypted connections",
    ),
    (
        ONCE,
        "three voters, each a process with a `--data-dir`; plain HTTP with a ticket",
    ),
    (
        ETCD,
        "three members, each a process with a `--data-dir`; no TLS; `--log-level=error`",
    ),
    (
        HIQLITE,
        "three nodes, each a process with a `data_dir`; no TLS; `LogSync::Immediate`, which \
         fsyncs the Raft log before each response, unless a row says \"default\": then the fsync \
         follows within 200 ms; SQLite runs with `synchronous=OFF`, which cannot be changed",
    ),
    (
        REDIS,
        "one server, no replica; `--appendonly yes --appendfsync always --save \"\"`; no TLS",
    ),
];

/// Returns the median time to append 100 bytes to a file in `data` and fsync it.
fn fsync(data: &Path) -> std::io::Result<String> {
    let mut file = tempfile::tempfile_in(data)?;
    let mut times = Vec::new();
    for _ in 0..101 {
        let start = Instant::now();
        file.write_all(&[1; 100])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(format::duration(times[times.len() / 2]))
}

fn cpu_model() -> String {
    let info = read("/proc/cpuinfo");
    let names = info.lines().filter_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == "model name").then(|| value.trim().to_string())
    });
    let names: Vec<String> = names.collect();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let name = names.first().map_or("unknown model", String::as_str);
    format!("{cores} cores, {name}")
}

fn memory() -> String {
    let info = read("/proc/meminfo");
    let kib = info
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| {
            rest.trim()
                .trim_end_matches("kB")
                .trim()
                .parse::<f64>()
                .ok()
        });
    kib.map_or("unknown".into(), |kib| {
        format!("{} GiB", format::digits(kib / 1024.0 / 1024.0))
    })
}

fn load_average() -> String {
    let load = read("/proc/loadavg");
    let minute = load.split(' ').next().unwrap_or("?").to_string();
    format!("load average {minute} over the last minute")
}

/// Describes the file system and the disk that hold `data`.
fn disk(data: &Path) -> String {
    let Ok(metadata) = std::fs::metadata(data) else {
        return "unknown".into();
    };
    let device = metadata.st_dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = read("/proc/self/mountinfo");
    let file_system = mounts.lines().find_map(|line| {
        let of_device = line.split(' ').nth(2)? == format!("{major}:{minor}");
        let kind = line.split_once(" - ")?.1.split(' ').next()?;
        of_device.then(|| kind.to_string())
    });
    // A partition has no queue of its own: that of its disk is one directory up.
    let block = format!("/sys/dev/block/{major}:{minor}");
    let queues = ["queue/rotational", "../queue/rotational"];
    let rotational = queues.map(|queue| read(&format!("{block}/{queue}")));
    let kind = match rotational.iter().find(|text| !text.is_empty()) {
        Some(text) if text == "0" => "non-rotational",
        Some(_) => "rotational or virtual",
        None => "unknown type",
    };
    let name = std::fs::canonicalize(&block).ok();
    let name = name.and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    format!(
        "{} on {} ({kind})",
        file_system.unwrap_or("an unknown file system".into()),
        name.unwrap_or("an unknown device".into()),
    )
}

fn commit() -> String {
    let directory = env!("CARGO_MANIFEST_DIR");
    let git = |args: &[&str]| output_of("git", &[&["-C", directory], args].concat());
    let commit = git(&["rev-parse", "--short=10", "HEAD"]);
    if commit == UNKNOWN {
        return locked("raft-once");
    }
    let changed = git(&[
        "status",
        "--porcelain",
        "--",
        "../../src",
        "../../Cargo.toml",
    ]);
    let changed = if changed.is_empty() {
        ""
    } else {
        ", with uncommitted changes"
    };
    format!("{}, commit {commit}{changed}", locked("raft-once"))
}

/// Returns a crate's version from the lock file, or the highest if it has several.
fn locked(name: &str) -> String {
    let entry = format!("name = \"{name}\"\nversion = \"");
    let after = LOCK.rsplit_once(&entry).map(|(_, after)| after);
    let version = after.and_then(|after| after.split('"').next());
    version.unwrap_or(UNKNOWN).into()
}

const UNKNOWN: &str = "unknown";

fn output_of(program: &str, args: &[&str]) -> String {
    let program = find(program).unwrap_or(program.into());
    match Command::new(program).args(args).output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().into()
        }
        _ => UNKNOWN.into(),
    }
}

fn read(path: &str) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.trim().into()
}
