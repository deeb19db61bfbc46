//! Tests HTTP calls against scripted local servers.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;

use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::*;
use crate::engine::state_machine::job::Retry;
use crate::job::document;

type Heads = Arc<Mutex<Vec<String>>>;

/// Starts a server that responds according to the request path and records the request heads.
/// Serves HTTPS if `tls` is set.
fn serve(
    tls: Option<Arc<ServerConfig>>,
    respond: impl Fn(&str) -> String + Send + 'static,
) -> (SocketAddr, Heads) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let heads = Heads::default();
    let server_heads = heads.clone();
    // The thread runs until the test process exits.
    std::thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            let _ = match &tls {
                Some(config) => {
                    let connection = ServerConnection::new(config.clone()).unwrap();
                    serve_connection(
                        StreamOwned::new(connection, stream),
                        &server_heads,
                        &respond,
                    )
                }
                None => serve_connection(stream, &server_heads, &respond),
            };
        }
    });
    (addr, heads)
}

fn serve_connection(
    mut stream: impl Read + Write,
    heads: &Heads,
    respond: impl Fn(&str) -> String,
) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&head).to_ascii_lowercase();
    heads.lock().unwrap().push(head.clone());
    let path = head.split(' ').nth(1).unwrap_or_default();
    stream.write_all(respond(path).as_bytes())?;
    stream.flush()
}

fn ok() -> String {
    "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok".into()
}

fn redirect_to(status: &str, url: &str) -> String {
    format!("HTTP/1.1 {status}\r\nlocation: {url}\r\ncontent-length: 0\r\n\r\n")
}

/// Makes a call and returns its failure reason, if any.
async fn call(runner: &ActionRunner, url: &str, extra_fields: &str) -> Result<(), String> {
    let result = run(runner, url, extra_fields).await;
    match result.outcome {
        Outcome::Failed(_) => Err(result.reason()),
        Outcome::Succeeded { .. } => Ok(()),
    }
}

async fn run(runner: &ActionRunner, url: &str, extra_fields: &str) -> ActionResult {
    let json = format!(
        r#"{{"schedule": "0 0 12 * * *", "api": "{url}", "type": "AT_MOST_ONCE"{extra_fields}}}"#
    );
    let now = "2024-01-01T00:00:00Z".parse().unwrap();
    let spec = document::JobDocument::parse(&json, now, None).unwrap().spec;
    runner
        .run(&spec, "7-a-now-9", 1, None, std::future::pending())
        .await
}

#[tokio::test]
async fn content_length_is_sent_once_for_methods_with_a_body() {
    let (addr, heads) = serve(None, |_| ok());
    let runner = ActionRunner::new(&JobRules::new().local_calls());
    for method in ["POST", "PUT", "PATCH", "GET", "HEAD", "DELETE"] {
        let extra_fields = format!(r#", "method": "{method}""#);
        let result = call(&runner, &format!("http://{addr}/"), &extra_fields).await;
        assert_eq!(result, Ok(()), "{method}");
        let head = heads.lock().unwrap().pop().unwrap();
        let lengths: Vec<_> = head
            .lines()
            .filter(|line| line.starts_with("content-length"))
            .collect();
        match method {
            "POST" | "PUT" | "PATCH" => assert_eq!(lengths, ["content-length: 0"], "{method}"),
            _ => assert!(lengths.is_empty(), "{method}: {lengths:?}"),
        }
    }
    let with_body = call(&runner, &format!("http://{addr}/"), r#", "body": "ab""#).await;
    assert_eq!(with_body, Ok(()));
    let head = heads.lock().unwrap().pop().unwrap();
    assert_eq!(head.matches("content-length: 2\r\n").count(), 1, "{head}");
}

#[tokio::test]
async fn redirect_is_followed_only_with_same_method_and_origin() {
    let (other_addr, other_heads) = serve(None, |_| ok());
    let (addr, heads) = serve(None, move |path| match path {
        "/301" => redirect_to("301 Moved Permanently", "/v2/301"),
        "/302" => redirect_to("302 Found", "/302/"),
        "/307" => redirect_to("307 Temporary Redirect", "/307/"),
        "/307/" => redirect_to("308 Permanent Redirect", "/v2/307"),
        "/away" => redirect_to("307 Temporary Redirect", &format!("http://{other_addr}/")),
        "/same" => "HTTP/1.1 304 Not Modified\r\n\r\n".into(),
        _ => ok(),
    });
    let runner = ActionRunner::new(&JobRules::new().local_calls());
    let call_path = |path: &'static str, extra_fields: &'static str| {
        let (runner, url) = (runner.clone(), format!("http://{addr}{path}"));
        async move { call(&runner, &url, extra_fields).await }
    };
    let secret = r#", "headers": {"X-Api-Key": "k", "Authorization": "me"}, "body": {"a": 1}"#;
    assert_eq!(call_path("/307", secret).await, Ok(()));
    {
        let heads = heads.lock().unwrap();
        let requests: Vec<_> = heads
            .iter()
            .map(|head| head.split(' ').take(2).collect::<Vec<_>>())
            .collect();
        assert_eq!(
            requests,
            [["post", "/307"], ["post", "/307/"], ["post", "/v2/307"]]
        );
        assert!(heads.iter().all(|head| {
            head.contains("x-api-key: k")
                && head.contains("idempotency-key: 7-a-now-9")
                && !head.contains("referer")
        }));
    }
    let error = call_path("/302", secret).await.unwrap_err();
    assert!(
        error.contains("not followed, because it would turn the POST into a GET"),
        "{error}"
    );
    for path in ["/301", "/302"] {
        assert_eq!(call_path(path, r#", "method": "GET""#).await, Ok(()));
    }
    let error = call_path("/away", secret).await.unwrap_err();
    assert!(error.contains("it leads to another server"), "{error}");
    assert!(other_heads.lock().unwrap().is_empty());
    assert_eq!(
        call_path("/same", "").await,
        Err("HTTP 304 Not Modified".into())
    );
}

/// A retry would repeat the side effect, such as sending an email.
#[tokio::test]
async fn unfollowed_redirect_is_not_retried() {
    let (addr, _) = serve(None, |path| match path {
        "/303" => redirect_to("303 See Other", "/ok"),
        "/302" => redirect_to("302 Found", "/ok"),
        "/away" => redirect_to("307 Temporary Redirect", "http://127.0.0.1:1/"),
        _ => redirect_to("307 Temporary Redirect", "/circle"),
    });
    let runner = ActionRunner::new(&JobRules::new().local_calls());
    for path in ["/302", "/303", "/away", "/circle"] {
        let result = run(&runner, &format!("http://{addr}{path}"), "").await;
        assert!(matches!(result.outcome, Outcome::Failed(_)), "{path}");
        assert_eq!(result.retry, Some(Retry::Never), "{path}");
    }
}

#[tokio::test]
async fn redirect_to_a_login_page_fails_and_is_named_without_its_query() {
    let (addr, _) = serve(None, |path| match path {
        "/302" | "/303" | "/307" => format!(
            "HTTP/1.1 {} Moved\r\nlocation: /login;id=s3cret?key=s3cret\r\n\r\nSee /login?key=s3cret",
            &path[1..]
        ),
        _ => ok(),
    });
    let runner = ActionRunner::new(&JobRules::new().local_calls());

    for status in [302, 303, 307] {
        for method in ["GET", "POST"] {
            let extra_fields = format!(r#", "method": "{method}""#);
            let result = call(&runner, &format!("http://{addr}/{status}"), &extra_fields).await;

            let error = result.unwrap_err();
            assert!(error.contains(&format!("http://{addr}/login ")), "{error}");
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}

#[test]
fn cross_origin_redirect_is_refused_except_https_upgrade() {
    let is_followed = |from: &str, to: &str| {
        let from = Url::parse(from).unwrap();
        redirect::target(
            &Method::POST,
            &from,
            StatusCode::PERMANENT_REDIRECT,
            Some(to),
            None,
        )
        .is_ok()
    };
    assert!(is_followed("http://a/x", "http://a/v2/x"));
    assert!(is_followed("http://a/x", "http://a:80/v2/x"));
    assert!(is_followed("http://a/x", "https://a/v2/x"));
    assert!(!is_followed("https://a/x", "http://a/v2/x"));
    assert!(!is_followed("http://a/x", "http://b/v2/x"));
    assert!(!is_followed("http://a/x", "https://b/v2/x"));
    assert!(!is_followed("http://a/x", "http://a:81/v2/x"));
    assert!(!is_followed("http://a:81/x", "https://a/v2/x"));
    assert!(!is_followed("http://a/x", "https://a:444/v2/x"));
    assert!(!is_followed("http://a/x", "file:///etc/passwd"));
}

#[test]
fn permanent_redirect_must_keep_the_last_segment_and_the_query() {
    let from = Url::parse("https://a/cron/bill?key=k").unwrap();
    for status in [
        StatusCode::MOVED_PERMANENTLY,
        StatusCode::PERMANENT_REDIRECT,
    ] {
        let is_followed =
            |to| redirect::target(&Method::GET, &from, status, Some(to), None).is_ok();

        for to in ["/v2/bill?key=k", "/cron/bill/?key=k", "/bill?key=%6B"] {
            assert!(is_followed(to), "{status} {to}");
        }
        for to in ["/", "/?key=k", "/cron?key=k", "/cron/bill", "/bill?key=j"] {
            assert!(!is_followed(to), "{status} {to}");
        }
    }
}

#[tokio::test]
async fn body_that_stalls_fails_the_attempt() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut open_streams: Vec<TcpStream> = Vec::new();
        while let Ok((mut stream, _)) = listener.accept() {
            let partial_response =
                |_: &str| "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nx".into();
            let _ = serve_connection(&mut stream, &Heads::default(), partial_response);
            open_streams.push(stream);
        }
    });
    let url = format!("http://{addr}/");
    let extra_fields = r#", "timeout": "2s""#;
    assert_eq!(
        call(
            &ActionRunner::new(&JobRules::new().local_calls()),
            &url,
            extra_fields
        )
        .await,
        Err("HTTP 200 OK with an incomplete body: timed out after 2s: x".into())
    );
}

#[cfg(all(feature = "cli", unix))]
#[tokio::test]
async fn body_that_is_cut_off_fails_the_attempt_unless_only_its_connection_ends_it() {
    let respond = |path: &str| {
        let rest = match path {
            "/length" => "content-length: 100\r\n\r\nx",
            "/chunks" => "transfer-encoding: chunked\r\n\r\n1\r\nx\r\n",
            _ => "\r\nx",
        };
        format!("HTTP/1.1 200 OK\r\n{rest}")
    };
    let (config, roots) = self_signed_tls();
    let runner =
        ActionRunner::with_tls_config(&JobRules::new().local_calls(), tls_config_with_roots(roots));

    // The server closes its connections without `close_notify`.
    for (scheme, tls) in [("http", None), ("https", Some(config))] {
        let (addr, _) = serve(tls, respond);
        let url = format!("{scheme}://localhost:{}", addr.port());
        assert_eq!(call(&runner, &url, "").await, Ok(()), "{scheme}");

        for path in ["/length", "/chunks"] {
            let result = run(&runner, &format!("{url}{path}"), "").await;
            assert!(result.reason().contains("incomplete body"), "{url}{path}");
            assert_eq!(result.retry, None);
        }
    }
}

/// Only the command depends on rcgen.
#[cfg(all(feature = "cli", unix))]
fn self_signed_tls() -> (Arc<ServerConfig>, RootCertStore) {
    let certified_key = rcgen::generate_simple_self_signed(["localhost".to_string()]).unwrap();
    let key = PrivateKeyDer::try_from(certified_key.signing_key.serialize_der()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certified_key.cert.der().clone()).unwrap();
    let config = ServerConfig::builder_with_provider(crypto::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified_key.cert.der().clone()], key)
        .unwrap();
    (Arc::new(config), roots)
}

#[cfg(all(feature = "cli", unix))]
#[tokio::test]
async fn https_call_requires_trusted_certificate() {
    let (config, roots) = self_signed_tls();
    let (addr, heads) = serve(Some(config), |_| ok());
    let url = format!("https://localhost:{}/pay", addr.port());
    let runner =
        ActionRunner::with_tls_config(&JobRules::new().local_calls(), tls_config_with_roots(roots));
    assert_eq!(call(&runner, &url, "").await, Ok(()));
    assert!(heads.lock().unwrap()[0].starts_with("post /pay "));
    let (_, other_roots) = self_signed_tls();
    let error = call(
        &ActionRunner::with_tls_config(
            &JobRules::new().local_calls(),
            tls_config_with_roots(other_roots),
        ),
        &url,
        "",
    )
    .await
    .unwrap_err();
    assert!(error.contains("add it to the CA certificates"), "{error}");
    assert_eq!(heads.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn missing_trust_store_fails_only_https() {
    let (addr, _) = serve(None, |_| ok());
    let mut runner = ActionRunner::new(&JobRules::new().local_calls());
    runner.trust_store_error = Some("there are no CA certificates".into());
    assert_eq!(call(&runner, &format!("http://{addr}/"), "").await, Ok(()));
    let error = call(&runner, &format!("https://{addr}/"), "").await;
    assert_eq!(
        error,
        Err("HTTPS calls are unavailable on this worker: there are no CA certificates".into())
    );
    let argv = ["true".to_string()];
    let result = command(&argv, "k", &[], None, 0, None, std::future::pending()).await;
    assert_eq!(result.outcome, Outcome::SUCCESS);
}

#[tokio::test]
async fn failed_call_reports_body_and_retry_decision() {
    let (addr, _) = serve(None, |path| {
        let (status, extra_headers, body) = match path {
            "/busy" => (
                "503 Service Unavailable",
                "retry-after: 7\r\n",
                "upstream connect error",
            ),
            _ => ("404 Not Found", "", "{\"error\": \"no such customer\"}"),
        };
        let length = body.len();
        format!("HTTP/1.1 {status}\r\n{extra_headers}content-length: {length}\r\n\r\n{body}")
    });
    let runner = ActionRunner::new(&JobRules::new().local_calls());
    for (path, reason, retry) in [
        (
            "/busy",
            "HTTP 503 Service Unavailable: upstream connect error",
            Retry::After { delay_ms: 7_000 },
        ),
        (
            "/x",
            "HTTP 404 Not Found: {\"error\": \"no such customer\"}",
            Retry::Never,
        ),
    ] {
        let json = format!(
            r#"{{"schedule": "@daily", "api": "http://{addr}{path}", "type": "AT_LEAST_ONCE"}}"#
        );
        let now = "2024-01-01T00:00:00Z".parse().unwrap();
        let spec = document::JobDocument::parse(&json, now, None).unwrap().spec;
        let result = runner
            .run(&spec, "k", 1, None, std::future::pending())
            .await;
        assert_eq!(
            (result.reason().as_str(), result.retry),
            (reason, Some(retry))
        );
    }
}

#[tokio::test]
async fn failed_command_reports_output_tail() {
    let script = "echo starting; echo 'disk full' >&2; exit 4";
    let json = format!(
        r#"{{"schedule": "@daily", "command": ["sh", "-c", "{script}"], "type": "AT_MOST_ONCE"}}"#
    );
    let now = "2024-01-01T00:00:00Z".parse().unwrap();
    let spec = document::JobDocument::parse(&json, now, None).unwrap().spec;
    let runner = ActionRunner::new(&JobRules::new().all_commands());
    let result = runner
        .run(&spec, "k", 1, None, std::future::pending())
        .await;
    assert_eq!(result.reason(), "exit code 4: starting disk full");
}
