//! Golden tests for gRPC error trailers.
//!
//! etcd clients match on the status code and the exact percent-decoded message
//! (api/v3rpc/rpctypes/error.go). If one character differs, a client mistakes a compacted revision
//! for a node failure.

use hstore_core::auth::AuthRefusal;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::Refusal;
use hstore_core::validate::Violation;
use hstore_proto::convert::request::RequestError;
use hstore_proto::status;
use tonic::{Code, Status};

/// One line per error: the hstore code, `grpc-status` and `grpc-message`.
const ETCD_ERRORS: &str = include_str!("etcd_errors.txt");

/// Asserts the exact set of trailers and the values of all but `hstore-detail`, which it returns.
#[track_caller]
fn check(status: Status, code: &str, grpc_status: &str, message: &str) -> String {
    assert_eq!(status::read(&status).code.as_str(), code);
    let mut trailers = status.into_http::<()>().into_parts().0.headers;
    trailers.remove("content-type");
    assert_eq!(trailers.len(), 4, "{trailers:?}");
    assert_eq!(trailers["hstore-code"], code);
    assert_eq!(trailers["grpc-status"], grpc_status, "{code}");
    assert_eq!(trailers["grpc-message"], message, "{code}");
    let detail = trailers["hstore-detail"].to_str().expect("plain ASCII");
    assert!(!detail.is_empty(), "{code}");
    detail.to_owned()
}

/// Returns the `grpc-status` and `grpc-message` of `code`, if etcd has that error.
fn etcd_error(code: &str) -> Option<(&str, &str)> {
    ETCD_ERRORS.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        (fields[0] == code).then(|| (fields[1], fields[2]))
    })
}

/// Like [`check`], with etcd's status and message for `code`.
#[track_caller]
fn check_etcd(status: Status, code: &str) -> String {
    let (grpc_status, message) = etcd_error(code).expect(code);
    check(status, code, grpc_status, message)
}

#[test]
fn error_trailers_match_etcd() {
    let mut codes = ErrorCode::ALL.to_vec();
    codes.retain(|code| !status::text(*code).starts_with("hstore: "));
    assert_eq!(codes.len(), ETCD_ERRORS.lines().count());
    for code in codes {
        let detail = check_etcd(status::failure(code, "it happened"), code.as_str());
        assert_eq!(detail, format!("it happened. {}", status::advice(code)));
    }
}

#[test]
fn detail_has_escaped_cause_and_advice() {
    let compacted = status::failure(ErrorCode::Compacted, "revision 3 is compacted");
    let detail = "revision 3 is compacted. Read at a newer revision, or at the current one.";
    assert_eq!(check_etcd(compacted, "compacted"), detail);
    // Line breaks and non-ASCII characters are escaped, so request data cannot inject a trailer.
    let invalid = status::failure(ErrorCode::InvalidConfig, "`a\u{e9}\r\nx-evil: 1%`");
    let message = "hstore:%20invalid%20setting";
    let detail = check(invalid, "invalid_config", "3", message);
    assert_eq!(detail, "`a\\u{e9}\\r\\nx-evil: 1%`. Correct the setting.");
}

#[test]
fn request_errors_match_etcd() {
    use RequestError::{InvalidSort, MissingOperation, UnknownComparison};
    use Violation::*;
    let bytes = 9;
    let limit = 8;
    for (violation, code) in [
        (EmptyKey, "empty_key"),
        (DuplicateKey, "duplicate_key"),
        (RequestTooLarge { bytes, limit }, "request_too_large"),
        (TooManyOperations { limit }, "too_many_operations"),
        (TxnTooDeep { limit }, "too_many_operations"),
    ] {
        check_etcd(status::refused_request(&violation.into()), code);
    }
    let status = status::refused_request(&KeyTooLarge { bytes, limit }.into());
    let message = "hstore:%20the%20key%20is%20too%20large";
    check(status, "key_too_large", "3", message);
    // These share a code but keep their own messages.
    for (error, message) in [
        (LeaseProvided.into(), "etcdserver:%20lease%20is%20provided"),
        (ValueProvided.into(), "etcdserver:%20value%20is%20provided"),
        (InvalidSort, "etcdserver:%20invalid%20sort%20option"),
        (MissingOperation, "etcdserver:%20key%20not%20found"),
        (UnknownComparison, "hstore:%20invalid%20request"),
    ] {
        let status = status::refused_request(&error);
        check(status, "invalid_argument", "3", message);
    }
}

#[test]
fn state_machine_refusals_match_etcd() {
    let compacted = Revision(3);
    let current = Revision(9);
    for (refusal, code) in [
        (Refusal::Compacted { compacted }, "compacted"),
        (Refusal::FutureRevision { current }, "future_revision"),
        (Refusal::KeyNotFound, "key_not_found"),
        (Refusal::LeaseNotFound, "lease_not_found"),
        (Refusal::SessionFull, "overloaded"),
    ] {
        check_etcd(status::refused(&refusal), code);
    }
    let expired = status::refused(&Refusal::SessionExpired);
    let message = "hstore:%20client%20session%20expired";
    check(expired, "session_expired", "10", message);
}

#[test]
fn auth_errors_match_etcd() {
    let table = [
        (AuthRefusal::InvalidManagement, "invalid_auth_management"),
        (AuthRefusal::OldRevision, "auth_revision_old"),
        (AuthRefusal::PermissionDenied, "permission_denied"),
        (AuthRefusal::PermissionNotGranted, "permission_not_granted"),
        (AuthRefusal::RoleEmpty, "role_empty"),
        (AuthRefusal::RoleExists, "role_exists"),
        (AuthRefusal::RoleNotFound, "role_not_found"),
        (AuthRefusal::RoleNotGranted, "role_not_granted"),
        (AuthRefusal::RootRoleMissing, "root_role_missing"),
        (AuthRefusal::RootUserMissing, "root_user_missing"),
        (AuthRefusal::UserEmpty, "user_empty"),
        (AuthRefusal::UserExists, "user_exists"),
        (AuthRefusal::UserNotFound, "user_not_found"),
    ];
    // `AuthRefusal::Full` has no etcd equivalent.
    assert_eq!(table.len() + 1, AuthRefusal::ALL.len());
    for (refusal, code) in table {
        check_etcd(status::refused(&refusal.into()), code);
    }
    let text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(status::rpc_error_text(ErrorCode::PermissionDenied), text);
}

#[test]
fn lock_and_election_errors_match_etcd() {
    let message = "%22leader%22%20field%20must%20be%20provided";
    check(status::leader_missing(), "invalid_argument", "2", message);
    let message = "context%20deadline%20exceeded";
    check(status::acquire_timeout(), "timeout", "4", message);
}

#[test]
fn custom_messages_are_percent_encoded() {
    let status = status::with_text(ErrorCode::Unsupported, status::CUSTOM_SORT);
    let message = "RangeStream%20does%20not%20support%20custom%20sort%20orders";
    check(status, "unsupported", "12", message);
    let code = ErrorCode::InvalidArgument;
    let grpc_code = Code::FailedPrecondition;
    let status = status::failure_as(code, grpc_code, "100% \u{e9} {?} <#>", "cause");
    let message = "100%25%20%C3%A9%20%7B%3F%7D%20%3C%23%3E";
    check(status, "invalid_argument", "9", message);
}
