//! `watch KEY -- COMMAND`: runs a command for each change, one at a time.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use hstore_client::Change;
use hstore_term::escape::is_unprintable;

use super::child::{GRACE, Job, supervise};
use super::signals::Signals;
use crate::failure::Failure;
use crate::render;
use crate::run::Context;

/// Linux cannot start a program with a variable of 128 KiB.
const VARIABLE_BYTES_MAX: usize = 127 * 1024;

pub(super) async fn run(
    context: &Context,
    words: &[OsString],
    change: &Change,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let (pair, kind) = (&change.pair, if change.deleted { "delete" } else { "put" });
    let revision = pair.mod_revision;
    let mut env: Vec<(_, OsString)> = vec![
        (
            "ETCD_WATCH_EVENT_TYPE",
            quote(kind.to_uppercase().as_bytes()).into(),
        ),
        ("ETCD_WATCH_KEY", quote(&pair.key).into()),
        ("ETCD_WATCH_REVISION", revision.to_string().into()),
        ("ETCD_WATCH_VALUE", quote(&pair.value).into()),
        ("HSTORE_WATCH_EVENT", kind.into()),
        ("HSTORE_WATCH_KEY", OsStr::from_bytes(&pair.key).into()),
        ("HSTORE_WATCH_REVISION", revision.to_string().into()),
    ];
    let note = |text: String| render::note(context.view.format, &text);
    for (name, _) in env.extract_if(.., |(_, value)| {
        value.len() > VARIABLE_BYTES_MAX || value.as_bytes().contains(&0)
    }) {
        note(format!(
            "rev {revision}: {name} is not set, because it is too long or contains NUL"
        ));
    }
    let input = Some(pair.value.clone());
    let result = supervise(
        Job {
            words,
            env,
            input,
            grace: GRACE,
            may_leave_processes: true,
            runs_alone: false,
        },
        signals,
        std::future::pending(),
    )
    .await;
    if matches!(result, Err(Failure::ChildFailed { .. })) {
        note(format!(
            "the command failed; to continue with this change, pass --rev {revision}"
        ));
    }
    result
}

/// Formats bytes as a Go string literal, which is how etcdctl passes them.
fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for ch in chunk.valid().chars() {
            let is_plain = ch == ' ' || !(is_unprintable(ch) || ch.is_whitespace());
            let _infallible = match u32::from(ch) {
                code @ 7..=13 => write!(text, "\\{}", char::from(b"abtnvfr"[code as usize - 7])),
                _ if matches!(ch, '"' | '\\') => write!(text, "\\{ch}"),
                _ if is_plain => text.write_char(ch),
                code @ ..0x80 => write!(text, "\\x{code:02x}"),
                code @ ..0x1_0000 => write!(text, "\\u{code:04x}"),
                code => write!(text, "\\U{code:08x}"),
            };
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text + "\""
}
