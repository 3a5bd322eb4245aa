//! Encrypts backups in the [age](https://age-encryption.org/v1) format, to X25519 recipients.
//!
//! Nodes hold only [`Recipients`], which are public keys. The commands that read a backup need one
//! of the matching [`Identities`].
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod decrypt;
mod encrypt;
mod file;
#[cfg(test)]
mod tests;

pub use decrypt::Identities;
pub use decrypt::is_encrypted;
pub use encrypt::{Encryptor, Recipients};
pub use file::unnamed_file;
