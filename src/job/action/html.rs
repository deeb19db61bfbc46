//! Extracts the text that a browser would show of an HTML page, in one pass and without a parser.

/// The start and the end of each part of a page that is not shown. The last is any other tag.
const HIDDEN: [(&str, &str); 4] = [
    ("<script", "</script>"),
    ("<style", "</style>"),
    ("<!--", "-->"),
    ("<", ">"),
];

/// Replaces each tag, script, style sheet and comment with a space.
pub(super) fn visible_text(html: &str) -> String {
    // The copy has the same offsets, because only ASCII letters change.
    let lowercase = html.to_ascii_lowercase();
    let mut text = String::new();
    let mut position = 0;

    while let Some(distance) = lowercase[position..].find('<') {
        text.push_str(&html[position..position + distance]);
        text.push(' ');
        position += distance;

        let rest = &lowercase[position..];
        let hidden = HIDDEN.iter().find(|(start, _)| rest.starts_with(start));
        let length = hidden.and_then(|(_, end)| Some(rest.find(end)? + end.len()));
        position += length.unwrap_or(rest.len());
    }
    text + &html[position..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_text_remains() {
        for (html, text) in [
            ("<h1>503 é</h1><hr>nginx", " 503 é  nginx"),
            ("a<SCRIPT x>if (1 > 0) b</Script>c", "a c"),
            ("a<style>p > b {}</style>c<!-- > d -->e", "a c e"),
            ("a<script>cut off", "a "),
        ] {
            assert_eq!(visible_text(html), text);
        }
    }
}
