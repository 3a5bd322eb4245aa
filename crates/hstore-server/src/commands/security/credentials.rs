//! `credentials`: writes a directory with everything that a client needs to connect.
//!
//! Invariants:
//! - No file is overwritten, and only the owner can read the directory.
//! - The certificate and the password expire together, and are revoked together.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use hstore_client::AdminClient;
use hstore_core::error::ErrorCode;
use hstore_proto::hstore::v1::IssueCredentialsResponse;
use hstore_proto::hstore::v1::revoke_credentials_request::Target;
use hstore_runtime::random::random_nonzero;
use hstore_term::{CommandError, Exit, IoContext as _, command_error, output};
use serde_json::json;
use zeroize::Zeroizing;

use super::{format_serial, relative_time};
use crate::args::Output;
use crate::args::security::Credentials;
use crate::reach::discover::find_cluster;

const PASSWORD_FILE: &str = "password";

pub(crate) async fn run(args: &Credentials, output: Output) -> Result<Exit, CommandError> {
    let view = find_cluster(&args.selector, None).await?;
    let node = &view.nodes[0];
    let user = &args.name;
    let default_dir = || PathBuf::from(format!("./{}-credentials", user.replace('/', "_")));
    let dir = args.dir.clone().unwrap_or_else(default_dir);
    let IssueCredentialsResponse {
        certificate,
        serial,
        password,
    } = issue(node, args, &dir).await?;
    let issued = certificate.unwrap_or_default();
    let serial = (serial != 0).then(|| format_serial(serial));
    if !password.is_empty() {
        write_new(&dir.join(PASSWORD_FILE), &password)?;
    }
    if serial.is_none() {
        output::eprint_line(
            "warning: until every member is upgraded, a new certificate is not listed, and a new \
             user's password does not expire",
        );
    }
    let roles = node.user_roles(user).await?;
    let hosts: Vec<String> = view
        .members()
        .map(|member| format!("https://{}", member.client_address))
        .collect();
    for (name, contents) in [
        ("ca.pem", &issued.ca_pem),
        ("cert.pem", &issued.certificate_pem),
        ("key.pem", &issued.key_pem),
        ("hosts", &format!("{}\n", hosts.join(","))),
    ] {
        write_new(&dir.join(name), contents)?;
    }
    let has_password = dir.join(PASSWORD_FILE).exists();
    if output.is_json() {
        output::print_line(json!({
            "user": user,
            "serial": serial,
            "roles": roles,
            "dir": dir.to_string_lossy(),
            "hosts": hosts,
            "has_password": has_password,
            "expires_s": issued.expires_s,
        }));
        return Ok(Exit::Ok);
    }
    output::print_line(format_args!(
        "Wrote the credentials of {user} to {}; they expire {}. Copy that directory to the client.",
        dir.display(),
        relative_time(issued.expires_s),
    ));
    if let Some(serial) = serial {
        output::print_line(format_args!(
            "To revoke them: hstore-server certificate revoke {serial} --cluster {}",
            view.id()
        ));
    }
    let cluster = &view.description.cluster_name;
    output::print_line(usage(user, cluster, &dir, &hosts, has_password));
    if roles.is_empty() {
        output::eprint_line(format_args!(
            "warning: {user} has no role, and so cannot read or write any key. Grant one with:\n  \
             hstore-cli user grant {} ROLE --cluster-id {}",
            quote(user),
            view.id()
        ));
    }
    Ok(Exit::Ok)
}

/// Prepares the directory and the user, and returns the credentials.
async fn issue(
    node: &AdminClient,
    args: &Credentials,
    dir: &Path,
) -> Result<IssueCredentialsResponse, CommandError> {
    let user = &args.name;
    let ttl = args.ttl;
    let request = async |is_upgraded: bool| {
        if is_upgraded {
            return node.issue_credentials(user, ttl, !args.no_password).await;
        }
        Ok(IssueCredentialsResponse {
            certificate: Some(node.issue_certificate(user, ttl).await?),
            ..IssueCredentialsResponse::default()
        })
    };
    // Asking first leaves nothing behind if the cluster cannot issue certificates.
    let first = request(true).await;
    let is_upgraded = !matches!(&first, Err(error) if error.code == ErrorCode::Unsupported);
    let existing = match if is_upgraded {
        first
    } else {
        request(false).await
    } {
        Ok(issued) => Some(issued),
        Err(error) if error.code == ErrorCode::UserNotFound => None,
        Err(error) => return Err(error.into()),
    };
    let user_exists = existing.is_some();
    let had_dir = dir.exists();
    let mut is_created = false;
    let result = async {
        prepare_dir(dir, user_exists && !is_upgraded)?;
        is_created = !user_exists && create_user(node, args, dir, is_upgraded).await?;
        for role in &args.roles {
            match node.grant_role(user, role).await {
                Err(error) if error.code == ErrorCode::RoleNotFound => {
                    let hint = format!("create it with hstore-cli role add {}", quote(role));
                    return Err(command_error!(RoleNotFound, "there is no role {role}").hint(hint));
                }
                result => result?,
            }
        }
        match existing.clone() {
            Some(issued) => Ok(issued),
            None => Ok(request(is_upgraded).await?),
        }
    };
    let result: Result<_, CommandError> = result.await;
    if result.is_err() && is_upgraded {
        // No secret has been saved, so whatever this cannot undo grants no access.
        let _undone = match existing {
            Some(unused) => node.revoke_credentials(Target::Serial(unused.serial)).await,
            None if is_created => node.delete_user(user).await,
            None => Ok(()),
        };
        let _removed = (!had_dir).then(|| fs::remove_dir(dir));
    }
    result
}

/// Creates the user, and returns `false` if it exists.
async fn create_user(
    node: &AdminClient,
    args: &Credentials,
    dir: &Path,
    is_upgraded: bool,
) -> Result<bool, CommandError> {
    if is_upgraded || args.no_password {
        return Ok(node.ensure_user_without_password(&args.name).await?);
    }
    let password = format!("{:016x}{:016x}", random_nonzero(), random_nonzero());
    let password = Zeroizing::new(password);
    let is_created = node.ensure_user(&args.name, &password).await?;
    // It is saved before any further request, so a failed run can be repeated.
    if is_created {
        write_new(&dir.join(PASSWORD_FILE), &password)?;
    }
    Ok(is_created)
}

/// Creates a private directory, or accepts an empty one. With `keeps_password`, it may also hold
/// the password that a failed run saved.
pub(super) fn prepare_dir(dir: &Path, keeps_password: bool) -> Result<(), CommandError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.io_context(dir.display())?;
    for entry in fs::read_dir(dir).io_context(dir.display())? {
        let name = entry.io_context(dir.display())?.file_name();
        if !(keeps_password && name == PASSWORD_FILE) {
            let error = command_error!(Conflict, "{} is not empty", dir.display());
            return Err(error.hint("move it away, or choose another directory with --dir"));
        }
    }
    fs::set_permissions(dir, Permissions::from_mode(0o700)).io_context(dir.display())
}

pub(super) fn write_new(path: &Path, contents: &str) -> Result<(), CommandError> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(contents.as_bytes()));
    written.io_context(path.display())
}

/// Returns one line for each kind of client.
fn usage(user: &str, cluster: &str, dir: &Path, hosts: &[String], has_password: bool) -> String {
    let file = |name| quote(&dir.join(name).to_string_lossy());
    let ca = file("ca.pem");
    let cert = file("cert.pem");
    let key = file("key.pem");
    let flags = format!("--cacert {ca} --cert {cert} --key {key}");
    let context = quote(cluster);
    let first = hosts.first().map_or("", String::as_str);
    let password = if has_password {
        format!("the password in {}", file(PASSWORD_FILE))
    } else {
        "the user's existing password, if there is one".to_owned()
    };
    format!(
        "\n  hstore-cli context add {context} --from {}\n  \
         hstore-cli --context {context} nodes\n  \
         etcdctl --endpoints {} {flags} member list\n  \
         curl {flags} {}\n\n\
         Dashboard: trust {ca} in the browser, open {first}/ and sign in as {user} with {password}.",
        quote(&dir.to_string_lossy()),
        quote(&hosts.join(",")),
        quote(&format!("{first}/cluster/status")),
    )
}

/// Quotes a word for a POSIX shell, if it needs that.
pub(super) fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_directory_or_a_failed_run_is_reused() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        prepare_dir(dir, false).unwrap();
        assert_eq!(dir.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        write_new(&dir.join(PASSWORD_FILE), "first").unwrap();
        assert!(write_new(&dir.join(PASSWORD_FILE), "second").is_err());
        assert!(prepare_dir(dir, false).is_err());
        prepare_dir(dir, true).unwrap();
        write_new(&dir.join("key.pem"), "key").unwrap();
        assert!(prepare_dir(dir, true).is_err());
    }
}
