//! The number of concurrent streams that a connection advertises.
//!
//! A client at that limit queues its calls without an error. An authorized connection's limit
//! therefore exceeds the number of long-lived streams that fit in its memory budget: a surplus watch
//! stream is refused with a status, and other calls still find a stream.

use hstore_http2::{Connection, Limits};

use super::{ClientContext, LIMITS, WAITING_LIMITS};
use crate::listener::warnings::Warnings;

pub(super) struct StreamLimit {
    advertised: u32,
    /// The value of `--max-concurrent-streams`.
    configured: u32,
    is_reported: bool,
}

impl StreamLimit {
    /// Creates a connection with the limits of an anonymous client.
    pub(super) fn connect(client: &ClientContext) -> (Connection, StreamLimit) {
        let configured = client.service.streams_max().unwrap_or(u32::MAX);
        let limits = client
            .service
            .account()
            .map_or(WAITING_LIMITS, |account| Limits {
                out_bytes_max: account.output_bytes,
                streams_max: configured.min(LIMITS.streams_max),
                ..LIMITS
            });
        let limit = StreamLimit {
            advertised: limits.streams_max,
            configured,
            is_reported: false,
        };
        (Connection::new(limits), limit)
    }

    /// Raises the limit once half of it is in use, and logs a limit that is reached nonetheless.
    pub(super) fn update(&mut self, connection: &mut Connection, client: &ClientContext) {
        static WARNINGS: Warnings = Warnings::new();
        let open = connection.open_streams();
        if open < self.advertised / 2 {
            return;
        }
        let Some(account) = client.service.account().filter(|it| it.is_trusted()) else {
            return;
        };
        let limit = account.streams_max().saturating_add(LIMITS.streams_max);
        let limit = limit.min(self.configured);
        if limit > self.advertised {
            self.advertised = limit;
            connection.set_streams_max(limit);
        }
        if open >= limit
            && !std::mem::replace(&mut self.is_reported, true)
            && let Some(suppressed) = WARNINGS.admit()
        {
            tracing::warn!(
                remote = %client.remote,
                limit,
                suppressed,
                "a connection has reached its stream limit, so further calls wait in the client; \
                 use more connections, or raise --max-concurrent-streams if it is set"
            );
        }
    }
}
