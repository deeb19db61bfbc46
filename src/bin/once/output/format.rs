//! The formats in which tasks are printed: those of `kubectl`.

use std::str::FromStr;

use serde_json::Value;

/// As what tasks are printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Output {
    Table,
    Wide,
    Name,
    Json,
    Yaml,
    JsonPath(Vec<TemplatePart>),
}

/// A part of a template: `{.status.state}`, or text around it.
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
    /// The items in which this field has this text.
    Where(Vec<PathStep>, String),
}

impl FromStr for Output {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text {
            "table" => Self::Table,
            "wide" => Self::Wide,
            "name" => Self::Name,
            "json" => Self::Json,
            "yaml" => Self::Yaml,
            _ => match text.strip_prefix("jsonpath=") {
                Some(template) => Self::JsonPath(parse(template)?),
                None => return Err("use table, wide, name, json, yaml or jsonpath=TEMPLATE".into()),
            },
        })
    }
}

fn parse(template: &str) -> Result<Vec<TemplatePart>, String> {
    let (mut parts, mut rest) = (Vec::new(), template);
    while let Some((text, behind)) = rest.split_once('{') {
        let (path, behind) = behind.split_once('}').ok_or("a `}` is missing")?;
        if !text.is_empty() {
            parts.push(TemplatePart::Text(text.into()));
        }
        // {"\n"}
        parts.push(match path.strip_prefix('"') {
            Some(quoted) => {
                let quoted = quoted.strip_suffix('"').ok_or("a `\"` is missing")?;
                TemplatePart::Text(quoted.replace("\\n", "\n").replace("\\t", "\t"))
            }
            None => TemplatePart::Field(path_of(path)?),
        });
        rest = behind;
    }
    if !rest.is_empty() {
        parts.push(TemplatePart::Text(rest.into()));
    }
    Ok(parts)
}

fn path_of(path: &str) -> Result<Vec<PathStep>, String> {
    let path = path.trim().trim_start_matches('$');
    if !path.starts_with(['.', '[']) {
        let why = "it begins with a dot, as {.status.state}";
        return Err(format!("invalid path {path:?}: {why}"));
    }
    if path.contains("..") {
        return Err(format!("{path:?}: write each name between the dots"));
    }
    let (mut steps, mut rest) = (Vec::new(), path);
    while !rest.is_empty() {
        let (step, behind) = match rest.strip_prefix('[') {
            Some(inner) => bracket(inner)?,
            None => name(rest.strip_prefix('.').unwrap_or(rest)),
        };
        steps.extend(step);
        rest = behind;
    }
    Ok(steps)
}

/// A name up to the next dot or bracket. `\.` is a dot of the name.
fn name(text: &str) -> (Option<PathStep>, &str) {
    let (mut name, mut at, mut is_escaped) = (String::new(), text.len(), false);
    for (place, c) in text.char_indices() {
        match c {
            '\\' if !is_escaped => is_escaped = true,
            '.' | '[' if !is_escaped => {
                at = place;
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
    (step, &text[at..])
}

/// What stands in brackets, and what after them.
fn bracket(text: &str) -> Result<(Option<PathStep>, &str), String> {
    let unknown = || {
        let known = "a number, *, 'a name' or ?(@.type==\"Ready\")";
        format!("[{text}: in brackets stands {known}")
    };
    if let Some(filter) = text.strip_prefix("?(@") {
        let (filter, behind) = filter.split_once(")]").ok_or_else(unknown)?;
        let (field, wanted) = filter.split_once("==").ok_or_else(unknown)?;
        let wanted = wanted.trim().trim_matches(['"', '\'']);
        let step = PathStep::Where(path_of(field)?, wanted.into());
        return Ok((Some(step), behind));
    }
    let (inner, behind) = text.split_once(']').ok_or_else(unknown)?;
    let quoted = inner
        .strip_prefix('\'')
        .and_then(|name| name.strip_suffix('\''));
    let step = match quoted {
        Some(name) => PathStep::Name(name.into()),
        None if inner == "*" => PathStep::All,
        None if inner.parse::<usize>().is_ok() => PathStep::Name(inner.into()),
        None => return Err(unknown()),
    };
    Ok((Some(step), behind))
}

fn find<'a>(value: &'a Value, path: &[PathStep]) -> Vec<&'a Value> {
    let Some((step, rest)) = path.split_first() else {
        return vec![value];
    };
    let found: Vec<&Value> = match (step, value) {
        (PathStep::All, Value::Array(items)) => items.iter().collect(),
        (PathStep::All, Value::Object(fields)) => fields.values().collect(),
        // `kubectl` prints a list as an object with `items`.
        (PathStep::Name(name), Value::Array(_)) if name == "items" => vec![value],
        (PathStep::Name(name), Value::Array(items)) => {
            let index = name.parse::<usize>().ok();
            let item = index.and_then(|index| items.get(index));
            item.into_iter().collect()
        }
        (PathStep::Name(name), _) => value.get(name).into_iter().collect(),
        (PathStep::Where(field, wanted), Value::Array(items)) => {
            let is_meant = |item: &&Value| {
                find(item, field)
                    .into_iter()
                    .map(text)
                    .any(|is| is == *wanted)
            };
            items.iter().filter(is_meant).collect()
        }
        (PathStep::All | PathStep::Where(..), _) => Vec::new(),
    };
    found
        .into_iter()
        .flat_map(|inner| find(inner, rest))
        .collect()
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

pub(crate) fn fill(parts: &[TemplatePart], value: &Value) -> String {
    let texts = parts.iter().map(|part| match part {
        TemplatePart::Text(text) => text.clone(),
        TemplatePart::Field(path) => {
            let found = find(value, path).into_iter().map(text);
            found.collect::<Vec<_>>().join(" ")
        }
    });
    texts.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_are_those_of_kubectl() {
        let value = json!({"a": {"b": "x"}, "c": [{"d": 1}, {"d": 2}]});
        for (template, filled) in [
            ("{.a.b}", "x"),
            ("{.a.b}{\"\\n\"}", "x\n"),
            ("b={.a.b}, d={.c[1].d}", "b=x, d=2"),
            ("{.c[*].d}", "1 2"),
            ("{.missing}", ""),
            ("{.a}", "{\"b\":\"x\"}"),
        ] {
            let Ok(Output::JsonPath(parts)) = format!("jsonpath={template}").parse() else {
                panic!("{template}");
            };
            assert_eq!(fill(&parts, &value), filled, "{template}");
        }
        for wrong in [
            "jsonpath={.a",
            "jsonpath={a}",
            "jsonpath={range .items[*]}",
            "jsonpath={..a}",
            "jsonpath={.a[1:2]}",
            "jsonpath={.a[?(@.b)]}",
            "xml",
        ] {
            assert!(wrong.parse::<Output>().is_err(), "{wrong}");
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
        let all = json!([task("a"), task("b")]);
        for (template, filled) in [
            ("{.items[*].metadata.name}", "a b"),
            ("{[*].metadata.name}", "a b"),
            ("{.items[1].metadata.name}", "b"),
            ("{[0].conditions[?(@.type==\"Failed\")].ok}", "False"),
            ("{[0].metadata.labels.app\\.kubernetes\\.io/name}", "web"),
            ("{[0].metadata.labels['app.kubernetes.io/name']}", "web"),
        ] {
            let Ok(Output::JsonPath(parts)) = format!("jsonpath={template}").parse() else {
                panic!("{template}");
            };
            assert_eq!(fill(&parts, &all), filled, "{template}");
        }
    }
}
