//! `once inspect --entries`: one JSON line per entry.
//!
//! The lines double as an export, so every key and value can be recovered from its field. Bytes are
//! shown as a string only if encoding that string gives the same bytes.

use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use raft_once::MapKey;
use raft_once::internal::inspect::{Content, Entry, EntryKind, KnownNames, Source, for_each_entry};
use raft_once::internal::{VALUE_BYTES_CAP, decode_value, encode_value, is_self_describing};
use raft_once::task::Status;
use serde_json::{Map, Value, json};

use super::progress::ProgressNotes;
use crate::cell_value::{self, CELL_TYPE, MAP_TYPE};
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::output::value_json::{self, without_nulls};
use crate::resource::Resource;

/// Lines are collected up to this size, to save system calls.
const BATCH_BYTES: usize = 64 * 1024;

type Object = Map<String, Value>;

pub(super) fn print(sources: &[Source], names: &[String], notes: &mut ProgressNotes) -> ExitResult {
    let names = [names, &["default".into()]].concat();
    let known = KnownNames {
        names: &names,
        default_map_type: MAP_TYPE,
    };

    let mut batch = String::new();
    let mut on_progress = |progress| notes.on_entries(progress);
    for_each_entry(sources, known, &mut on_progress, |entry| {
        batch += &console::escape_json(&to_json(sources, &entry).to_string());
        batch.push('\n');

        if batch.len() >= BATCH_BYTES {
            console::print(&batch)?;
            batch.clear();
        }
        Ok::<_, CliError>(())
    })?;
    console::print(&batch)
}

/// Returns the line of an entry. With a single source, the content is in the line itself.
fn to_json(sources: &[Source], entry: &Entry<'_>) -> Value {
    let mut line = identify(entry);
    if let [only] = &entry.holdings[..] {
        line.extend(only.content.iter().flat_map(|it| describe(entry, it)));
        return line.into();
    }

    let holdings = sources.iter().zip(&entry.holdings);
    let holdings = holdings.map(|(source, holding)| {
        let mut object = without_nulls(json!({
            "path": source.summary().path.to_string_lossy(),
            "present": holding.content.is_some(),
            "loses": holding.loses,
        }));
        object.extend(holding.content.iter().flat_map(|it| describe(entry, it)));
        object
    });
    line.insert("sources".into(), holdings.collect());
    line.into()
}

/// Returns the fields that say which entry this is.
fn identify(entry: &Entry<'_>) -> Object {
    let (kind, group_field, (key_name, key)) = match entry.kind {
        EntryKind::Cell => ("cell", "name", ("key", Value::Null)),
        EntryKind::MapEntry => ("map", "name", key_field(entry)),
        EntryKind::ExpiringEntry => ("expiring-map", "name", key_field(entry)),
        EntryKind::Task => {
            let name = String::from_utf8_lossy(entry.key);
            ("task", "namespace", ("name", name.into()))
        }
        EntryKind::Job => {
            let id = entry.key.try_into().ok().map(u64::from_be_bytes);
            ("job", "namespace", ("id", id.into()))
        }
    };

    without_nulls(json!({
        "kind": kind,
        "group": entry.group.to_string(),
        group_field: entry.group_name,
        "type": entry.type_name,
        key_name: key,
    }))
}

/// Returns the key of a map entry as text, unless the map is known to have another key type.
fn key_field(entry: &Entry<'_>) -> (&'static str, Value) {
    // The type name of a map has the form `(KEY, VALUE)`.
    let has_text_keys = |type_name: &str| type_name.starts_with(&format!("({CELL_TYPE}, "));
    let may_be_text = entry.type_name.as_deref().is_none_or(has_text_keys);

    let mut rest = entry.key;
    match String::decode(&mut rest) {
        Some(text) if may_be_text && rest.is_empty() => ("key", text.into()),
        _ => ("encodedKey", BASE64.encode(entry.key).into()),
    }
}

/// Returns the fields that say what one source has.
fn describe(entry: &Entry<'_>, content: &Content) -> Object {
    without_nulls(match content {
        Content::Value {
            encoded,
            version,
            proposed_at_ms,
            expires_at_ms,
        } => {
            let mut object = value_fields(entry, encoded);
            object["version"] = version.as_u64().into();
            object["proposedAt"] = format_ms(*proposed_at_ms).into();
            object["expiresAt"] = expires_at_ms.map(format_ms).into();
            object
        }
        Content::Task(status) => describe_task(status),
        Content::Job(job) => json!({
            "version": job.version.as_u64(),
            "name": job.name,
            "schedule": job.schedule,
            "timezone": job.timezone,
            "command": job.command,
            "api": job.url,
            "paused": job.is_paused,
            "lastRun": job.last_run,
        }),
    })
}

/// Returns a value as `once cell --json` shows it if it is a string, and otherwise as it is stored.
fn value_fields(entry: &Entry<'_>, encoded: &[u8]) -> Value {
    let may_be_string = entry.type_name.as_deref().is_none_or(|type_name| {
        let is_map = !matches!(entry.kind, EntryKind::Cell);
        type_name == CELL_TYPE || (is_map && type_name.ends_with(&format!(", {CELL_TYPE})")))
    });

    if may_be_string && let Some(bytes) = string_bytes(encoded) {
        let (key, text) = cell_value::json_field(&bytes);
        return json!({ key: text });
    }
    json!({ "encoded": BASE64.encode(encoded), "json": value_json::to_json(encoded) })
}

/// Returns the contents of a value that has exactly the encoding of `once cell` and the HTTP API.
fn string_bytes(encoded: &[u8]) -> Option<Vec<u8>> {
    if is_self_describing(encoded) {
        return None;
    }
    let bytes: Vec<u8> = decode_value(encoded).ok()?;
    let reencoded = encode_value(&bytes, VALUE_BYTES_CAP).ok()?;
    (reencoded == encoded).then_some(bytes)
}

/// Returns the parts of the resource that `once get --json` prints.
fn describe_task(status: &Status) -> Value {
    // The line names the namespace if it is known, and conditions only restate the status.
    let mut resource = json!(Resource::of("", status));
    if let Some(task_status) = resource["status"].as_object_mut() {
        task_status.remove("conditions");
    }

    json!({
        "version": status.version.as_u64(),
        "labels": resource["metadata"]["labels"],
        "annotations": resource["metadata"]["annotations"],
        "spec": resource["spec"],
        "status": resource["status"],
    })
}

fn format_ms(unix_ms: u64) -> String {
    let at = UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    console::format_time(at.unwrap_or(UNIX_EPOCH))
}
