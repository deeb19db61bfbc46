//! Field and label selectors: `metadata.name=db-init`, `app=web,tier in (front, back),!old`.
//!
//! `kubectl delete` deletes whatever a list returns. Every requirement is therefore either applied
//! or refused, because a dropped one widens the deletion.

use std::collections::BTreeMap;

use raft_once::task::Status;

pub(super) const NAME: &str = "metadata.name";
pub(super) const NAMESPACE: &str = "metadata.namespace";

/// The requirements that an object must all meet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selector {
    fields: Vec<(String, Rule)>,
    labels: Vec<(String, Rule)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Rule {
    OneOf(Vec<String>),
    NoneOf(Vec<String>),
    Exists,
    Missing,
}

impl Rule {
    fn matches(&self, value: Option<&str>) -> bool {
        let is_in = || {
            self.values()
                .iter()
                .any(|candidate| Some(candidate.as_str()) == value)
        };
        match self {
            Self::OneOf(_) => is_in(),
            Self::NoneOf(_) => !is_in(),
            Self::Exists => value.is_some(),
            Self::Missing => value.is_none(),
        }
    }

    fn values(&self) -> &[String] {
        match self {
            Self::OneOf(values) | Self::NoneOf(values) => values,
            Self::Exists | Self::Missing => &[],
        }
    }
}

impl Selector {
    /// Parses a field selector, which may name only `supported` fields, and a label selector.
    pub(super) fn parse(fields: &str, labels: &str, supported: &[&str]) -> Result<Self, String> {
        let mut selector = Self::default();

        for term in field_terms(fields) {
            let (field, rule) = field_rule(term).ok_or_else(|| unparsable(term))?;
            if !supported.contains(&field) {
                return Err(format!("field label not supported: {field}"));
            }
            selector.fields.push((field.into(), rule));
        }

        for term in label_terms(labels) {
            let (name, rule) = label_rule(term)?;
            let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
            // An operator inside a value indicates a second requirement with a mistyped separator.
            let has_operator = |value: &String| value.contains(['(', ')', ',', '=', '!', '<', '>']);
            let is_valid_name = !name.is_empty() && name.chars().all(is_name_char);
            if !is_valid_name || rule.values().iter().any(has_operator) {
                return Err(unparsable(term));
            }
            selector.labels.push((name.into(), rule));
        }

        // `-l "$A,$B"` with both variables unset must not select everything.
        if selector.labels.is_empty() && labels.contains(',') {
            return Err(unparsable(labels));
        }

        Ok(selector)
    }

    /// Returns the value that `field` must equal, if there is one.
    pub(super) fn required_value(&self, field: &str) -> Option<&str> {
        self.fields.iter().find_map(|(name, rule)| match rule {
            Rule::OneOf(values) if name == field => values.first().map(String::as_str),
            _ => None,
        })
    }

    /// Returns whether `value` meets all requirements on `field`.
    pub(super) fn matches_field(&self, field: &str, value: &str) -> bool {
        let mut rules = self.fields.iter();
        rules.all(|(name, rule)| name != field || rule.matches(Some(value)))
    }

    pub(super) fn matches_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        let mut rules = self.labels.iter();
        rules.all(|(name, rule)| rule.matches(labels.get(name).map(String::as_str)))
    }

    pub(super) fn matches(&self, namespace: &str, status: &Status) -> bool {
        self.matches_fields(namespace, status) && self.matches_labels(&status.metadata.labels)
    }

    /// Returns whether a task meets the field selector. Unlike its labels, its fields never change.
    pub(super) fn matches_fields(&self, namespace: &str, status: &Status) -> bool {
        self.matches_field(NAMESPACE, namespace) && self.matches_field(NAME, &status.name)
    }
}

/// Splits a field selector at the commas that no backslash escapes.
fn field_terms(text: &str) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    let terms = text.split(move |c| {
        let is_separator = c == ',' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_separator
    });
    terms.filter(|term| !term.trim().is_empty())
}

/// Parses `field=value`, `field==value` or `field!=value`.
fn field_rule(term: &str) -> Option<(&str, Rule)> {
    let (field, value) = term.split_once('=')?;

    // The split has consumed the first `=`, which leaves `!` on the field or `=` on the value.
    let is_negated = field.ends_with('!');
    let (field, value) = match field.strip_suffix('!') {
        Some(field) => (field, value),
        None => (field, value.trim_prefix('=')),
    };

    // A task name may begin or end with a space, so only `field = value` is trimmed.
    let is_padded = field.ends_with(' ');
    let value = unescape(if is_padded { value.trim() } else { value })?;

    let rule = if is_negated {
        Rule::NoneOf(vec![value])
    } else {
        Rule::OneOf(vec![value])
    };
    Some((field.trim(), rule))
}

/// Resolves the escapes that Kubernetes clients write for a backslash, a comma and an equals sign.
/// Returns `None` for any other escape, or for an equals sign without one.
fn unescape(value: &str) -> Option<String> {
    let mut chars = value.chars();
    let mut unescaped = String::new();
    while let Some(c) = chars.next() {
        unescaped.push(match c {
            '\\' => chars
                .next()
                .filter(|next| matches!(next, '\\' | ',' | '='))?,
            '=' => return None,
            c => c,
        });
    }
    Some(unescaped)
}

/// Splits a label selector at the commas outside parentheses.
fn label_terms(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    let parts = text.split(move |c| {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        c == ',' && depth == 0
    });
    parts.map(str::trim).filter(|part| !part.is_empty())
}

/// Parses `name`, `!name`, `name=value`, `name==value`, `name!=value`, `name in (a, b)` or
/// `name notin (a, b)`.
fn label_rule(text: &str) -> Result<(&str, Rule), String> {
    let single_value = |value: &str| vec![value.trim().to_owned()];

    if let Some(name) = text.strip_prefix('!') {
        return Ok((name.trim(), Rule::Missing));
    }
    if let Some((name, value)) = text.split_once("!=") {
        return Ok((name.trim(), Rule::NoneOf(single_value(value))));
    }
    if let Some((name, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
        return Ok((name.trim(), Rule::OneOf(single_value(value))));
    }
    let Some((name, remainder)) = text.split_once(char::is_whitespace) else {
        return Ok((text, Rule::Exists));
    };

    let list = |values: &str| {
        let list = values.trim().strip_circumfix('(', ')')?;
        if list.trim().is_empty() {
            return None;
        }
        Some(list.split(',').flat_map(single_value).collect())
    };
    let remainder = remainder.trim();
    let rule = if let Some(values) = remainder.strip_prefix("in") {
        list(values).map(Rule::OneOf)
    } else if let Some(values) = remainder.strip_prefix("notin") {
        list(values).map(Rule::NoneOf)
    } else {
        None
    };
    Ok((name, rule.ok_or_else(|| unparsable(text))?))
}

fn unparsable(requirement: &str) -> String {
    format!("unable to parse requirement: {requirement}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_selectors_match_as_in_kubernetes() {
        let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
        for (text, holds) in [
            ("app", true),
            ("app=web", true),
            ("app==web", true),
            ("app=db", false),
            ("app!=db", true),
            ("tier!=db", true),
            ("app in (db, web)", true),
            ("app in (db,web),tier", false),
            ("app notin (db, web)", false),
            ("tier notin (db)", true),
            ("!tier, app", true),
            ("!app", false),
        ] {
            let selector = Selector::parse("", text, &[]).unwrap();
            assert_eq!(selector.matches_labels(&labels), holds, "{text}");
        }
        for text in [
            "app within (a)",
            "app in a",
            "app in ()",
            "=x",
            "!=x",
            "n>5",
            "!",
            ",",
            "app!=db),tier=front",
            "app!=db tier=front",
        ] {
            assert!(Selector::parse("", text, &[]).is_err(), "{text}");
        }
    }

    #[test]
    fn fields_other_than_name_and_namespace_are_refused() {
        let named = fields("metadata.name=a,metadata.namespace=b").unwrap();
        assert_eq!(named.required_value(NAME), Some("a"));
        assert!(fields("status.phase=Pending").is_err());
    }

    #[test]
    fn field_values_are_unescaped_as_in_kubernetes() {
        for (text, name) in [
            ("metadata.name==a", "a"),
            ("metadata.name = a", "a"),
            ("metadata.name= a", " a"),
            (r"metadata.name=a\,b\=c", "a,b=c"),
            (r"metadata.name=a\\,metadata.namespace=b", r"a\"),
            ("metadata.name=a(,metadata.namespace=b", "a("),
        ] {
            assert_eq!(
                fields(text).unwrap().required_value(NAME),
                Some(name),
                "{text}"
            );
        }
        for text in [
            "metadata.name",
            "!metadata.name",
            "metadata.name in (a,b)",
            "metadata.name!=a metadata.namespace=b",
            r"metadata.name=a\b",
        ] {
            assert!(fields(text).is_err(), "{text}");
        }
    }

    fn fields(text: &str) -> Result<Selector, String> {
        Selector::parse(text, "", &[NAME, NAMESPACE])
    }
}
