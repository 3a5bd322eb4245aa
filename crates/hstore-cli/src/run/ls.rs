//! `ls`: lists one level of the keys. It skips each directory instead of reading it.

use std::ffi::OsStr;
use std::io::Write as _;

use bytes::Bytes;
use hstore_client::KeyRange;

use super::{Context, output, past};
use crate::args::Consistency;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;

pub(super) async fn run(
    context: &Context,
    prefix: Option<&OsStr>,
    consistency: Consistency,
) -> Result<Data, Failure> {
    let client = &context.client;
    let prefix = context.input.bytes(prefix.unwrap_or_default())?;
    let keys = KeyRange::prefix(&prefix);
    let mut read = past::read_options(context, consistency).await?;
    read.keys_only = true;
    let mut pages = client.pages(keys.clone(), read, None);
    while let Some(page) = pages.next().await? {
        let mut out = output();
        let mut directory = None::<Bytes>;
        for key in page.pairs.iter().map(|pair| &pair.key) {
            if directory.as_ref().is_none_or(|it| !key.starts_with(it)) {
                let slash = memchr::memchr(b'/', key.get(prefix.len()..).unwrap_or_default());
                directory = slash.map(|at| key.slice(..=prefix.len() + at));
                render::name(
                    &mut out,
                    context.view,
                    directory.as_ref().unwrap_or(key),
                    directory.is_some(),
                )?;
            }
        }
        out.flush()?;
        if let Some(KeyRange::Span { end, .. }) = directory.as_ref().map(KeyRange::prefix) {
            read.revision = page.revision;
            pages = client.pages(keys.starting_at(end), read, None);
        }
    }
    Ok(Data::Nothing)
}
