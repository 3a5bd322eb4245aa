//! Public keys, and encryption to them.

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::sync::mpsc;

use age::stream::StreamWriter;
use age::x25519;
use bech32::FromBase32 as _;

/// Each recipient adds a hundred bytes and a key exchange to every object.
const RECIPIENTS_MAX: usize = 16;

/// The format encrypts chunks of this size, and appends a tag to each.
const CHUNK_BYTES: u64 = 64 * 1024;
const TAG_BYTES: u64 = 16;

const INFALLIBLE: &str = "encrypting to X25519 recipients in memory cannot fail";

/// One or more public keys. Any one of their identities decrypts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipients(Vec<x25519::Recipient>);

impl FromStr for Recipients {
    /// A description of the valid values. It never repeats the input, which may be a private key.
    type Err = String;

    /// Parses public keys that are separated by commas or whitespace.
    fn from_str(text: &str) -> Result<Recipients, String> {
        if text.to_ascii_uppercase().contains("AGE-SECRET-KEY-") {
            let advice = "use the public key, which age-keygen -y FILE prints, not the private key";
            return Err(advice.to_owned());
        }
        let words = text.split(|c: char| c == ',' || c.is_whitespace());
        let keys = words.filter(|word| !word.is_empty()).map(str::parse);
        match keys.collect::<Result<Vec<_>, _>>() {
            Ok(keys)
                if (1..=RECIPIENTS_MAX).contains(&keys.len()) && keys.iter().all(is_usable) =>
            {
                Ok(Recipients(keys))
            }
            _ => Err(format!(
                "use off, or up to {RECIPIENTS_MAX} comma-separated public keys from age-keygen, \
                 which start with age1"
            )),
        }
    }
}

/// Rejects the points of small order, for which the library panics instead of encrypting.
fn is_usable(key: &x25519::Recipient) -> bool {
    let decoded = bech32::decode(&key.to_string()).and_then(|(_, data, _)| Vec::from_base32(&data));
    let bytes = decoded.ok().and_then(|bytes| bytes.try_into().ok());
    bytes.is_some_and(|bytes| x25519_dalek::x25519([1; 32], bytes) != [0; 32])
}

impl fmt::Display for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&keys.join(","))
    }
}

impl Recipients {
    /// Encrypts a whole file.
    pub fn encrypt(&self, plaintext: &[u8]) -> Vec<u8> {
        let mut encryptor = Encryptor::new(self);
        let mut file = encryptor.push(plaintext);
        file.extend(encryptor.finish());
        file
    }
}

/// Encrypts a file piece by piece.
pub struct Encryptor {
    writer: StreamWriter<Output>,
    output: mpsc::Receiver<Vec<u8>>,
    /// The output that has not been returned, which starts with the header.
    pending: Vec<u8>,
    header_bytes: u64,
}

/// Hands on the output of a `StreamWriter`, which gives no access to its destination.
struct Output(mpsc::Sender<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Encryptor {
    /// Starts a file with a new random key.
    pub fn new(recipients: &Recipients) -> Encryptor {
        let keys = recipients.0.iter().map(|key| key as &dyn age::Recipient);
        let encryptor = age::Encryptor::with_recipients(keys).expect(INFALLIBLE);
        let (sender, output) = mpsc::channel();
        let writer = encryptor.wrap_output(Output(sender)).expect(INFALLIBLE);
        let pending: Vec<u8> = output.try_iter().flatten().collect();
        Encryptor {
            writer,
            output,
            header_bytes: pending.len() as u64,
            pending,
        }
    }

    /// Returns the size of the file if its plaintext has `bytes`.
    pub fn file_bytes(&self, bytes: u64) -> u64 {
        self.header_bytes + bytes + TAG_BYTES * bytes.div_ceil(CHUNK_BYTES).max(1)
    }

    /// Adds plaintext, and returns the next part of the file.
    pub fn push(&mut self, plaintext: &[u8]) -> Vec<u8> {
        self.writer.write_all(plaintext).expect(INFALLIBLE);
        collect(std::mem::take(&mut self.pending), &self.output)
    }

    /// Returns the last part of the file.
    pub fn finish(self) -> Vec<u8> {
        self.writer.finish().expect(INFALLIBLE);
        collect(self.pending, &self.output)
    }
}

fn collect(mut part: Vec<u8>, output: &mpsc::Receiver<Vec<u8>>) -> Vec<u8> {
    for bytes in output.try_iter() {
        part.extend_from_slice(&bytes);
    }
    part
}

impl fmt::Debug for Encryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encryptor").finish_non_exhaustive()
    }
}
