//! Checks authentication and authorization using only real-time order.
//!
//! An administrator records each change to users and roles, and the affected users record their
//! requests and outcomes. No log is needed: an acknowledged change applies to every request invoked
//! afterwards, and a change with an unknown outcome may take effect at any later time or never. The
//! checker tracks every auth state possible at each time, and reports a response that none of them
//! allows. The rules, by violation kind:
//!
//! 1. `unauthorized`: a request succeeds only if some possible state permits it.
//! 2. `dead_token`: a token is invalid once its password is changed or its user is deleted.
//! 3. `locked_out`: a request with a valid token and sufficient permissions is not denied.
//! 4. `wrong_proof`: a login succeeds only with the user's password.
//! 5. `wrong_change`: the result of a change is consistent with the preceding changes.
//!
//! A response that a correct store can give is never reported. Requests that cannot be checked are
//! counted.

mod epochs;
mod users;

use std::sync::Arc;

use hstore_core::auth::{AuthCommand, Identity, PasswordHash, Principal};
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::id::AuthRevision;
use hstore_core::key::KeyRange;

use self::epochs::Epochs;
pub use self::users::Users;
use crate::history::Moment;
use crate::violation::{Kind, Violations};

/// Success, or the error code of a rejection.
pub type AuthResult = Result<(), ErrorCode>;

/// The result observed by a client, or `None` if the outcome is unknown.
pub type AuthOutcome = Option<AuthResult>;

/// An authorized change to users or roles. Changes are issued sequentially.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// When the request was sent.
    pub invoked: Moment,
    /// When the response arrived or the client stopped waiting.
    pub returned: Moment,
    /// The change. Passwords are compared by their hash field, which may be a placeholder.
    pub command: AuthCommand,
    /// The outcome. This includes rejections unrelated to auth, such as a lost quorum.
    pub learned: AuthOutcome,
}

/// An auth token, described by the login that issued it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The user name.
    pub user: Arc<str>,
    /// The password used to log in.
    pub password: PasswordHash,
    /// When the login request was sent.
    pub invoked: Moment,
    /// When the token arrived.
    pub returned: Moment,
}

/// An action subject to access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthAction {
    /// Execute a command.
    Do(Command),
    /// Log in to obtain a token.
    Prove {
        /// The user name.
        user: Arc<str>,
        /// The password presented.
        password: PasswordHash,
    },
    /// Read a key range.
    Read(KeyRange),
}

/// A request by a user whose permissions change during the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The token presented, if any.
    pub token: Option<Token>,
    /// The requested action.
    pub request: AuthAction,
    /// When the request was sent.
    pub invoked: Moment,
    /// When the response arrived.
    pub returned: Moment,
    /// The outcome.
    pub learned: AuthOutcome,
}

/// The auth changes and user requests recorded during a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthHistory {
    /// Changes, in the order in which they were made.
    pub changes: Vec<Change>,
    /// Requests, in any order.
    pub requests: Vec<Request>,
    /// How long an abandoned request may take to reach the log, in nanoseconds. `None` means no
    /// limit.
    pub max_delay: Option<u64>,
}

/// The results of the permission checker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Acknowledged changes.
    pub changes: u64,
    /// Changes with an unknown outcome.
    pub unknown: u64,
    /// Requests that were checked.
    pub judged: u64,
    /// Checked requests that were denied.
    pub denied: u64,
    /// Checked requests that presented an invalidated token.
    pub dead: u64,
    /// Requests that could not be checked.
    pub undecided: u64,
    /// The violations found.
    pub violations: Violations,
}

/// Checks all changes and requests in an auth history.
pub fn check(history: &AuthHistory) -> Findings {
    let mut findings = Findings::default();
    for change in &history.changes {
        findings.changes += u64::from(change.learned == Some(Ok(())));
        findings.unknown += u64::from(change.learned.is_none());
    }
    let epochs = Epochs::new(
        &history.changes,
        history.max_delay,
        &mut findings.violations,
    );
    for request in &history.requests {
        let Some(result) = request.learned else {
            continue;
        };
        if result.is_err_and(|code| !is_auth_error(code)) {
            continue;
        }
        match possible_decisions(request, &epochs) {
            Some(decisions) => check_request(request, result, &decisions, &mut findings),
            None => findings.undecided += 1,
        }
    }
    findings
}

/// The expected handling of a request in one candidate state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Decision {
    authenticated: bool,
    access: AuthResult,
}

/// Evaluates the request in every state possible while it was in flight. Returns `None` if it
/// cannot be decided.
fn possible_decisions(request: &Request, epochs: &Epochs) -> Option<Vec<Decision>> {
    // The credential versions for which the token may have been issued.
    let mut versions = Vec::new();
    if let Some(token) = &request.token {
        for state in epochs.between(token.invoked, token.returned)? {
            if state.users.verify_password(&token.user, &token.password) {
                versions.extend(state.credential_version(&token.user));
            }
        }
        versions.sort_unstable();
        versions.dedup();
        if versions.is_empty() {
            // No state allows this token to be issued. That is reported for the login request.
            return None;
        }
    }
    let mut decisions = Vec::new();
    for state in epochs.between(request.invoked, request.returned)? {
        match (&request.request, &request.token) {
            (AuthAction::Prove { user, password }, _) => {
                let authenticated = state.users.verify_password(user, password);
                let access = authenticated.then_some(()).ok_or(ErrorCode::AuthFailed);
                decisions.push(Decision {
                    authenticated,
                    access,
                });
            }
            (_, None) => decisions.push(Decision {
                authenticated: false,
                access: authorize(&state.users, &Principal::Anonymous, &request.request)?,
            }),
            (_, Some(token)) => {
                // A valid token is equivalent to a freshly issued one.
                let principal = Principal::User(Identity {
                    name: Arc::clone(&token.user),
                    revision: AuthRevision(state.users.status().1),
                });
                let access = authorize(&state.users, &principal, &request.request)?;
                let current = state.credential_version(&token.user);
                // The token's actual version is unknown, so consider each of them.
                for version in &versions {
                    let authenticated = current == Some(*version);
                    let is_stale = !authenticated && current.is_some() && state.users.status().0;
                    let stale = Err(ErrorCode::AuthRevisionOld);
                    let access = if is_stale { stale } else { access };
                    decisions.push(Decision {
                        authenticated,
                        access,
                    });
                }
            }
        }
    }
    Some(decisions)
}

/// Authorizes an action. Returns `None` if the model cannot decide.
fn authorize(users: &Users, principal: &Principal, action: &AuthAction) -> Option<AuthResult> {
    match action {
        AuthAction::Do(command) => users.authorize(principal, command),
        AuthAction::Read(keys) => Some(users.may_read(principal, keys)),
        AuthAction::Prove { .. } => None,
    }
}

fn check_request(
    request: &Request,
    result: AuthResult,
    decisions: &[Decision],
    findings: &mut Findings,
) {
    findings.judged += 1;
    findings.denied += u64::from(result.is_err());
    let is_invalidated =
        request.token.is_some() && decisions.iter().all(|decision| !decision.authenticated);
    findings.dead += u64::from(is_invalidated);
    let is_login = matches!(request.request, AuthAction::Prove { .. });
    let is_possible = decisions.iter().any(|decision| match result {
        Ok(()) => decision.access.is_ok(),
        Err(ErrorCode::PermissionDenied) => decision.access == Err(ErrorCode::PermissionDenied),
        Err(_identity) => !decision.authenticated,
    });
    if is_possible {
        return;
    }
    let kind = match result {
        _ if is_login && result.is_ok() => Kind::WrongProof,
        Ok(()) if is_invalidated => Kind::DeadToken,
        Ok(()) => Kind::Unauthorized,
        Err(_) => Kind::LockedOut,
    };
    let message = || {
        let name = match (&request.request, &request.token) {
            (AuthAction::Prove { user, .. }, _) => user,
            (_, Some(token)) => &token.user,
            (_, None) => "an anonymous client",
        };
        let outcome = match result {
            Ok(()) => "allowed".to_owned(),
            Err(code) => format!("rejected with {code}"),
        };
        format!(
            "{} by {name} was {outcome} between {} and {}; none of {} possible states allows \
             this, and the first expects {:?}",
            describe(&request.request),
            request.invoked,
            request.returned,
            decisions.len(),
            decisions[0].access
        )
    };
    findings.violations.push(kind, &[], None, message);
}

/// Returns whether `code` is an authentication or authorization failure.
pub fn is_auth_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::AuthFailed
            | ErrorCode::AuthRevisionOld
            | ErrorCode::InvalidAuthToken
            | ErrorCode::PermissionDenied
            | ErrorCode::UserEmpty
    )
}

fn describe(action: &AuthAction) -> String {
    match action {
        AuthAction::Do(Command::Delete(delete)) => format!("a deletion of {:?}", delete.keys),
        AuthAction::Do(Command::Put(put)) => format!("a write of {:?}", put.key),
        AuthAction::Do(_) => "a command".to_owned(),
        AuthAction::Prove { .. } => "a login".to_owned(),
        AuthAction::Read(keys) => format!("a read of {keys:?}"),
    }
}
