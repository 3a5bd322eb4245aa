//! Deprecated aliases for names that were exported by an earlier release.
//!
//! A module `in_x` is re-exported by the module `x`.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use crate::convert::reply::BadResponse;

pub(crate) mod in_convert_reply {

    #[deprecated(note = "renamed to `BadResponse`")]
    pub use crate::convert::reply::BadResponse as BadAnswer;
}

pub(crate) mod in_convert_response {
    use hstore_core::outcome::Reply;

    use crate::convert::response::{self, WrongReply};
    use crate::etcdserverpb::{
        CompactionResponse, DeleteRangeResponse, PutResponse, ResponseHeader, TxnResponse,
    };

    #[deprecated(note = "use `for_put`")]
    pub fn put(header: ResponseHeader, reply: Reply) -> Result<PutResponse, WrongReply> {
        response::for_put(header, reply.into())
    }

    #[deprecated(note = "use `for_delete`")]
    pub fn delete(header: ResponseHeader, reply: Reply) -> Result<DeleteRangeResponse, WrongReply> {
        response::for_delete(header, reply.into())
    }

    #[deprecated(note = "use `for_txn`")]
    pub fn txn(header: ResponseHeader, reply: Reply) -> Result<TxnResponse, WrongReply> {
        response::for_txn(header, reply.into())
    }

    #[deprecated(note = "use `for_compact`")]
    pub fn compact(
        header: ResponseHeader,
        reply: &Reply,
    ) -> Result<CompactionResponse, WrongReply> {
        response::for_compact(header, &reply.clone().into())
    }
}

pub(crate) mod in_convert_watch {
    use std::ops::Range;

    use bytes::Bytes;
    use hstore_core::error::ErrorCode;

    use crate::etcdserverpb::watch_create_request::FilterType;
    use crate::etcdserverpb::{WatchCreateRequest, WatchResponse};
    use crate::mvccpb::Event;

    #[deprecated(note = "renamed to `has_filter`")]
    pub fn leaves_out(request: &WatchCreateRequest, kind: FilterType) -> bool {
        crate::convert::watch::has_filter(request, kind)
    }

    #[deprecated(note = "renamed to `canceled`")]
    pub fn ended(
        code: ErrorCode,
        reason: impl Into<String>,
        detail: impl std::fmt::Display,
    ) -> WatchResponse {
        crate::convert::watch::canceled(code, reason, detail)
    }

    #[deprecated(note = "renamed to `encode_event`")]
    pub fn written(event: Event) -> Bytes {
        crate::convert::watch::encode_event(event)
    }

    #[deprecated(note = "renamed to `split_events`")]
    pub fn cut(
        header_bytes: usize,
        event_bytes: impl IntoIterator<Item = usize>,
        bytes_max: usize,
    ) -> Vec<Range<usize>> {
        crate::convert::watch::split_events(header_bytes, event_bytes, bytes_max)
    }
}

pub(crate) mod in_convert {

    #[deprecated(note = "renamed to `response`")]
    pub mod answer {

        pub use crate::convert::response::*;
    }
}

pub(crate) mod in_status {

    use hstore_core::error::ErrorCode;
    use tonic::Status;

    #[deprecated(note = "renamed to `rpc_error_text`")]
    pub fn in_words(code: ErrorCode) -> String {
        crate::status::rpc_error_text(code)
    }

    #[deprecated(note = "renamed to `acquire_timeout`")]
    pub fn not_won_in_time() -> Status {
        crate::status::acquire_timeout()
    }
}

impl BadResponse {
    #[deprecated(note = "renamed to `as_str`")]
    pub fn what(self) -> &'static str {
        self.as_str()
    }
}
