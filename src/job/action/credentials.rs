//! Masks a call's credentials in the body of its response, which goes to the history, the log and
//! failure notifications. Many servers quote the request in their error pages.
//!
//! Nothing marks a part of a URL as a credential, so each query value and each long path segment
//! counts as one, and so does each long word in a header's value.

use url::{Url, form_urlencoded};

use crate::job::headers::MASK;

/// The length from which a text may be a key, and is unlikely to occur within a word by chance.
const KEY_BYTES_MIN: usize = 8;

/// The length from which a run of letters and digits within such a text may be the key itself, as
/// in `token=KEY` or `KEY.json`.
const RUN_BYTES_MIN: usize = 12;

/// The parts of a request that may be credentials, in each spelling that a server may quote.
pub(super) struct Credentials {
    /// Longest first, because one may contain another.
    spellings: Vec<String>,
}

impl Credentials {
    pub(super) fn of(url: &Url, headers: &[(String, String)]) -> Self {
        let segments = url.path().split('/').filter(is_long);
        let parameters = url.query().unwrap_or_default().split('&');
        let values = parameters.map(|it| it.split_once('=').map_or(it, |(_, value)| value));

        Self::of_parts(segments.chain(values).chain(header_words(headers)))
    }

    /// Returns only those of the headers. That suffices for the output of a success, which goes to
    /// no log or notification, and which stands beside the job's URL.
    pub(super) fn of_headers(headers: &[(String, String)]) -> Self {
        Self::of_parts(header_words(headers))
    }

    fn of_parts<'a>(parts: impl Iterator<Item = &'a str>) -> Self {
        let mut spellings: Vec<String> = parts.flat_map(spellings_of).collect();

        let runs = spellings
            .iter()
            .flat_map(|spelling| spelling.split(|char: char| !char.is_ascii_alphanumeric()))
            .filter(|run| run.len() >= RUN_BYTES_MIN);
        spellings.extend(Vec::from_iter(runs.map(String::from)));

        spellings.retain(|spelling| !spelling.trim().is_empty());
        spellings.sort_by(|a, b| b.len().cmp(&a.len()).then(a.cmp(b)));
        spellings.dedup();
        Self { spellings }
    }

    /// Returns `body` as text without the credentials.
    pub(super) fn mask(&self, body: &[u8]) -> String {
        let text = String::from_utf8_lossy(body).into_owned();
        self.spellings.iter().fold(text, |text, spelling| {
            if spelling.len() >= KEY_BYTES_MIN {
                text.replace(spelling, MASK)
            } else {
                mask_parameter(&text, spelling)
            }
        })
    }
}

fn is_long(part: &&str) -> bool {
    part.len() >= KEY_BYTES_MIN
}

fn header_words(headers: &[(String, String)]) -> impl Iterator<Item = &str> {
    headers
        .iter()
        .filter(|(name, _)| !name.eq_ignore_ascii_case("content-type"))
        .flat_map(|(_, value)| value.split_whitespace())
        .filter(is_long)
}

/// Returns `part` as it was sent, decoded, encoded again and escaped for JSON.
fn spellings_of(part: &str) -> [String; 6] {
    // The decoder reads a form, in which `&` ends a value and `+` is a space.
    let decode = |text: &str| -> String {
        let form = format!("={}", text.replace('&', "%26"));
        let pairs = form_urlencoded::parse(form.as_bytes());
        pairs.map(|(_, value)| value).collect()
    };
    let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect();

    let decoded = decode(&part.replace('+', "%2B"));
    [
        part.into(),
        decode(part),
        encode(part),
        encode(&decoded),
        decoded.replace('/', "\\/"),
        decoded,
    ]
}

/// Masks a short `value` only after `=` or a quote, so that `?page=1` leaves `row 1 of 10` readable.
fn mask_parameter(text: &str, value: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut copied = 0;

    for (start, _) in text.match_indices(value) {
        let end = start + value.len();
        let before = &text[..start];
        let is_value = before.ends_with(['=', '"', '\'']) || before.ends_with("%3D");
        if is_value && !text[end..].starts_with(char::is_alphanumeric) {
            masked.push_str(&text[copied..start]);
            masked.push_str(MASK);
            copied = end;
        }
    }
    masked + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_within_a_longer_part_is_masked() {
        let url = "https://a/cron/0123456789ab.json?key=base64base64%3D";
        let headers = [("Cookie".into(), "sid=cookiecookie;".into())];
        let credentials = Credentials::of(&url.parse().unwrap(), &headers);

        let body = br"id=0123456789ab, cookiecookie, base64base64\u003d";
        assert_eq!(credentials.mask(body), r"id=***, ***, ***\u003d");
    }

    #[test]
    fn credentials_are_masked_in_each_spelling() {
        let url = "https://a/cron/pa%20th-key?key=ab%2Fcd+ef%3D%3D&page=1&bare&empty=";
        let headers = [
            ("Authorization", "Bearer header-key"),
            ("Content-Type", "application/json"),
        ];
        let headers = headers.map(|(name, value)| (name.into(), value.into()));
        let credentials = Credentials::of(&url.parse().unwrap(), &headers);

        for (body, masked) in [
            (url, "https://a/cron/***?key=***&page=***&bare&empty="),
            ("no route /cron/pa th-key", "no route /cron/***"),
            ("ab/cd+ef== or ab/cd ef==", "*** or ***"),
            (r#"{"key":"ab\/cd+ef=="}"#, r#"{"key":"***"}"#),
            (
                r#"{"page":"1"} {'page': '1'}"#,
                r#"{"page":"***"} {'page': '***'}"#,
            ),
            ("next=%2Fcron%2Fpa%2520th-key", "next=%2Fcron%2F***"),
            ("bad token Bearer header-key", "bad token Bearer ***"),
            (
                "1 of n=10 é1 application/json",
                "1 of n=10 é1 application/json",
            ),
        ] {
            assert_eq!(credentials.mask(body.as_bytes()), masked);
        }
    }
}
