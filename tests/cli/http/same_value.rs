//! `Once-Won` when several requests write the same bytes.

use crate::voter::Voter;
use crate::web::request;

#[apply(test_case!)]
fn only_one_request_or_id_wins() {
    let voter = Voter::with_http("");
    let has_won = |path: &str| {
        let response = request(voter.api(), "PUT", path, &[], Some("same"));
        response.expect_text("same");
        response.header("once-won") == Some("true")
    };

    for path in [
        "/api/cells/a",
        "/api/maps/m/a",
        "/api/expiring-maps/e/a?ttl=1h",
    ] {
        let winners = std::thread::scope(|scope| {
            let racers = [(); 8].map(|()| scope.spawn(|| has_won(path)));
            racers.map(|racer| usize::from(racer.join().unwrap()))
        });
        assert_eq!(winners.iter().sum::<usize>(), 1, "{path}");
    }

    let results = ["ann", "bob", "ann"].map(|id| has_won(&format!("/api/cells/b?id={id}")));
    assert_eq!(results, [true, false, true]);
}
