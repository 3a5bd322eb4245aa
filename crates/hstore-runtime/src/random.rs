//! Generates IDs and cluster names.

use hstore_core::id::ClusterId;

/// Returns a random number other than 0, which means "none" in IDs.
pub fn random_nonzero() -> u64 {
    rand::random_range(1..=u64::MAX)
}

/// Generates a cluster ID with 16 significant hexadecimal digits. etcdctl pads a shorter one with
/// spaces, which would break scripts that parse its output for one cluster in 16.
pub fn random_cluster_id() -> ClusterId {
    ClusterId(rand::random_range(1 << 60..=u64::MAX))
}

/// Generates a short name such as `k7f2`, avoiding characters that look alike.
pub fn random_cluster_name() -> String {
    const LETTERS: &[u8] = b"abcdefghjkmnpqrstuvwxyz";
    const DIGITS: &[u8] = b"23456789";
    [LETTERS, DIGITS, LETTERS, DIGITS]
        .iter()
        .map(|set| char::from(set[rand::random_range(0..set.len())]))
        .collect()
}

#[test]
fn cluster_ids_need_no_padding() {
    for _ in 0..1000 {
        let id = format!("{:x}", random_cluster_id().0);
        assert_eq!(id.len(), 16, "{id}");
    }
}
