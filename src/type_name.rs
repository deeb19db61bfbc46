//! What the name of a type says about it.
//!
//! A name is *standard* if it consists only of primitives, `String`, `Vec`, `Option`, tuples and
//! arrays. No refactoring changes such a name, and such a type has no fields that could be edited.

const STANDARD_PARTS: [&str; 19] = [
    "bool",
    "char",
    "u8",
    "u16",
    "u32",
    "u64",
    "u128",
    "usize",
    "i8",
    "i16",
    "i32",
    "i64",
    "i128",
    "isize",
    "f32",
    "f64",
    "alloc::string::String",
    "alloc::vec::Vec",
    "core::option::Option",
];

pub(crate) fn is_standard(name: &str) -> bool {
    let is_array_length =
        |part: &str| name.contains(';') && part.bytes().all(|byte| byte.is_ascii_digit());

    let parts = name.split(['<', '>', '(', ')', '[', ']', ',', ';', ' ']);
    let mut parts = parts.filter(|part| !part.is_empty());
    !name.is_empty() && parts.all(|part| STANDARD_PARTS.contains(&part) || is_array_length(part))
}

/// Returns `K` and `V` if `name` has the form `(K, V)`, which is a map's default.
pub(crate) fn split_pair(name: &str) -> Option<(&str, &str)> {
    let pair = name.strip_prefix('(')?.strip_suffix(')')?;

    let mut depth = 0_usize;
    for (at, byte) in pair.bytes().enumerate() {
        match byte {
            b',' if depth == 0 => return Some((&pair[..at], pair[at + 1..].trim_start())),
            b'<' | b'(' | b'[' => depth += 1,
            b'>' | b')' | b']' => depth = depth.checked_sub(1)?,
            _ => {}
        }
    }
    None
}

/// Returns whether bincode stores two standard types alike, so that one either reads the other's
/// values correctly or fails.
pub(crate) fn has_same_layout(one: &str, other: &str) -> bool {
    const ALIKE: [(&str, &[&str]); 3] = [
        ("alloc::vec::Vec<u8>", &["alloc::string::String"]),
        ("u64", &["u16", "u32", "u128", "usize"]),
        ("i64", &["i16", "i32", "i128", "isize"]),
    ];

    let layout = |name: &str| {
        let mut layout = name.to_string();
        for (common, types) in ALIKE {
            for part in types {
                layout = layout.replace(part, common);
            }
        }
        layout
    };
    one == other || layout(one) == layout(other)
}

#[cfg(test)]
mod tests {
    use std::any::type_name;
    use std::collections::BTreeMap;

    use super::*;

    /// This also fails if a compiler renames one of these types, which would move users' cells.
    #[test]
    fn standard_names_are_pinned() {
        for name in [
            type_name::<()>(),
            type_name::<(bool, char, f32, f64)>(),
            type_name::<(u8, u16, u32, u64, u128, usize)>(),
            type_name::<(i8, i16, i32, i64, i128, isize)>(),
            type_name::<Option<Vec<(String, [u8; 32])>>>(),
            type_name::<(u8,)>(),
        ] {
            assert!(is_standard(name), "{name}");
        }

        struct Owner;
        for name in [
            type_name::<Owner>(),
            type_name::<Vec<Owner>>(),
            type_name::<BTreeMap<u8, u8>>(),
            type_name::<Box<u8>>(),
            "String",
            "orders.Seed",
            "7",
            "",
        ] {
            assert!(!is_standard(name), "{name}");
        }
    }

    #[test]
    fn pair_is_split_at_its_outermost_comma() {
        assert_eq!(split_pair(type_name::<(u32, i8)>()), Some(("u32", "i8")));
        assert_eq!(
            split_pair(type_name::<((u8, [u8; 4]), (u8, u8))>()),
            Some(("(u8, [u8; 4])", "(u8, u8)"))
        );
        for name in ["orders.Owners", "()", "(u8)) , x", "u8, u8"] {
            assert_eq!(split_pair(name), None, "{name}");
        }
    }
}
