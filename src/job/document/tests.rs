//! Tests job validation: accepted documents, defaults, and the field that each error names.

use serde_json::json;

use super::*;

fn now() -> Timestamp {
    "2024-01-01T00:00:00Z".parse().unwrap()
}

fn parse(text: &str, now: Timestamp, name: Option<&str>) -> Result<JobSpec> {
    JobDocument::parse(text, now, name).map(|job| job.spec)
}

/// Parses a valid job with some fields overridden. A null removes the field.
fn parse_with(changes: Value) -> Result<JobSpec> {
    let mut job = json!({
        "schedule": "0 0 12 * * *",
        "api": "https://example.com/send-notification",
        "type": "AT_MOST_ONCE",
    });
    let fields = job.as_object_mut().unwrap();
    for (name, value) in changes.as_object().unwrap() {
        match value {
            Value::Null => drop(fields.remove(name)),
            value => drop(fields.insert(name.clone(), value.clone())),
        }
    }
    parse(&job.to_string(), now(), None)
}

#[test]
fn reference_examples_are_accepted() {
    let once = r#"{
      "schedule": "0 0 12 * * *",
      "api": "https://example.com/send-notification",
      "type": "AT_MOST_ONCE",
      "isRecurring": false,
      "description": "Send one-time notification"
    }"#;
    let once = parse(once, now(), None).unwrap();
    assert_eq!(
        (once.policy, once.is_recurring),
        (Policy::AtMostOnce, false)
    );
    assert_eq!((once.zone.as_str(), once.timeout_ms), ("UTC", 30_000));
    assert_eq!(once.description, "Send one-time notification");
    let Action::Call(call) = &once.action else {
        panic!("{once:?}")
    };
    assert_eq!(call.method, "POST");
    for (schedule, is_recurring) in [
        ("0 0 12 * * MON-FRI", json!(true)),
        ("0 0 9 * * *", json!(null)),
        ("0 0 2 * * *", json!(null)),
        ("0 0 1 1 * *", json!(null)),
        ("0 0 3 * * *", json!(null)),
    ] {
        let job = parse_with(json!({"schedule": schedule, "isRecurring": is_recurring})).unwrap();
        assert_eq!(job.is_recurring, is_recurring == json!(true));
    }
}

#[test]
fn optional_fields_are_parsed() {
    let job = parse_with(json!({
        "type": "AT_LEAST_ONCE", "maxRetryCount": 7, "timeout": "1m30s", "method": "PUT",
        "timezone": "Europe/Berlin", "headers": {"X-Team": "a"}, "body": {"userId": 123},
    }));
    let job = job.unwrap();
    assert!(matches!(
        job.policy,
        Policy::AtLeastOnce {
            retries_max: 7,
            backoff_max_ms: 300_000,
            ..
        }
    ));
    assert_eq!(
        (job.timeout_ms, job.after.to_string()),
        (90_000, "2024-01-01T01:00:00".into())
    );
    let Action::Call(call) = &job.action else {
        panic!()
    };
    assert_eq!(
        (call.body.as_str(), call.headers.len()),
        (r#"{"userId":123}"#, 2)
    );
    let job =
        parse_with(json!({"api": null, "command": ["backup", "--all"], "timeout": 5})).unwrap();
    assert_eq!(
        job.action,
        Action::Command(vec!["backup".into(), "--all".into()])
    );
    assert_eq!(job.timeout_ms, 5_000);
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn invalid_document_error_names_its_field() {
    for (changes, field, expected) in [
        (json!({"schedule": "0 0 0 30 2 *"}), "schedule", "never due"),
        (
            json!({"schedule": "2016-12-31T23:59:60Z"}),
            "schedule",
            "leap second",
        ),
        (json!({"schedule": null}), "schedule", "needs"),
        (json!({"schedule": 5}), "schedule", "string"),
        (json!({"timezone": "Mars/Olympus"}), "timezone", "IANA"),
        (json!({"type": "EXACTLY_ONCE"}), "type", "AT_LEAST_ONCE"),
        (json!({"type": null}), "type", "needs"),
        (json!({"retries": 3}), "retries", "no such field"),
        (json!({"api": "example.com/x"}), "api", "invalid URL"),
        (
            json!({"api": "ftp://example.com/x"}),
            "api",
            "http or https",
        ),
        (json!({"api": "https://"}), "api", "invalid URL"),
        (
            json!({"api": "https://me:pw@example.com/"}),
            "api",
            "Authorization",
        ),
        (json!({"api": null}), "api", "needs"),
        (json!({"command": ["x"]}), "command", "not both"),
        (json!({"api": null, "command": []}), "command", "list"),
        (
            json!({"api": null, "command": ["x", 1]}),
            "command",
            "string",
        ),
        (
            json!({"api": null, "command": ["x"], "body": "y"}),
            "body",
            "belongs to an api",
        ),
        (json!({"timeout": "0s"}), "timeout", "use at least 1ms"),
        (json!({"timeout": "9w"}), "timeout", "100ms to 720h"),
        (json!({"timeout": -1}), "timeout", "duration"),
        (json!({"timeout": u64::MAX}), "timeout", "100ms to 720h"),
        (json!({"name": "17"}), "name", "must not be a number"),
        (json!({"name": "a b"}), "name", "letters, digits"),
        (json!({"overlap": "maybe"}), "overlap", "`skip`"),
        (
            json!({"type": "AT_LEAST_ONCE", "overlap": "allow"}),
            "overlap",
            "once at a time",
        ),
        (json!({"startWithin": "1ms"}), "startWithin", "1s to 720h"),
        (json!({"retryDelay": "1s"}), "retryDelay", "never retried"),
        (
            json!({"schedule": "2024-02-01T09:00:00", "isRecurring": true}),
            "isRecurring",
            "single date and time",
        ),
        (
            json!({"maxRetryCount": 3}),
            "maxRetryCount",
            "never retried",
        ),
        (
            json!({"type": "AT_LEAST_ONCE", "maxRetryCount": 1001}),
            "maxRetryCount",
            "0 to 1000",
        ),
        (json!({"isRecurring": "yes"}), "isRecurring", "boolean"),
        (json!({"method": "BREW"}), "method", "not one of"),
        (json!({"method": "GET", "body": "x"}), "body", "no body"),
        (json!({"headers": {"Host": "x"}}), "headers.Host", "itself"),
        (
            json!({"headers": {"a b": "x"}}),
            "headers.a b",
            "invalid header name",
        ),
        (json!({"headers": {"A": "x\r\ny"}}), "headers.A", "ASCII"),
        (
            json!({"description": "x".repeat(2_000)}),
            "description",
            "1,024",
        ),
        (json!({"body": "x".repeat(9_000)}), "", "8 KiB"),
    ] {
        let error = parse_with(changes.clone()).unwrap_err();
        assert_eq!(error.field, field, "{changes}: {error}");
        assert!(error.to_string().contains(expected), "{changes}: {error}");
    }
    for (with_duplicate, field) in [
        (
            r#"{"type": "AT_MOST_ONCE", "api": "http://x/", "type": "AT_LEAST_ONCE"}"#,
            "type",
        ),
        (
            r#"{"headers": {"A": "x", "B": "y", "A": "x"}}"#,
            "headers.A",
        ),
        (
            r#"{"body": [1, {"user": {"id": 1, "id": 2}}]}"#,
            "body.user.id",
        ),
    ] {
        let error = parse(with_duplicate, now(), None).unwrap_err();
        assert_eq!(
            (error.field.as_str(), error.message.as_str()),
            (field, "this field appears twice")
        );
    }
    assert!(
        parse("{", now(), None)
            .unwrap_err()
            .message
            .contains("JSON")
    );
    assert!(
        parse("[]", now(), None)
            .unwrap_err()
            .message
            .contains("object")
    );
}

#[test]
fn default_timeout_is_30_seconds_for_calls_and_none_for_commands() {
    let call = parse_with(json!({})).unwrap();
    assert_eq!(call.timeout_ms, 30_000);
    let command = json!({"api": null, "command": ["backup"]});
    assert_eq!(parse_with(command).unwrap().timeout_ms, NO_TIMEOUT_MS);
    let long = json!({"api": null, "command": ["backup"], "timeout": "12h"});
    assert_eq!(parse_with(long).unwrap().timeout_ms, 12 * 3_600_000);
}

#[test]
fn content_type_is_inferred_from_body() {
    let content_type_of = |changes: Value| {
        let job = parse_with(changes).unwrap();
        let Action::Call(call) = &job.action else {
            panic!("{job:?}")
        };
        let mut headers = call.headers.iter();
        let content_type = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        content_type.map(|(_, value)| value.clone())
    };
    let json = Some("application/json".to_string());
    assert_eq!(content_type_of(json!({"body": {"a": 1}})), json);
    assert_eq!(content_type_of(json!({"body": "{\"a\": 1}"})), json);
    let text = Some("text/plain; charset=utf-8".to_string());
    assert_eq!(content_type_of(json!({"body": "hello"})), text);
    let explicit =
        json!({"body": "a=1", "headers": {"content-type": "application/x-www-form-urlencoded"}});
    let form = Some("application/x-www-form-urlencoded".to_string());
    assert_eq!(content_type_of(explicit), form);
    assert_eq!(content_type_of(json!({})), None);
}

#[test]
fn document_name_overrides_file_name() {
    let job = json!({"schedule": "@daily", "api": "http://x/", "type": "AT_MOST_ONCE"});
    let parsed_name = |text: String| parse(&text, now(), Some("file")).unwrap().extension.name;
    assert_eq!(parsed_name(job.to_string()), "file");
    let mut other = job.clone();
    other["name"] = "report".into();
    assert_eq!(parsed_name(other.to_string()), "report");
    assert_eq!(parse(&job.to_string(), now(), None).unwrap().name(), None);
}

#[test]
fn body_is_sent_as_written_without_the_white_space_between_tokens() {
    for (written, sent) in [
        (
            r#"{ "wei": 1000000000000000000001, "a": [0.10000000000000000001, 1E2, -0] }"#,
            r#"{"wei":1000000000000000000001,"a":[0.10000000000000000001,1E2,-0]}"#,
        ),
        (
            r#"[" a \" b\\", "\u00e9 }"]"#,
            r#"[" a \" b\\","\u00e9 }"]"#,
        ),
        ("18446744073709551616", "18446744073709551616"),
        ("null", ""),
        (r#""null""#, "null"),
        (r#""{ \"text\": 1 }""#, r#"{ "text": 1 }"#),
    ] {
        let text = format!(
            r#" {{ "description": "\"body\": 1", "timeout": 5, "headers": {{"body": "x"}},
                "b\u006fdy" : {written}, "schedule": "@daily", "type": "AT_MOST_ONCE",
                "api": "https://example.com" }}"#
        );
        let Action::Call(call) = &parse(&text, now(), None).unwrap().action else {
            panic!("{text}")
        };
        assert_eq!(call.body, sent);
    }
}
