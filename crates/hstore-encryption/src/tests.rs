//! Tests of keys, round trips and damaged files.

use age::secrecy::ExposeSecret as _;
use bech32::ToBase32 as _;
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;

use super::decrypt::is_encrypted;
use super::*;

fn read_identities(text: &[u8]) -> Result<Identities, CodedError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    Identities::read(&[file.path().to_owned()])
}

fn key_pair() -> (String, Identities) {
    let key = age::x25519::Identity::generate();
    let text = format!(
        "\u{feff}# a comment\r\n\r\n{}\r\n",
        key.to_string().expose_secret()
    );
    (
        key.to_public().to_string(),
        read_identities(text.as_bytes()).unwrap(),
    )
}

fn decrypt(identities: &Identities, mut file: &[u8]) -> Result<Vec<u8>, CodedError> {
    let mut plaintext = Vec::new();
    identities.decrypt(&"f", &mut file, &mut plaintext)?;
    Ok(plaintext)
}

#[test]
fn each_recipient_decrypts_a_file_of_the_predicted_size() {
    let (a, first) = key_pair();
    let (b, second) = key_pair();
    let recipients: Recipients = format!(" {a}, {b}\n").parse().unwrap();
    assert_eq!(recipients.to_string(), format!("{a},{b}"));
    for len in [0, 1, 65_535, 65_536, 65_537, 131_072] {
        let plaintext = vec![7; len];
        let mut encryptor = Encryptor::new(&recipients);
        let predicted = encryptor.file_bytes(len as u64);
        let mut file: Vec<u8> = plaintext
            .chunks(40_000)
            .flat_map(|part| encryptor.push(part))
            .collect();
        file.extend(encryptor.finish());
        assert_eq!(file.len() as u64, predicted);
        assert!(is_encrypted(&file) && !file.windows(16).any(|part| part == [7; 16]));
        assert_eq!(decrypt(&first, &file).unwrap(), plaintext);
        assert_eq!(decrypt(&second, &file).unwrap(), plaintext);
    }
}

#[test]
fn missing_key_wrong_key_and_damage_are_told_apart() {
    let (public, identities) = key_pair();
    let (other_public, other) = key_pair();
    let file = public
        .parse::<Recipients>()
        .unwrap()
        .encrypt(&vec![1; 70_000]);
    assert_eq!(
        decrypt(&Identities::default(), &file).unwrap_err().message,
        "f is encrypted"
    );
    let wrong = decrypt(&other, &file).unwrap_err();
    assert_eq!(
        wrong.message,
        format!("f is not encrypted to {other_public}")
    );
    let mut flipped = file.clone();
    flipped[file.len() - 100] ^= 1;
    let endless_header = [&file[..30], &vec![b'a'; 1 << 20]].concat();
    let whole_chunk = &file[..file.len() - (70_000 - 65_536 + 16)];
    for damaged in [
        &flipped,
        &file[..50],
        &file[..file.len() - 1],
        whole_chunk,
        &endless_header,
    ] {
        assert_eq!(
            decrypt(&identities, damaged).unwrap_err().code,
            ErrorCode::DataCorrupt
        );
    }
}

#[test]
fn invalid_keys_are_rejected_without_being_repeated() {
    let secret = age::x25519::Identity::generate().to_string();
    let small_order = bech32::encode("age", [0; 32].to_base32(), bech32::Variant::Bech32).unwrap();
    let too_many = vec![key_pair().0; 17].join(",");
    for text in [
        "",
        ",",
        "age1x",
        secret.expose_secret(),
        &small_order,
        &too_many,
    ] {
        let error = text.parse::<Recipients>().unwrap_err();
        assert!(error.starts_with("use ") && !error.contains(secret.expose_secret()));
    }
    for (text, reason) in [
        (&b"# only a comment"[..], "no key"),
        (b"\nhunter2", "line 2"),
        (b"# a comment\rhunter2", "line 2"),
    ] {
        let error = read_identities(text).unwrap_err();
        assert!(error.message.contains(reason) && !error.message.contains("hunter2"));
    }
}

#[test]
fn armored_file_is_refused_with_its_cause() {
    let file = unnamed_file(&std::env::temp_dir()).unwrap();
    file.write_at(0, b"-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n")
        .unwrap();
    let error = key_pair().1.open("f".as_ref(), file).err().unwrap();
    assert_eq!(error.message, "f was encrypted with age --armor");
}
