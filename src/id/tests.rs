//! Derivations that every release must reproduce.

use super::*;

#[test]
fn cell_id_matches_reference_vector() {
    let id = GroupId::of_once(StoreId::from("cell-0"), "u64");
    assert_eq!(
        id.to_string(),
        "acab3b27c7fd6bc2548bc4b45163c63059a1ac2981ea52cb8ccf3818555cefab"
    );
}

#[test]
fn map_id_is_tagged_and_distinct_from_cell_id() {
    let (id, name) = (UniqueId::from("slots"), "u64");
    assert!(GroupId::of_map(id, name).is_map());
    assert!(!GroupId::of_once(id, name).is_map());
    assert_ne!(GroupId::of_map(id, name), GroupId::of_map(id, "u32"));
    let vector = "a8879bca";
    assert_eq!(&GroupId::of_map(id, name).to_string()[..8], vector);
}

#[test]
fn namespace_ids_are_tagged_by_kind() {
    let id = GroupId::of_tasks("default");
    assert!(id.is_tasks() && !id.is_map() && !id.is_cell());
    let jobs = GroupId::of_jobs("default");
    assert!(jobs.is_jobs() && !jobs.is_tasks() && !jobs.is_cell() && !id.is_jobs());
    assert!(GroupId::of_leases("default").is_leases() && !id.is_leases());
    assert_ne!(id, GroupId::of_tasks("other"));
    assert_eq!(&id.to_string()[..8], "2fa89d5f");
}

#[test]
fn sixty_four_hex_digits_are_parsed_not_hashed() {
    let text = "00ff".repeat(16);
    assert_eq!(UniqueId::from(text.as_str()).to_string(), text);
    assert_eq!(UniqueId::from(text.to_uppercase()).to_string(), text);
    let not_hex = "zz".repeat(32);
    assert_ne!(UniqueId::from(not_hex.as_str()).to_string(), not_hex);
    // 64 bytes, but not 64 digits: hashed, and no panic on the character boundary.
    let wide = "é".repeat(32);
    assert_eq!(
        UniqueId::from(wide.as_str()).as_bytes(),
        blake3::hash(wide.as_bytes()).as_bytes()
    );
}

#[test]
fn node_id_is_never_zero() {
    assert_eq!(NodeId::from_random([0; 8]).as_u64(), 1);
}
