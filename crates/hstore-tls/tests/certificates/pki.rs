//! Creates certificate chains with the `openssl` program, and edits those that it cannot create.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use tempfile::TempDir;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag, ToDer as _};

pub(crate) struct Pki(TempDir);

pub(crate) struct Chain {
    /// The stem of the leaf's files.
    pub(crate) name: String,
    pub(crate) root: PathBuf,
    /// The leaf and all its issuers.
    pub(crate) certificates: PathBuf,
    pub(crate) key: PathBuf,
}

impl Pki {
    pub(crate) fn new() -> Pki {
        Pki(TempDir::new().unwrap())
    }

    pub(crate) fn path(&self, name: &str, extension: &str) -> PathBuf {
        self.0.path().join(format!("{name}.{extension}"))
    }

    pub(crate) fn openssl(&self, arguments: &str) -> Vec<u8> {
        let mut command = Command::new("openssl");
        command.args(arguments.split(' ')).current_dir(&self.0);
        let output = command.output().expect("OpenSSL 3 is installed");
        assert!(output.status.success(), "{arguments}: {output:?}");
        output.stdout
    }

    /// Creates a chain of `chains.txt`. Chains that start alike share those certificates.
    pub(crate) fn chain(&self, description: &str) -> Chain {
        let mut hasher = DefaultHasher::new();
        let mut pem = String::new();
        let mut names: Vec<String> = Vec::new();
        for options in description.split(" > ") {
            options.hash(&mut hasher);
            let name = hasher.finish().to_string();
            if !self.path(&name, "crt").exists() {
                self.issue(&name, names.last().unwrap_or(&name), options);
            }
            pem.insert_str(0, &fs::read_to_string(self.path(&name, "crt")).unwrap());
            names.push(name);
        }
        let name = names.last().unwrap();
        fs::write(self.path(name, "chain"), pem).unwrap();
        Chain {
            name: name.clone(),
            root: self.path(&names[0], "crt"),
            certificates: self.path(name, "chain"),
            key: self.path(name, "key"),
        }
    }

    fn issue(&self, name: &str, issuer: &str, options: &str) {
        let curve = |curve| format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve}");
        let mut key = curve("P-256");
        let mut subject = format!("/CN={name}");
        let mut flags = Vec::new();
        let mut edits = Vec::new();
        // A later line replaces an earlier one for the same extension.
        let mut config = vec!["[req]\ndistinguished_name=req\nx509_extensions=x\n[x]"];
        for option in options.split(' ') {
            match option {
                "ca" => config.push("basicConstraints=critical,CA:TRUE"),
                "leaf" => config.push("subjectAltName=DNS:e0.etcd"),
                "P-384" | "P-521" | "secp256k1" => key = curve(option),
                "rsa:1024" | "rsa:2048" | "ed25519" => key = format!("-newkey {option}"),
                "issuer-key" => key = format!("-key {issuer}.key"),
                "compressed" => {
                    self.openssl(&format!(
                        "ec -in {issuer}.key -conv_form compressed -out key"
                    ));
                    key = "-key key".into();
                }
                _ if option.starts_with('/') => subject = option.into(),
                _ if option.starts_with('-') => flags.push(option.to_owned()),
                _ if option.contains('=') => config.push(option),
                _ => edits.push(option),
            }
        }
        fs::write(self.path(name, "cnf"), config.join("\n")).unwrap();
        flags.push(format!(
            "{key} -nodes -keyout {name}.key -subj {subject} -config {name}.cnf"
        ));
        flags.extend((name != issuer).then(|| format!("-CA {issuer}.crt -CAkey {issuer}.key")));
        let mut der = self.openssl(&format!("req -x509 -outform DER {}", flags.join(" ")));
        let convert_key = |command| {
            let converted = self.openssl(&format!("{command} -in {name}.key"));
            fs::write(self.path(name, "key"), converted).unwrap();
        };
        for edit in edits {
            match edit {
                "no-public" => convert_key("ec -no_public"),
                "pkcs8" => convert_key("pkcs8 -topk8 -nocrypt"),
                "forged" => *der.last_mut().unwrap() ^= 1,
                "trailing-data" => der.push(0),
                _ => der = self.edit(&der, issuer, edit),
            }
        }
        let text = BASE64_STANDARD.encode(der);
        let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
        fs::write(self.path(name, "crt"), pem).unwrap();
    }

    /// Changes a certificate, and signs it again.
    fn edit(&self, der: &[u8], issuer: &str, edit: &str) -> Vec<u8> {
        let mut outer = fields(der);
        let mut inner = fields(&outer[0]);
        let validity = if inner[0][0] == 0xa0 { 4 } else { 3 };
        let in_year = |year| {
            let time = encode(Tag::UtcTime, format!("{year}0101000000Z").as_bytes());
            encode(Tag::Sequence, &time.repeat(2))
        };
        match edit {
            "v1" => inner = inner[1..7].to_vec(),
            "v1-with-extensions" => inner[0].clear(),
            "v4" => inner[0][4] = 3,
            "negative-serial" => inner[1] = encode(Tag::Integer, &[0x80]),
            "other-algorithm" => *inner[2].last_mut().unwrap() += 1,
            "repeated-extensions" => {
                let list = fields(&fields(&inner[7])[0]).concat().repeat(2);
                inner[7] = encode(Tag::Sequence, &encode(Tag::Sequence, &list));
                inner[7][0] = 0xa3;
            }
            "expired" => inner[validity] = in_year(20),
            "future" => inner[validity] = in_year(49),
            _ => assert_eq!(edit, "unused-bits"),
        }
        outer[0] = encode(Tag::Sequence, &inner.concat());
        fs::write(self.path("signed", "der"), &outer[0]).unwrap();
        let mut signature = self.openssl(&format!("dgst -sha256 -sign {issuer}.key signed.der"));
        let unused_bits = u8::from(edit == "unused-bits");
        *signature.last_mut().unwrap() &= !unused_bits;
        signature.insert(0, unused_bits);
        outer[2] = encode(Tag::BitString, &signature);
        encode(Tag::Sequence, &outer.concat())
    }
}

fn fields(sequence: &[u8]) -> Vec<Vec<u8>> {
    let mut bytes = Any::from_der(sequence).unwrap().1.data;
    let mut fields = Vec::new();
    while let Ok((rest, _field)) = Any::from_der(bytes) {
        fields.push(bytes[..bytes.len() - rest.len()].to_vec());
        bytes = rest;
    }
    fields
}

fn encode(tag: Tag, contents: &[u8]) -> Vec<u8> {
    Any::from_tag_and_data(tag, contents).to_der_vec().unwrap()
}
