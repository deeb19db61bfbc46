//! Field ownership and server-side apply.
//!
//! Every field that a client can set is a scalar in one of three maps, so a set of paths replaces
//! Kubernetes' structured merge. Fields that `once` itself has set have no owner: a manifest that
//! arrives after the first run takes them over without a conflict.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::error::KubeError;
use crate::output::console;
use crate::resource::API_VERSION;
use crate::resource::kube_fields::{self, FieldManager, FieldOperation};

/// The path prefixes of the maps that hold the settable fields.
const MAP_PREFIXES: [&str; 3] = [".metadata.annotations.", ".metadata.labels.", ".spec."];

/// Where client-side apply records its last configuration.
const LAST_APPLIED: &str = ".metadata.annotations.kubectl.kubernetes.io/last-applied-configuration";

/// The values of an object's settable fields, by path.
pub(super) type FieldValues = BTreeMap<String, Value>;

/// Returns the settable fields that `object` has, except for the server's reserved annotation.
pub(super) fn fields_of(object: &Value) -> FieldValues {
    let mut fields = FieldValues::new();
    for map in MAP_PREFIXES {
        let entries = map_keys(map).fold(object, |value, key| &value[key]);
        for (key, value) in entries.as_object().into_iter().flatten() {
            if !value.is_null() && key != kube_fields::ANNOTATION {
                fields.insert(format!("{map}{key}"), value.clone());
            }
        }
    }
    fields
}

/// Returns the keys that lead to a map, such as `metadata` and `labels` for `.metadata.labels.`.
fn map_keys(map: &str) -> impl Iterator<Item = &str> {
    map.split('.').filter(|key| !key.is_empty())
}

/// Returns the keys that lead to a field. The last one may contain dots: the path
/// `.metadata.labels.a.b/c` has the keys `metadata`, `labels` and `a.b/c`.
fn keys(path: &str) -> impl Iterator<Item = &str> {
    let split = |map| Some(map_keys(map).chain([path.strip_prefix(map)?]));
    MAP_PREFIXES
        .into_iter()
        .find_map(split)
        .into_iter()
        .flatten()
}

/// Sets a field, or removes it if `value` is null.
fn set_field(object: &mut Value, path: &str, value: Value) {
    // Build a merge patch such as `{"spec": {"ttl": value}}`, from the inside out.
    let keys: Vec<_> = keys(path).collect();
    let mut patch = value;
    for key in keys.into_iter().rev() {
        patch = json!({ key: patch });
    }
    json_patch::merge(object, &patch);
}

/// The managers of one object.
pub(super) struct Ownership(pub(super) Vec<FieldManager>);

impl Ownership {
    /// Gives `manager` the fields that its update has added or changed.
    pub(super) fn update(&mut self, manager: &str, before: &FieldValues, after: &FieldValues) {
        let changed = changed_paths(before, after);

        // A field that was removed or changed loses all of its owners.
        self.retain(|path| after.contains_key(path) && !changed.contains(path));

        if !changed.is_empty() {
            let mut owned = self.take(manager, FieldOperation::Update);
            owned.extend(changed);
            self.insert(manager, FieldOperation::Update, owned);
        }
    }

    /// Merges `config` into `live`, and removes the fields that only this manager's previous
    /// configuration had.
    pub(super) fn apply(
        &mut self,
        manager: &str,
        live: &mut Value,
        config: &Value,
        force: bool,
    ) -> Result<(), KubeError> {
        let current = fields_of(live);
        let applied = fields_of(config);
        self.retain(|path| current.contains_key(path));

        let changed = changed_paths(&current, &applied);
        if !force {
            self.check_conflicts(manager, &current, &changed)?;
        }

        // Repeating an apply must not change the time, and with it the resource version.
        let owned: BTreeSet<_> = applied.keys().cloned().collect();
        let is_unchanged = |entry: &FieldManager| {
            entry.is(manager, FieldOperation::Apply) && entry.fields == owned
        };
        let is_repeated = changed.is_empty() && self.0.iter().any(is_unchanged);
        if !is_repeated {
            let previous = self.take(manager, FieldOperation::Apply);
            self.retain(|path| !changed.contains(path));
            self.insert(manager, FieldOperation::Apply, owned);

            // A field that the manager no longer applies is removed, unless it has another owner.
            let is_unowned =
                |path: &&String| !self.0.iter().any(|entry| entry.fields.contains(*path));
            for path in previous.iter().filter(is_unowned) {
                set_field(live, path, Value::Null);
            }
        }

        for (path, value) in applied {
            set_field(live, &path, value);
        }

        // Keeping the last applied configuration current lets kubectl go back to client-side apply.
        // The recorded configuration must not contain the annotation itself.
        if manager == "kubectl" && fields_of(live).contains_key(LAST_APPLIED) {
            let mut last_applied = config.clone();
            if fields_of(&last_applied).contains_key(LAST_APPLIED) {
                set_field(&mut last_applied, LAST_APPLIED, Value::Null);
            }
            set_field(live, LAST_APPLIED, format!("{last_applied}\n").into());
        }
        Ok(())
    }

    /// Fails if another manager owns one of the `changed` fields.
    fn check_conflicts(
        &self,
        manager: &str,
        current: &FieldValues,
        changed: &BTreeSet<String>,
    ) -> Result<(), KubeError> {
        // kubectl takes over the fields of its client-side apply, unless they have changed since.
        let last_applied: Option<Value> = match current.get(LAST_APPLIED) {
            Some(Value::String(text)) if manager == "kubectl" => serde_json::from_str(text).ok(),
            _ => None,
        };
        let last_applied = fields_of(&last_applied.unwrap_or_default());
        let is_from_client_side_apply = |path: &String| {
            last_applied
                .get(path)
                .is_some_and(|value| current.get(path) == Some(value))
        };

        let mut conflicts = BTreeMap::new();
        let others = self.0.iter();
        for other in others.filter(|entry| !entry.is(manager, FieldOperation::Apply)) {
            let paths = other.fields.intersection(changed);
            let paths: Vec<_> = paths
                .filter(|path| !is_from_client_side_apply(path))
                .cloned()
                .collect();
            let owner = match other.operation {
                FieldOperation::Apply => format!("{:?}", other.name),
                FieldOperation::Update => format!("{:?} using {API_VERSION}", other.name),
            };
            if !paths.is_empty() {
                conflicts.insert(owner, paths);
            }
        }

        if conflicts.is_empty() {
            return Ok(());
        }
        Err(KubeError::apply_conflicts(&conflicts))
    }

    /// Keeps the fields for which `keep` is true, and drops managers that are left without any.
    fn retain(&mut self, keep: impl Fn(&String) -> bool) {
        for manager in &mut self.0 {
            manager.fields.retain(&keep);
        }
        self.0.retain(|manager| !manager.fields.is_empty());
    }

    /// Removes a manager's entry for `operation`, and returns the fields that it owned.
    fn take(&mut self, name: &str, operation: FieldOperation) -> BTreeSet<String> {
        let entries = self.0.extract_if(.., |entry| entry.is(name, operation));
        entries.flat_map(|entry| entry.fields).collect()
    }

    /// Adds an entry with the current time, unless `fields` is empty, and sorts the entries.
    fn insert(&mut self, name: &str, operation: FieldOperation, fields: BTreeSet<String>) {
        if !fields.is_empty() {
            self.0.push(FieldManager {
                name: name.into(),
                operation,
                time: Some(console::format_time(SystemTime::now())),
                fields,
            });
        }

        let order =
            |entry: &FieldManager| (entry.operation, entry.time.clone(), entry.name.clone());
        self.0.sort_by_key(order);
    }
}

/// Returns the paths that `after` adds or changes. Paths that it lacks are not included.
fn changed_paths(before: &FieldValues, after: &FieldValues) -> BTreeSet<String> {
    let changed = after.iter();
    let changed = changed.filter(|(path, value)| before.get(*path) != Some(value));
    changed.map(|(path, _)| path.clone()).collect()
}

/// Normalizes a timestamp from a client, because one that Go cannot parse would break every list
/// for other clients.
fn canonical_time(text: &str) -> Option<String> {
    let time = text.parse::<jiff::Timestamp>().ok()?;
    let seconds = time.as_second().try_into().ok()?;
    Some(console::format_time(
        UNIX_EPOCH + Duration::from_secs(seconds),
    ))
}

/// Renders `metadata.managedFields`.
pub(super) fn render(managers: &[FieldManager]) -> Value {
    let entry = |manager: &FieldManager| {
        // In the format FieldsV1, the path `.spec.ttl` is `{"f:spec": {"f:ttl": {}}}`.
        let mut fields = json!({});
        for path in &manager.fields {
            let mut node = &mut fields;
            for key in keys(path) {
                node = &mut node[format!("f:{key}")];
            }
            *node = json!({});
        }

        json!({
            "manager": manager.name,
            "operation": manager.operation,
            "apiVersion": API_VERSION,
            "time": manager.time.as_deref().and_then(canonical_time),
            "fieldsType": "FieldsV1",
            "fieldsV1": fields,
        })
    };
    managers.iter().map(entry).collect()
}

/// Parses `metadata.managedFields`, which kubectl, Helm and Flux rewrite when they move an object
/// to server-side apply. `[{}]` clears it. Returns `None` if an entry is malformed.
pub(super) fn parse(entries: &[Value]) -> Option<Vec<FieldManager>> {
    let entry = |entry: &Value| {
        let mut fields = BTreeSet::new();
        for map in MAP_PREFIXES {
            let set =
                map_keys(map).fold(&entry["fieldsV1"], |value, key| &value[format!("f:{key}")]);
            let members = set.as_object().into_iter().flat_map(|object| object.keys());
            let members = members.filter_map(|key| key.strip_prefix("f:"));
            fields.extend(members.map(|key| format!("{map}{key}")));
        }

        Some(FieldManager {
            name: entry["manager"].as_str()?.into(),
            operation: serde_json::from_value(entry["operation"].clone()).ok()?,
            time: entry["time"].as_str().and_then(canonical_time),
            fields,
        })
    };

    let entries = entries.iter().filter(|value| **value != json!({}));
    entries.map(entry).collect()
}
