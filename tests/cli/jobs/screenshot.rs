//! The scene of the dashboard's picture in the manual. Each run saves a new picture as
//! `target/tmp/page.png`; copy it to `docs/` when the dashboard's look has changed.

use std::fs;
use std::path::Path;

use data_encoding::BASE64;
use serde_json::json;

use super::dashboard::Browser;
use crate::voter::Voter;
use crate::web::TOKEN;

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn dashboard_shows_the_scene_of_the_manual() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let browser = Browser::start(&voter, &format!("#{TOKEN}"));
    let fails = "echo the mail server does not answer; exit 1";
    for (name, description, script) in [
        ("invoices", "Mails the invoices of the year", fails),
        ("archive", "Archives the orders of the year", "true"),
    ] {
        let job = json!({"name": name, "description": description, "schedule": "0 0 3 1 1 *",
            "type": "AT_MOST_ONCE", "isRecurring": true, "command": ["sh", "-c", script]});
        voter.create(&job).expect(201);
        voter.lab.once(&format!("jobs run-now {name}")).expect(0);
    }
    let migrate = "run migrate-v42 --as web-1 -- true";
    voter.lab.once(migrate).expect(0);
    browser.until_shows("#summary", "1 job failed");
    browser.until_shows("body", "migrate-v42");
    let size = json!({"width": 1100, "height": 760, "deviceScaleFactor": 1, "mobile": false});
    browser.chromium("Emulation.setDeviceMetricsOverride", size);
    let taken = browser.chromium("Page.captureScreenshot", json!({}));
    let png = BASE64.decode(taken["data"].as_str().unwrap().as_bytes());

    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page.png");
    fs::write(path, png.unwrap()).unwrap();
}
