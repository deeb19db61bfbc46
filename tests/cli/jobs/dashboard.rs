//! The web dashboard in Chromium, driven by chromedriver.
//!
//! Buttons have `data-act`, and `data-job` if they are about a job; entries have `data-job`,
//! `data-task`, `data-voter` or `data-trouble`.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::support::ports::free_port;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{JSON, TOKEN, request};

const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A browser with one window.
pub(super) struct Browser {
    driver: Child,
    addr: SocketAddr,
    session: String,
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() {
            let _ = request(self.addr, "DELETE", &self.session, &[], None);
        }
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

impl Browser {
    pub(super) fn start(voter: &Voter, fragment: &str) -> Self {
        let log = voter.lab.path("chromedriver.log");
        // Not port 0: the driver needs the same port on both loopback addresses.
        let port = free_port(&["127.0.0.1"]).unwrap();
        let driver = Command::new("chromedriver")
            .arg(format!("--port={port}"))
            .arg(format!("--log-path={}", log.display()))
            .stdout(std::fs::File::create(voter.lab.path("chromedriver.out")).unwrap())
            .stderr(Stdio::null())
            .spawn();
        let driver = driver.expect("the driver starts");
        // From here on, `Drop` kills the driver even if the test fails.
        let mut browser = Self {
            driver,
            addr: ([127, 0, 0, 1], port).into(),
            session: String::new(),
        };
        until("the driver listens", || {
            let lines = voter.lab.lines("chromedriver.out");
            lines
                .into_iter()
                .find(|line| line.contains("successfully on port"))
        });
        let dir = voter.lab.path("chromium");
        let args = [
            "--headless=new".into(),
            // Containers lack what the sandbox needs, and have little shared memory.
            "--no-sandbox".into(),
            "--disable-dev-shm-usage".into(),
            "--disable-gpu".into(),
            // The browser contacts only the voter.
            "--disable-background-networking".into(),
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1".into(),
            format!("--user-data-dir={}", dir.display()),
        ];
        let wanted =
            json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": args}}}});
        let created = request(
            browser.addr,
            "POST",
            "/session",
            &[JSON],
            Some(&wanted.to_string()),
        )
        .expect(200);
        browser.session = format!(
            "/session/{}",
            created["value"]["sessionId"].as_str().unwrap()
        );
        browser.act(
            "url",
            json!({"url": format!("http://{}/{fragment}", voter.api())}),
        );
        browser
    }

    #[track_caller]
    fn act(&self, endpoint: &str, what: Value) -> Value {
        let path = format!("{}/{endpoint}", self.session);
        request(self.addr, "POST", &path, &[JSON], Some(&what.to_string())).expect(200)["value"]
            .clone()
    }

    pub(super) fn script(&self, text: &str) -> Value {
        self.act("execute/sync", json!({"script": text, "args": []}))
    }

    /// Returns the text of an element, or an empty string if it is missing.
    fn text(&self, selector: &str) -> String {
        let script = "return document.querySelector(arguments[0])?.innerText ?? ''";
        let shown = self.act(
            "execute/sync",
            json!({"script": script, "args": [selector]}),
        );
        shown.as_str().unwrap().into()
    }

    pub(super) fn until_shows(&self, selector: &str, what: &str) {
        until(format!("{selector} shows {what}"), || {
            self.text(selector).contains(what).then_some(())
        });
    }

    fn until_is_gone(&self, selector: &str) {
        until(format!("{selector} is gone"), || {
            self.text(selector).is_empty().then_some(())
        });
    }

    fn element(&self, selector: &str) -> String {
        let wanted = json!({"using": "css selector", "value": selector});
        let path = format!("{}/element", self.session);
        until(format!("there is {selector}"), || {
            let found = request(self.addr, "POST", &path, &[JSON], Some(&wanted.to_string()));
            let found = (found.status == 200).then(|| found.json())?;
            Some(found["value"][ELEMENT_KEY].as_str()?.into())
        })
    }

    fn click(&self, selector: &str) {
        let element = self.element(selector);
        self.act(&format!("element/{element}/click"), json!({}));
    }

    fn write(&self, selector: &str, text: &str) {
        let element = self.element(selector);
        self.act(&format!("element/{element}/value"), json!({"text": text}));
    }

    /// Sends a command of the DevTools protocol.
    pub(super) fn chromium(&self, command: &str, params: Value) -> Value {
        self.act(
            "goog/cdp/execute",
            json!({"cmd": command, "params": params}),
        )
    }
}

/// A job that is due at the turn of the year, so that only a button runs it.
fn create(voter: &Voter, description: &str, command: &[&str]) -> u64 {
    let job = json!({"schedule": "0 0 0 1 1 *", "type": "AT_MOST_ONCE", "isRecurring": true,
        "description": description, "command": command});
    voter.create(&job).expect(201)["id"].as_u64().unwrap()
}

/// A button of a job in the list of jobs.
fn button(id: u64, act: &str) -> String {
    format!("#jobs button[data-job='{id}'][data-act='{act}']")
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn failures_are_shown_first_until_they_are_resolved() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    browser.until_shows("#summary", "All is well");
    assert_eq!(browser.script("return location.hash"), "");
    let id = create(&voter, "Charges everybody", &["sh", "-c", "test -e go"]);
    browser.click(&button(id, "run-now"));
    browser.until_shows("#summary", "1 job failed");
    let entry = format!("[data-trouble='job {id}']");
    browser.until_shows(&entry, "xit code 1");
    browser.until_shows(&entry, "It runs at most once, so it was not retried.");
    let is_first = "const top = (id) => document.getElementById(id).getBoundingClientRect().top; \
                    return top('now') < top('trouble') && top('trouble') < top('jobs')";
    assert_eq!(browser.script(is_first), true);
    std::fs::write(voter.lab.path("go"), "").unwrap();
    browser.click(&format!(
        "{entry} [data-act='run-now'][aria-disabled='false']"
    ));
    browser.until_shows("#summary", "All is well");
    browser.until_is_gone(&entry);

    // The API lists tasks by name, so these come before the failed one.
    let task = "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: a";
    let tasks: Vec<_> = (0..100).map(|n| format!("{task}{n}\n")).collect();
    std::fs::write(voter.lab.path("tasks.yaml"), tasks.join("---\n")).unwrap();
    voter.lab.once("apply -f tasks.yaml").expect(0);
    voter.lab.once("run migration -- exit 3").expect(3);
    browser.until_shows("#summary", "1 task failed");
    browser.click("[data-trouble='task migration'] [data-act='advice']");
    browser.until_shows("[data-trouble='task migration']", "once reset migration");
    voter.lab.once("delete migration").expect(0);
    browser.until_shows("#summary", "All is well");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn buttons_pause_resume_and_run_a_job_and_open_its_history() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    browser.until_shows("#jobs", "No jobs yet");
    let id = create(&voter, "Says hello", &["echo", "hello"]);
    let state = || voter.request("GET", &format!("/api/jobs/{id}")).expect(200)["state"].clone();
    let job = format!("#jobs li[data-job='{id}']");
    browser.until_shows(&job, "Says hello");
    browser.until_shows(&job, "0 0 0 1 1 *");
    browser.click(&button(id, "pause"));
    browser.until_shows(&job, "Resume");
    assert_eq!(state(), "PAUSED");
    // The keyboard focus stays on the button.
    let focused = "return document.activeElement.dataset.act";
    assert_eq!(browser.script(focused), "resume");
    browser.click(&button(id, "resume"));
    browser.until_shows(&job, "Pause");
    assert_eq!(state(), "SCHEDULED");

    browser.until_shows(&job, "no runs yet");
    browser.click(&button(id, "history"));
    let history = format!("[data-history='{id}']");
    browser.until_shows(&history, "It has not run yet.");
    browser.click(&button(id, "run-now"));
    browser.until_shows(&history, "succeeded");
    browser.element(&format!("{job} .chart .SUCCESS"));
    browser.click(&button(id, "history"));
    browser.until_is_gone(&history);
    voter
        .request("DELETE", &format!("/api/jobs/{id}"))
        .expect(204);
    browser.until_is_gone(&job);
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn stuck_job_and_refused_click_are_explained() {
    let voter = Voter::with_http("--allow-commands");
    let id = create(&voter, "", &["true"]);
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    browser.until_shows("#summary", "1 job stuck");
    browser.until_shows("#trouble", "--jobs default");
    browser.click(&button(id, "run-now"));
    browser.until_shows(".said", "as soon as a worker takes it");
    browser.click(&format!("{}[aria-disabled='false']", button(id, "run-now")));
    browser.until_shows("#jobs .said", "has already been requested");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn double_click_runs_a_job_once() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let id = create(&voter, "Charges everybody", &["true"]);
    let run = button(id, "run-now");
    let element = browser.element(&run);
    for _ in 0..2 {
        browser.act(&format!("element/{element}/click"), json!({}));
    }
    // It can be clicked again when both clicks have had their effect.
    browser.element(&format!("{run}[aria-disabled='false']"));
    let history = voter.request("GET", &format!("/api/jobs/{id}/history"));
    let runs = history.expect(200)["executions"].clone();
    assert_eq!(runs.as_array().unwrap().len(), 1, "{runs}");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn dismissed_failure_is_hidden_until_the_next_one() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let id = create(&voter, "Charges everybody", &["false"]);
    let fails = || {
        browser.click(&format!("{}[aria-disabled='false']", button(id, "run-now")));
        browser.until_shows("#summary", "1 job failed");
    };
    fails();
    browser.click(&format!("[data-trouble='job {id}'] [data-act='seen']"));
    browser.until_shows("#summary", "All is well");
    browser.element(&format!("#jobs li[data-job='{id}'] .chart .FAILED"));
    fails();
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn height_of_a_bar_is_its_share_of_the_longest_run() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let id = create(&voter, "", &["sh", "-c", "if mkdir ran; then sleep 1; fi"]);
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    for runs in 1..=2 {
        voter.lab.once(&format!("jobs run-now {id}")).expect(0);
        browser.element(&format!(".chart .run:nth-child({runs}) .SUCCESS"));
    }

    let job = voter.request("GET", &format!("/api/jobs/{id}")).expect(200);
    let durations = [0, 1].map(|at| job["recent"][at]["durationMs"].as_f64().unwrap());
    let heights = browser
        .script("return [...document.querySelectorAll('.bar')].map((bar) => bar.offsetHeight)");
    for (at, duration) in durations.iter().enumerate() {
        let expected = 2.0 + 22.0 * duration / durations[0].max(durations[1]);
        let height = heights[at].as_f64().unwrap();
        assert!(
            (height - expected).abs() <= 1.0,
            "{heights} for {durations:?}"
        );
    }
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn link_of_a_job_shows_it_alone_with_its_history() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    create(&voter, "Says hello", &["true"]);
    let id = create(&voter, "Charges everybody", &["true"]);
    let browser = Browser::start(&voter, &format!("?namespace=default#{TOKEN}"));

    browser.click(&format!("#jobs li[data-job='{id}'] a"));
    browser.until_shows(&format!("[data-history='{id}']"), "It has not run yet.");
    assert!(!browser.text("#jobs").contains("Says hello"));
    let query = browser.script("return location.search");
    assert_eq!(query, format!("?namespace=default&job={id}"));

    voter.lab.once(&format!("jobs delete {id}")).expect(0);
    browser.until_shows("#jobs .empty", "No such job");
    browser.until_shows("#summary", "All is well");
    browser.click("#jobs-count a");
    browser.until_shows("#jobs", "Says hello");
}

/// The dashboard lists 50 jobs, but its summary covers all of them.
#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn job_among_a_thousand_others_is_found_and_its_failure_is_shown() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    for n in 0..1_050 {
        create(&voter, &format!("Greets customer {n}"), &["true"]);
    }
    let id = create(&voter, "Bills everybody", &["false"]);
    browser.until_shows("#jobs-count", "1,051");
    browser.until_shows("#jobs .more", "Show the first 1,000 of 1,051");
    voter
        .request("POST", &format!("/api/jobs/{id}/run-now"))
        .expect(200);
    browser.until_shows("#summary", "1 job failed");
    browser.until_shows(&format!("[data-trouble='job {id}']"), "xit code 1");
    browser.write("#find", "bills");
    browser.until_shows("#jobs-count", "1 of 1,051");
    browser.until_shows(&format!("#jobs li[data-job='{id}']"), "Bills everybody");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn markup_is_escaped_and_long_texts_fit_on_a_phone() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let long = "x".repeat(600);
    let image = "<img src=x onerror='window.isHostile=1'>";
    let id = create(&voter, &format!("{image}{long}"), &["echo", &long, image]);
    voter.lab.once("create a\u{202e}b").expect(0);
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let phone = json!({"width": 400, "height": 800, "deviceScaleFactor": 1, "mobile": false});
    browser.chromium("Emulation.setDeviceMetricsOverride", phone);
    browser.until_shows("#tasks", "a\\u{202e}b");
    browser.until_shows("#jobs", image);
    browser.click(&button(id, "history"));
    browser.until_shows(&format!("[data-history='{id}']"), &long);
    browser.script("document.querySelectorAll('details').forEach((one) => (one.open = true))");
    browser.until_shows("#voters", "shows this page");
    let mut lock = voter.lab.start_line("lock deploy -- until_go");
    browser.until_shows("#leases-title", "1 lease");
    browser.script("document.querySelectorAll('details').forEach((one) => (one.open = true))");
    browser.until_shows("#leases", "deploy");
    std::fs::write(voter.lab.path("go"), "").unwrap();
    lock.wait().unwrap();
    let width = browser.script("return document.documentElement.scrollWidth");
    assert!(width.as_u64().unwrap() <= 400, "{width}");
    assert_eq!(browser.script("return document.images.length"), 0);
    assert_eq!(
        browser.script("return window.isHostile ?? null"),
        Value::Null
    );
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn unreachable_voter_is_reported_and_stale_data_stays() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let id = create(&voter, "Says hello", &["echo", "hello"]);
    let job = format!("#jobs li[data-job='{id}']");
    browser.until_shows(&job, "Says hello");
    let set_offline = |is_offline: bool| {
        let network = json!({"offline": is_offline, "latency": 0, "downloadThroughput": -1, "uploadThroughput": -1});
        browser.chromium("Network.emulateNetworkConditions", network);
    };
    browser.chromium("Network.enable", json!({}));
    set_offline(true);
    browser.until_shows("#summary", "The voter has not answered since");
    assert!(browser.text(&job).contains("Says hello"));
    browser.element("#jobs.old");
    set_offline(false);
    browser.until_shows("#summary", "All is well");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn namespace_comes_from_the_url() {
    let voter = Voter::with_http("");
    voter.lab.once("-n shop create migration").expect(0);
    let browser = Browser::start(&voter, &format!("?namespace=shop#{TOKEN}"));
    browser.until_shows("#tasks", "migration");
    browser.until_shows("#source", "namespace shop");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn login_requires_the_api_token() {
    let voter = Voter::with_http("");
    let browser = Browser::start(&voter, "");
    browser.until_shows("#summary", "This voter asks for its token");
    browser.until_shows("#login", "once page");
    browser.write("#token", "not the token");
    browser.click("#login button");
    browser.until_shows("#summary", "This voter refuses the token");
    browser.write("#token", TOKEN);
    browser.click("#login button");
    browser.until_shows("#summary", "All is well");
    let is_hidden = "return document.getElementById('login').hidden";
    assert_eq!(browser.script(is_hidden), true);
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn link_of_once_page_logs_in_and_does_not_show_the_token() {
    let voter = Voter::with_http("");
    let link = voter.lab.once("page --data-dir data").expect(0);
    assert!(link.starts_with("file:///") && !link.contains(TOKEN));
    let file = voter.lab.path("data/http.html").metadata().unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    let shown = voter
        .lab
        .once("page --data-dir data --with-token")
        .expect(0);
    assert_eq!(shown, format!("http://{}/#{TOKEN}\n", voter.api()));
    let browser = Browser::start(&voter, "");
    browser.act("url", json!({"url": link.trim()}));
    browser.until_shows("#summary", "All is well");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn tables_have_headings_times_have_zones_and_an_undelivered_notification_is_shown() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let job = json!({"schedule": "0 0 12 1 1 *", "timezone": "Europe/Berlin", "isRecurring": true,
        "type": "AT_MOST_ONCE", "command": ["false"], "onFailure": {"command": ["false"]}});
    let id = voter.create(&job).expect(201)["id"].as_u64().unwrap();
    voter.lab.once("run migrate -- true").expect(0);
    request(
        voter.api(),
        "PUT",
        "/api/leases/l?id=1&ttl=1h",
        &[],
        Some("web"),
    )
    .expect(200);
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let wide = json!({"width": 1200, "height": 900, "deviceScaleFactor": 1, "mobile": false});
    browser.chromium("Emulation.setDeviceMetricsOverride", wide);
    browser.click(&button(id, "run-now"));
    browser.until_shows("#summary", "1 job unreported");
    let unreported = format!("[data-trouble='notification {id}']");
    browser.until_shows(&unreported, "to be retried: exit code 1");

    browser.click(&button(id, "history"));
    browser.script("document.querySelectorAll('details').forEach((one) => (one.open = true))");
    for (list, heading) in [
        ("#jobs", "Next run"),
        ("#tasks", "State"),
        ("#voters", "Address"),
        ("#leases", "Holder"),
        (".history ol", "Started"),
    ] {
        browser.until_shows(&format!("{list} > .headings"), heading);
    }
    let zone = browser.script(
        "return new Intl.DateTimeFormat('en-GB', {timeZoneName: 'short'}).format().split(' ').pop()",
    );
    for time in [".history time", "#trouble .head"] {
        browser.until_shows(time, &format!(" {}", zone.as_str().unwrap()));
    }
    browser.until_shows(&unreported, "Dismiss");
    browser.click(&format!("{unreported} [data-act='seen']"));
    browser.until_is_gone(&unreported);
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn blocked_job_has_no_countdown_and_its_button_stops_the_run() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let job = json!({"schedule": "@every 1s", "type": "AT_LEAST_ONCE", "isRecurring": true,
        "command": ["sh", "-c", "if mkdir ran; then sleep 300; fi"]});
    let id = voter.create(&job).expect(201)["id"].as_u64().unwrap();
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    browser.until_shows("#summary", "1 job stuck");
    browser.until_shows("#jobs li[data-job] .next strong", "blocked");
    assert_eq!(browser.text("#next"), "");
    browser.element(&button(id, "stop"));
    browser.click("#trouble [data-act='stop']");
    until("the run is stopped", || {
        let history = voter.request("GET", &format!("/api/jobs/{id}/history"));
        history.body.contains("stopped by a")
    });
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn traceback_keeps_its_lines_times_use_one_zone_and_jobs_are_on_the_first_screen_of_a_phone() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let script = "echo Traceback:; echo '  in <b>main</b>'; echo KeyError; exit 1";
    let job = json!({"schedule": "0 0 12 1 6 *", "isRecurring": false,
        "timezone": "Asia/Tokyo", "type": "AT_MOST_ONCE",
        "command": ["sh", "-c", script]});
    let ids = [(); 7].map(|()| voter.create(&job).expect(201)["id"].as_u64().unwrap());
    for id in ids {
        voter
            .request("POST", &format!("/api/jobs/{id}/run-now"))
            .expect(200);
    }
    let browser = Browser::start(&voter, "");
    let phone = json!({"width": 400, "height": 800, "deviceScaleFactor": 1, "mobile": false});
    browser.chromium("Emulation.setDeviceMetricsOverride", phone);
    browser.chromium(
        "Emulation.setTimezoneOverride",
        json!({"timezoneId": "Asia/Dubai"}),
    );
    browser.act(
        "url",
        json!({"url": format!("http://{}/?#{TOKEN}", voter.api())}),
    );
    browser.until_shows("#summary", "7 jobs failed");
    let lines = "Traceback:\n  in <b>main</b>\nKeyError";
    browser.until_shows("#trouble .error", lines);
    let first_job =
        "return document.querySelector('#jobs li[data-job]').getBoundingClientRect().bottom";
    assert!(browser.script(first_job).as_f64().unwrap() < 800.0);
    browser.until_shows("#jobs li[data-job] .next", "once: 0 0 12 1 6 *");
    browser.click(&button(ids[0], "history"));
    browser.until_shows(".history .error", lines);
    browser.until_shows(".history .upcoming", "07:00:00");
    assert!(!browser.text(".history").contains("12:00:00 Asia/Tokyo"));
}

/// Returns the URL of a server that responds once, with 402 and `body`.
fn refuse_one_call(body: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut head = BufReader::new(&stream).lines().map_while(Result::ok);
        head.find(String::is_empty);

        write!(stream, "HTTP/1.1 402 Payment Required\r\n\r\n{body}").unwrap();
    });
    url
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn alert_of_a_call_shows_the_status_above_a_long_body() {
    let voter = Voter::with_http("--jobs default --allow-local-calls");
    let body = json!({"error": {"cause": "the card has expired", "details": {"links": []}}});
    let url = refuse_one_call(format!("{body:#}"));
    let job = json!({"schedule": "0 0 0 1 1 *", "isRecurring": false,
        "type": "AT_MOST_ONCE", "api": url});
    let id = voter.create(&job).expect(201)["id"].as_u64().unwrap();

    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    browser.click(&button(id, "run-now"));
    browser.until_shows("#summary", "1 job failed");

    let error = browser.text("#trouble .error");
    assert!(error.contains("402"), "{error}");
    assert!(error.contains("the card has expired"), "{error}");
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn run_that_waits_for_a_retry_is_explained_and_the_retries_are_counted() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let job = json!({"name": "import", "schedule": "0 0 0 1 1 *", "isRecurring": false,
        "type": "AT_LEAST_ONCE",
        "maxRetryCount": 3, "retryDelay": "1h", "command": ["false"]});
    let id = voter.create(&job).expect(201)["id"].as_u64().unwrap();
    voter.lab.once("jobs run-now import").expect(0);

    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    browser.until_shows("#jobs li[data-job] .next", "waiting to retry");
    browser.click(&button(id, "run-now"));
    browser.until_shows(
        "#jobs .said",
        "The requested run waits for the retry of an earlier one, \
         which once jobs stop import drops.",
    );

    browser.click(&button(id, "history"));
    browser.until_shows(".history dl", "each time with up to 3 retries");
}
