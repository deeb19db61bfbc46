//! The scene of the dashboard's picture in the manual. Each run saves a new picture as
//! `target/tmp/page.png`; copy it to `docs/` when the dashboard's look has changed.

use std::fs;
use std::path::Path;

use data_encoding::BASE64;
use serde_json::json;

use super::dashboard::Browser;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::TOKEN;

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn dashboard_shows_the_scene_of_the_manual() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let script = "sleep 0.$(cat tenths); test $(cat tenths) != 9 || \
        { echo the mail server does not answer; exit 1; }";
    for (name, description, durations) in [
        ("invoices", "Mails the invoices of the year", "2232324569"),
        ("archive", "Archives the orders of the year", "3432533423"),
    ] {
        let job = json!({"name": name, "description": description, "schedule": "0 0 3 1 1 *",
            "type": "AT_MOST_ONCE", "isRecurring": true, "command": ["sh", "-c", script]});
        voter.create(&job).expect(201);
        for (run, tenths) in durations.chars().enumerate() {
            fs::write(voter.lab.path("tenths"), tenths.to_string()).unwrap();
            voter.lab.once(&format!("jobs run-now {name}")).expect(0);
            until("the run ends", || {
                let job = voter.request("GET", &format!("/api/jobs/{name}"));
                job.expect(200)["recent"][run]["durationMs"].is_number()
            });
        }
    }

    let migrate = "run migrate-v42 --as web-1 -- true";
    voter.lab.once(migrate).expect(0);
    browser.until_shows("#summary", "1 job failed");
    browser.until_shows("body", "migrate-v42");
    until("every run has its bar", || {
        browser.script("return document.querySelectorAll('.bar.SUCCESS').length") == 19
    });

    let size = json!({"width": 1100, "height": 780, "deviceScaleFactor": 1, "mobile": false});
    browser.chromium("Emulation.setDeviceMetricsOverride", size);
    let taken = browser.chromium("Page.captureScreenshot", json!({}));
    let png = BASE64.decode(taken["data"].as_str().unwrap().as_bytes());

    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page.png");
    fs::write(path, png.unwrap()).unwrap();
}
