//! JSON Pointer (RFC 6901).

use std::borrow::Cow;

/// A valid pointer, with its escapes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer<'a>(&'a str);

/// An owned [`Pointer`].
pub(super) struct PointerBuf(String);

impl PointerBuf {
    pub(super) fn as_pointer(&self) -> Pointer<'_> {
        Pointer(&self.0)
    }
}

impl<'a> Pointer<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Pointer<'a>> {
        let mut escapes = text.split('~').skip(1);
        let is_valid = (text.is_empty() || text.starts_with('/'))
            && escapes.all(|escape| escape.starts_with(['0', '1']));
        is_valid.then_some(Pointer(text))
    }

    pub(super) fn to_buf(self) -> PointerBuf {
        PointerBuf(self.0.to_owned())
    }

    pub(super) fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the number of tokens.
    pub(super) fn depth(self) -> usize {
        self.0.matches('/').count()
    }

    pub(super) fn tokens(self) -> impl Iterator<Item = Cow<'a, str>> {
        self.0.split('/').skip(1).map(unescape)
    }

    /// Returns the parent and the last token, or `None` for the root.
    pub(super) fn split_last(self) -> Option<(Pointer<'a>, Cow<'a, str>)> {
        let (parent, token) = self.0.rsplit_once('/')?;
        Some((Pointer(parent), unescape(token)))
    }

    /// Returns whether this pointer refers to a proper part of `other`.
    pub(super) fn is_inside(self, other: Pointer<'_>) -> bool {
        let rest = self.0.strip_prefix(other.0);
        rest.is_some_and(|rest| rest.starts_with('/'))
    }
}

/// Parses an array index, which has no sign and no leading zero.
pub(super) fn index(token: &str) -> Option<usize> {
    let is_canonical = token == "0" || !token.starts_with(['+', '0']);
    token.parse().ok().filter(|_| is_canonical)
}

fn unescape(token: &str) -> Cow<'_, str> {
    if token.contains('~') {
        token.replace("~1", "/").replace("~0", "~").into()
    } else {
        token.into()
    }
}
