//! The `--output` formats, and the subset of kubectl's JSONPath templates that they support.

use std::str::FromStr;

use serde_json::Value;

use super::value_json::to_text;

/// The output format for tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Table,
    Wide,
    Name,
    Json,
    Yaml,
    JsonPath(Vec<TemplatePart>),
}

/// A part of a template: an expression such as `{.status.state}`, or literal text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TemplatePart {
    Text(String),
    Field(Vec<PathStep>),
}

/// A step of a path: `.status`, `[0]`, `[*]` or `[?(@.type=="Ready")]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PathStep {
    Name(String),
    All,
    /// Selects the items whose field at this path equals this text.
    Filter(Vec<PathStep>, String),
}

impl FromStr for OutputFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text {
            "table" => Self::Table,
            "wide" => Self::Wide,
            "name" => Self::Name,
            "json" => Self::Json,
            "yaml" => Self::Yaml,
            _ => match text.strip_prefix("jsonpath=") {
                Some(template) => Self::JsonPath(parse_template(template)?),
                None => return Err("use table, wide, name, json, yaml or jsonpath=TEMPLATE".into()),
            },
        })
    }
}

/// Splits a template into literal text and the expressions in braces.
fn parse_template(template: &str) -> Result<Vec<TemplatePart>, String> {
    let mut parts = Vec::new();
    let mut remaining = template;
    while let Some((text, tail)) = remaining.split_once('{') {
        let (path, tail) = tail.split_once('}').ok_or("missing `}`")?;
        parts.push(TemplatePart::Text(text.into()));

        // The braces contain either a quoted string, such as `{"\n"}`, or a path.
        parts.push(match path.strip_prefix('"') {
            Some(quoted) => {
                let quoted = quoted.strip_suffix('"').ok_or("missing closing `\"`")?;
                TemplatePart::Text(quoted.replace("\\n", "\n").replace("\\t", "\t"))
            }
            None => TemplatePart::Field(parse_path(path)?),
        });
        remaining = tail;
    }

    parts.push(TemplatePart::Text(remaining.into()));
    Ok(parts)
}

fn parse_path(path: &str) -> Result<Vec<PathStep>, String> {
    let path = path.trim().trim_start_matches('$');
    if !path.starts_with(['.', '[']) {
        let reason = "it must start with a dot, as in {.status.state}";
        return Err(format!("invalid path {path:?}: {reason}"));
    }
    if path.contains("..") {
        return Err(format!(
            "invalid path {path:?}: recursive descent (..) is not supported"
        ));
    }

    let mut steps = Vec::new();
    let mut remaining = path;
    while !remaining.is_empty() {
        let (step, tail) = match remaining.strip_prefix('[') {
            Some(inner) => parse_bracket(inner)?,
            None => parse_name(remaining.trim_prefix('.')),
        };
        steps.extend(step);
        remaining = tail;
    }
    Ok(steps)
}

/// Parses a field name up to the next dot or bracket, and returns the remaining input. `\.` is a
/// literal dot.
fn parse_name(text: &str) -> (Option<PathStep>, &str) {
    let mut name = String::new();
    let mut end = text.len();
    let mut is_escaped = false;
    for (index, c) in text.char_indices() {
        match c {
            '\\' if !is_escaped => is_escaped = true,
            '.' | '[' if !is_escaped => {
                end = index;
                break;
            }
            _ => {
                name.push(c);
                is_escaped = false;
            }
        }
    }

    let step = match name.as_str() {
        "" => None,
        "*" => Some(PathStep::All),
        _ => Some(PathStep::Name(name)),
    };
    (step, &text[end..])
}

/// Parses the contents of a bracket step, and returns the input after the closing bracket.
fn parse_bracket(text: &str) -> Result<(Option<PathStep>, &str), String> {
    let syntax_error = || {
        format!("invalid subscript [{text}: expected a number, *, 'a name' or ?(@.type==\"Ready\")")
    };

    if let Some(filter) = text.strip_prefix("?(@") {
        let (filter, tail) = filter.split_once(")]").ok_or_else(syntax_error)?;
        let (field, expected) = filter.split_once("==").ok_or_else(syntax_error)?;
        let expected = expected.trim().trim_matches(['"', '\'']);
        let step = PathStep::Filter(parse_path(field)?, expected.into());
        return Ok((Some(step), tail));
    }

    let (inner, tail) = text.split_once(']').ok_or_else(syntax_error)?;
    let quoted = inner.strip_circumfix('\'', '\'');
    let step = match quoted {
        Some(name) => PathStep::Name(name.into()),
        None if inner == "*" => PathStep::All,
        None if inner.parse::<usize>().is_ok() => PathStep::Name(inner.into()),
        None => return Err(syntax_error()),
    };
    Ok((Some(step), tail))
}

/// Returns all values that `path` selects within `value`.
fn select<'a>(value: &'a Value, path: &[PathStep]) -> Vec<&'a Value> {
    let Some((step, remaining)) = path.split_first() else {
        return vec![value];
    };

    let matches: Vec<&Value> = match (step, value) {
        (PathStep::All, Value::Array(items)) => items.iter().collect(),
        (PathStep::All, Value::Object(fields)) => fields.values().collect(),
        // `kubectl` prints a list as an object with `items`, whereas `once` prints an array. Skip
        // that step, so that templates such as `{.items[*].metadata.name}` work.
        (PathStep::Name(name), Value::Array(_)) if name == "items" => vec![value],
        (PathStep::Name(name), Value::Array(items)) => {
            let index = name.parse::<usize>().ok();
            let item = index.and_then(|index| items.get(index));
            item.into_iter().collect()
        }
        (PathStep::Name(name), _) => value.get(name).into_iter().collect(),
        (PathStep::Filter(field, expected), Value::Array(items)) => {
            let is_match = |item: &&Value| {
                select(item, field)
                    .into_iter()
                    .map(to_text)
                    .any(|actual| actual == *expected)
            };
            items.iter().filter(is_match).collect()
        }
        (PathStep::All | PathStep::Filter(..), _) => Vec::new(),
    };

    matches
        .into_iter()
        .flat_map(|inner| select(inner, remaining))
        .collect()
}

/// Renders a template. The values that one expression selects are separated by spaces.
pub(crate) fn render_template(parts: &[TemplatePart], value: &Value) -> String {
    let texts = parts.iter().map(|part| match part {
        TemplatePart::Text(text) => text.clone(),
        TemplatePart::Field(path) => {
            let matches = select(value, path).into_iter().map(to_text);
            matches.collect::<Vec<_>>().join(" ")
        }
    });
    texts.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_render_as_in_kubectl() {
        let value = json!({"a": {"b": "x"}, "c": [{"d": 1}, {"d": 2}]});
        for (template, expected) in [
            ("{.a.b}", "x"),
            ("{.a.b}{\"\\n\"}", "x\n"),
            ("b={.a.b}, d={.c[1].d}", "b=x, d=2"),
            ("{.c[*].d}", "1 2"),
            ("{.missing}", ""),
            ("{.a}", "{\"b\":\"x\"}"),
        ] {
            let Ok(OutputFormat::JsonPath(parts)) = format!("jsonpath={template}").parse() else {
                panic!("{template}");
            };
            assert_eq!(render_template(&parts, &value), expected, "{template}");
        }
        for invalid in [
            "jsonpath={.a",
            "jsonpath={a}",
            "jsonpath={range .items[*]}",
            "jsonpath={..a}",
            "jsonpath={.a[1:2]}",
            "jsonpath={.a[?(@.b)]}",
            "xml",
        ] {
            assert!(invalid.parse::<OutputFormat>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn lists_conditions_and_labels_are_found_as_in_kubectl() {
        let task = |name: &str| {
            json!({
                "metadata": {"name": name, "labels": {"app.kubernetes.io/name": "web"}},
                "conditions": [{"type": "Ready", "ok": "True"}, {"type": "Failed", "ok": "False"}],
            })
        };
        let tasks = json!([task("a"), task("b")]);
        for (template, expected) in [
            ("{.items[*].metadata.name}", "a b"),
            ("{[*].metadata.name}", "a b"),
            ("{.items[1].metadata.name}", "b"),
            ("{[0].conditions[?(@.type==\"Failed\")].ok}", "False"),
            ("{[0].metadata.labels.app\\.kubernetes\\.io/name}", "web"),
            ("{[0].metadata.labels['app.kubernetes.io/name']}", "web"),
        ] {
            let Ok(OutputFormat::JsonPath(parts)) = format!("jsonpath={template}").parse() else {
                panic!("{template}");
            };
            assert_eq!(render_template(&parts, &tasks), expected, "{template}");
        }
    }
}
