//! Quotes the arguments of commands that messages suggest.

/// Returns `word` as a POSIX shell reads it back, in quotes only if it needs them.
pub(crate) fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_./:@%+=-".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.into()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
