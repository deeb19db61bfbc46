//! The names in an `api.txt`, and whether a piece of code uses one.
//!
//! The search is textual, so it cannot tell whose method `x.name()` calls. It then counts the name
//! as shown, which at worst asks for one more row in the changelog.

use std::collections::BTreeSet;
use std::fmt;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The type, trait or variant that has this member. An item of a module has no owner.
    owner: Option<String>,
    /// The name of a member, or the path of an item below the crate's root.
    path: String,
}

impl Name {
    /// Parses a line that declares an item or a member.
    fn parse(line: &str) -> Option<Self> {
        let (keywords, rest) = line.split_once(" raft_once::")?;
        if !keywords.split(' ').any(|keyword| keyword == "pub") {
            return None;
        }

        let path = leading_path(rest);
        let segments: Vec<&str> = path.split("::").collect();
        // A member's line names any one of its type's paths, so the modules are left out.
        Some(match segments[..] {
            [.., owner, member] if owner.starts_with(char::is_uppercase) => Self {
                owner: Some(owner.into()),
                path: member.into(),
            },
            _ => Self { owner: None, path },
        })
    }

    fn identifier(&self) -> &str {
        self.path.rsplit("::").next().expect("at least one part")
    }

    pub fn is_mentioned_in(&self, code: &str) -> bool {
        has_word(code, self.identifier())
    }

    /// Returns whether `code` uses this name. A member counts after a dot, at the start of a code
    /// span, or in a path on the same line as its owner.
    pub fn is_shown_in(&self, code: &str) -> bool {
        let Some(owner) = &self.owner else {
            return self.is_mentioned_in(code);
        };

        code.lines().any(|line| {
            text_before_each(line, &self.path).any(|before| {
                let is_in_path = before.ends_with("::") && has_word(before, owner);
                is_in_path || before.ends_with(['.', '`'])
            })
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Some(owner) => write!(f, "{owner}::{}", self.path),
            None => f.write_str(&self.path),
        }
    }
}

/// Returns the names that `before` has and `now` lacks. A removed type stands for its members.
pub fn removed(before: &str, now: &str) -> Vec<Name> {
    let parse = |api: &str| api.lines().filter_map(Name::parse).collect::<BTreeSet<_>>();
    let (before, now) = (parse(before), parse(now));
    assert!(!before.is_empty(), "no line of the released API has a name");

    let remaining: BTreeSet<&str> = now.iter().map(Name::identifier).collect();
    let has_lost_owner = |name: &Name| {
        let owner = name.owner.as_deref();
        owner.is_some_and(|owner| !remaining.contains(owner))
    };
    let gone = before.difference(&now);
    gone.filter(|name| !has_lost_owner(name)).cloned().collect()
}

/// Returns the path with which `text` starts, without generic arguments.
fn leading_path(text: &str) -> String {
    let mut path = String::new();
    let mut depth = 0;
    for character in text.replace("->", "").chars() {
        match character {
            '<' => depth += 1,
            '>' => depth -= 1,
            _ if depth > 0 => {}
            _ if character == ':' || is_in_identifier(character) => path.push(character),
            _ => break,
        }
    }

    // A colon follows the name of a field or a constant.
    path.trim_end_matches(':').into()
}

fn is_in_identifier(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns, for each occurrence of `word` as a whole word, all the text before it.
fn text_before_each<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = &'a str> {
    text.match_indices(word).filter_map(move |(at, _)| {
        let (before, after) = (&text[..at], &text[at + word.len()..]);
        let is_part = before.ends_with(is_in_identifier) || after.starts_with(is_in_identifier);
        (!is_part).then_some(before)
    })
}

fn has_word(text: &str, word: &str) -> bool {
    text_before_each(text, word).next().is_some()
}
