//! The idempotency key and the TTL that a write may have from cluster version 3 on (ADR 0030).

use std::num::NonZeroU64;

use sha2::{Digest as _, Sha256};

use crate::command::{Command, RequestId};

/// How long the state machine recognizes an idempotency key, at least, by the lease clock.
pub const IDEMPOTENCY_RETENTION_MS: u64 = 600_000;

/// The options of a put, a delete, a transaction or a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Makes a repetition return the first outcome.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The seconds after which the written key is deleted. It applies to a put, a change, and a
    /// transaction whose only operation on success is a put.
    pub ttl_s: Option<NonZeroU64>,
}

/// A client's idempotency key, bound to one request. The state machine adds the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    pub(crate) digest: [u8; 12],
    /// Detects the use of the key for another request.
    pub(crate) fingerprint: [u8; 4],
    /// The ID under which a session has the request if it ran before cluster version 3.
    pub(crate) earlier: Option<RequestId>,
    /// The digest and the fingerprint that a change had under cluster version 3.
    pub(crate) former: Option<([u8; 12], [u8; 4])>,
}

/// A write with options. The write itself has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithOptions {
    pub(crate) options: WriteOptions,
    pub(crate) command: Command,
}

impl WriteOptions {
    /// Creates options.
    pub fn new(idempotency_key: Option<IdempotencyKey>, ttl_s: Option<NonZeroU64>) -> WriteOptions {
        WriteOptions {
            idempotency_key,
            ttl_s,
        }
    }
}

impl IdempotencyKey {
    /// Binds `key` to the parts of a request, which every node must encode identically.
    pub fn new(key: &[u8], request: &[&[u8]]) -> IdempotencyKey {
        IdempotencyKey {
            digest: digest(&[key]),
            fingerprint: digest(&[&[key], request].concat()),
            earlier: None,
            former: None,
        }
    }

    /// Also recognizes an attempt that had the key `former`, or its request ID.
    #[must_use]
    pub fn or_key(self, former: IdempotencyKey) -> IdempotencyKey {
        IdempotencyKey {
            earlier: former.earlier,
            former: Some((former.digest, former.fingerprint)),
            ..self
        }
    }

    /// Also recognizes an attempt that had this request ID instead of the key.
    #[must_use]
    pub fn or_request(self, earlier: RequestId) -> IdempotencyKey {
        let earlier = Some(earlier);
        IdempotencyKey { earlier, ..self }
    }
}

impl Command {
    /// Replaces the options of a write. The state machine refuses options that do not apply.
    #[must_use]
    pub fn with_options(self, options: WriteOptions) -> Command {
        let (command, _replaced) = self.split_options();
        if options == WriteOptions::default() {
            return command;
        }
        Command::WithOptions(Box::new(WithOptions { options, command }))
    }

    /// Reverses [`Command::with_options`].
    pub fn split_options(self) -> (Command, WriteOptions) {
        match self {
            Command::WithOptions(write) => (write.command, write.options),
            command => (command, WriteOptions::default()),
        }
    }

    /// Returns the command without its options.
    pub fn without_options(&self) -> &Command {
        match self {
            Command::WithOptions(write) => &write.command,
            command => command,
        }
    }
}

/// Returns the first bytes of the SHA-256 of `parts`, each after its length.
pub(crate) fn digest<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let bytes = hasher.finalize();
    std::array::from_fn(|index| bytes[index])
}
