//! Key layout for locks and elections: `<name>/<lease ID in hex>`, queued by create revision. The
//! layout is etcd's, so etcd and hstore clients can contend for the same lock.

use bytes::Bytes;

use crate::key::KeyRange;

const SEPARATOR: u8 = b'/';

/// Returns the key with which `lease` waits for or holds the lock or election `name`.
pub fn key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("{sign}{:x}", lease.unsigned_abs());
    [name, &[SEPARATOR], lease.as_bytes()].concat().into()
}

/// Returns whether a key on `lease` has the form of a contender's.
pub fn is_contender(key: &[u8], lease: i64) -> bool {
    lease != 0 && key.ends_with(&self::key(b"", lease))
}

/// Returns the key range that covers all contenders for the lock or election `name`.
pub fn queue_range(name: &[u8]) -> KeyRange {
    KeyRange::prefix(&[name, &[SEPARATOR]].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_name_slash_hex_lease_id() {
        let table = [
            ("lock", 0x7a_bc, "lock/7abc"),
            ("", 1, "/1"),
            ("a/b", -255, "a/b/-ff"),
            ("x", i64::MIN, "x/-8000000000000000"),
        ];
        for (name, lease, expected) in table {
            let key = key(name.as_bytes(), lease);
            assert_eq!(key, expected);
            assert!(queue_range(name.as_bytes()).contains(&key));
        }
        assert!(!queue_range(b"lock").contains(b"lock0"));
    }
}
