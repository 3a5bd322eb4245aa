//! Generates auth histories in which permissions change concurrently with requests, and injects
//! auth violations.
//!
//! Each request or change takes effect at one instant between its invocation and response, and the
//! model applies them in that order. One whose response is lost takes effect late or never.
//!
//! Injected violations use a dedicated user, so they are violations regardless of the rest of the
//! run.

use std::sync::Arc;

use hstore_core::auth::{
    Access, AuthCommand, Identity, PasswordHash, Permission, Principal, TokenKey,
};
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::id::AuthRevision;
use hstore_core::key::KeyRange;

use super::{SplitMix64, calls};
use crate::history::Moment;
use crate::permissions::{AuthAction, AuthHistory, AuthResult, Change, Request, Token, Users};

const USERS: [&str; 3] = ["u0", "u1", "u2"];
const ROLES: [&str; 3] = ["r0", "r1", "r2"];
const PASSWORDS: [&str; 2] = ["1", "2"];
const KEYS: [&str; 3] = ["k0", "k1", "k2"];
/// More unknown outcomes would exceed the checker's limit on candidate states.
const LOST_MAX: u64 = 3;

/// The schedule of one request or change. If it is lost, it may be applied after `returned`, or
/// never.
struct Timing {
    invoked: u64,
    applied: Option<u64>,
    returned: u64,
    /// Whether the response is lost.
    lost: bool,
    /// The requester's index in `USERS`, or `None` for a change.
    client: Option<usize>,
}

/// Generates `changes` changes and a few times as many requests.
pub(super) fn good(seed: u64, changes: u64) -> AuthHistory {
    let mut rng = SplitMix64::new(seed);
    let mut run = AuthRun::new();
    let mut timings = schedule(&mut rng, changes);
    timings.sort_by_key(|timing| timing.applied.unwrap_or(timing.invoked));
    for timing in timings {
        match timing.client {
            None => run.change(&timing, random_change(&mut rng)),
            Some(client) => run.request(&timing, client, &mut rng),
        }
    }
    run.history.changes.sort_by_key(|change| change.invoked);
    run.history
}

fn schedule(rng: &mut SplitMix64, changes: u64) -> Vec<Timing> {
    let mut timings = Vec::new();
    let mut push = |from: &mut u64, client: Option<usize>, lost: bool| {
        let invoked = *from + 1 + rng.below(20);
        let returned = invoked + 2 + rng.below(30);
        let applied = if lost {
            // This may be after the client has stopped waiting.
            rng.percent(60).then(|| invoked + 1 + rng.below(300))
        } else {
            Some(invoked + 1 + rng.below(returned - invoked - 1))
        };
        *from = returned;
        timings.push(Timing {
            invoked,
            applied,
            returned,
            lost,
            client,
        });
    };
    let mut changes_end = SETUP_END;
    for index in 0..changes {
        let lost = index % (changes / LOST_MAX).max(1) == 1;
        push(&mut changes_end, None, lost);
    }
    for client in 0..USERS.len() {
        let mut from = SETUP_END;
        while from < changes_end {
            let lost = from.is_multiple_of(17);
            push(&mut from, Some(client), lost);
        }
    }
    timings
}

/// The time by which the initial users and roles exist.
const SETUP_END: u64 = 1_000;

struct AuthRun {
    users: Users,
    history: AuthHistory,
    tokens: [Option<(Token, u64)>; 3],
}

impl AuthRun {
    fn new() -> AuthRun {
        let mut run = AuthRun {
            users: Users::default(),
            history: AuthHistory::default(),
            tokens: [None, None, None],
        };
        let mut setup = vec![add_user("root", "root"), grant_role("root", "root")];
        for (client, role) in USERS.into_iter().zip(ROLES) {
            let name = role.into();
            setup.push(add_user(client, PASSWORDS[0]));
            setup.push(AuthCommand::RoleAdd { name });
            setup.push(grant_role(client, role));
            setup.push(grant(role, KeyRange::all(), Access::ReadWrite));
        }
        setup.push(AuthCommand::Enable {
            key: TokenKey([0; 32]),
        });
        for (index, command) in setup.into_iter().enumerate() {
            let invoked = index as u64 * 10;
            let timing = Timing {
                invoked,
                applied: Some(invoked + 1),
                returned: invoked + 2,
                lost: false,
                client: None,
            };
            run.change(&timing, command);
        }
        run
    }

    fn change(&mut self, timing: &Timing, command: AuthCommand) {
        let result = timing.applied.map(|_| self.users.change(&command));
        self.history.changes.push(Change {
            invoked: Moment(timing.invoked),
            returned: Moment(timing.returned),
            command,
            learned: result.filter(|_| !timing.lost),
        });
    }

    fn request(&mut self, timing: &Timing, client: usize, rng: &mut SplitMix64) {
        let invoked = Moment(timing.invoked);
        let returned = Moment(timing.returned);
        let user: Arc<str> = USERS[client].into();
        let token = self.tokens[client].clone();
        let is_login = token.is_none() || rng.percent(15);
        let (action, result, sent_token): (AuthAction, AuthResult, Option<Token>) = if is_login {
            let password = PasswordHash::new(rng.pick::<&str>(&PASSWORDS));
            let result = if self.users.verify_password(&user, &password) {
                Ok(())
            } else {
                Err(ErrorCode::AuthFailed)
            };
            if result.is_ok() && !timing.lost {
                let token = Token {
                    user: Arc::clone(&user),
                    password: password.clone(),
                    invoked,
                    returned,
                };
                self.tokens[client] = Some((token, self.users.status().1));
            }
            (AuthAction::Prove { user, password }, result, None)
        } else {
            let (token, revision) = token.expect("a client without a token logs in");
            let principal = Principal::User(Identity {
                name: user,
                revision: AuthRevision(revision),
            });
            let key = *rng.pick(&KEYS);
            let (action, result) = if rng.percent(50) {
                let command = put(key);
                let result = self.users.authorize(&principal, &command).unwrap_or(Ok(()));
                (AuthAction::Do(command), result)
            } else {
                let keys = one(key);
                let result = self.users.may_read(&principal, &keys);
                (AuthAction::Read(keys), result)
            };
            (action, result, Some(token))
        };
        let outcome = if timing.lost {
            None
        } else if rng.percent(3) {
            Some(Err(ErrorCode::Overloaded))
        } else {
            Some(result)
        };
        self.history.requests.push(Request {
            token: sent_token,
            request: action,
            invoked,
            returned,
            learned: outcome,
        });
    }
}

fn random_change(rng: &mut SplitMix64) -> AuthCommand {
    let role = *rng.pick(&ROLES);
    let user: Arc<str> = (*rng.pick(&USERS)).into();
    let keys = if rng.percent(30) {
        KeyRange::all()
    } else {
        one(rng.pick::<&str>(&KEYS))
    };
    match rng.below(10) {
        0..4 => {
            let access = *rng.pick(&[Access::Read, Access::Write, Access::ReadWrite]);
            grant(role, keys, access)
        }
        4..6 => AuthCommand::RevokePermission {
            role: role.into(),
            keys,
        },
        6 => grant_role(&user, role),
        7 => AuthCommand::RevokeRole {
            user,
            role: role.into(),
        },
        8 => {
            let password = PasswordHash::new(rng.pick::<&str>(&PASSWORDS));
            AuthCommand::UserPassword {
                name: user,
                password,
            }
        }
        _ if rng.percent(50) => AuthCommand::UserDelete { name: user },
        _ => add_user(&user, PASSWORDS[0]),
    }
}

violations! {
    /// An auth violation that can be injected.
    PlantedRight:
    /// A write succeeds after its permission was revoked.
    DoneAfterRevoke, Unauthorized;
    /// A write succeeds after the user's role was revoked.
    DoneWithoutRole, Unauthorized;
    /// A write succeeds without ever having been permitted.
    DoneUngranted, Unauthorized;
    /// A read succeeds with write-only permission.
    ToldUngranted, Unauthorized;
    /// A write succeeds without a token.
    DoneForNobody, Unauthorized;
    /// A permitted write is denied.
    DeniedAfterGrant, LockedOut;
    /// A valid token is rejected.
    GoodTokenRefused, LockedOut;
    /// A login with the new password fails.
    NewPasswordRefused, LockedOut;
    /// A token is accepted after a password change.
    TokenOutlivesPassword, DeadToken;
    /// A token is accepted after its user was deleted and recreated.
    TokenOutlivesUser, DeadToken;
    /// A login with the old password succeeds.
    OldPasswordProves, WrongProof;
    /// Adding an existing user succeeds.
    MadeTwice, WrongChange;
    /// Revoking a permission that was never granted succeeds.
    RevokedNothing, WrongChange;
    /// An existing role is reported as not found.
    RefusedForNothing, WrongChange;
}

impl PlantedRight {
    /// Appends the violation to the history.
    pub(super) fn inject(self, history: &mut AuthHistory) {
        use PlantedRight as P;
        let last = |changes: &[Change]| changes.iter().map(|change| change.returned.0).max();
        let mut injector = Injector {
            now: last(&history.changes).unwrap_or_default() + 10_000,
            history,
        };
        let role = || "ward".into();
        for command in [
            AuthCommand::RoleAdd { name: role() },
            add_user("victim", "a"),
            grant_role("victim", "ward"),
            grant("ward", one("v"), Access::Write),
        ] {
            injector.change(command, Ok(()));
        }
        let token = injector.login("a", Ok(()));
        let password = PasswordHash::new("b");
        let name = "victim".into();
        let change_password = AuthCommand::UserPassword { name, password };
        let put_succeeds = |injector: &mut Injector<'_>| {
            injector.request(Some(&token), AuthAction::Do(put("v")), Ok(()));
        };
        put_succeeds(&mut injector);
        match self {
            P::DoneAfterRevoke => {
                let keys = one("v");
                let revoke = AuthCommand::RevokePermission { role: role(), keys };
                injector.change(revoke, Ok(()));
                put_succeeds(&mut injector);
            }
            P::DoneWithoutRole => {
                let user = "victim".into();
                let role = role();
                injector.change(AuthCommand::RevokeRole { user, role }, Ok(()));
                put_succeeds(&mut injector);
            }
            P::DoneUngranted => injector.request(Some(&token), AuthAction::Do(put("w")), Ok(())),
            P::ToldUngranted => injector.request(Some(&token), AuthAction::Read(one("v")), Ok(())),
            P::DoneForNobody => injector.request(None, AuthAction::Do(put("v")), Ok(())),
            P::DeniedAfterGrant => {
                let denied = Err(ErrorCode::PermissionDenied);
                injector.request(Some(&token), AuthAction::Do(put("v")), denied);
            }
            P::GoodTokenRefused => {
                let old = Err(ErrorCode::AuthRevisionOld);
                injector.request(Some(&token), AuthAction::Do(put("v")), old);
            }
            P::NewPasswordRefused => {
                injector.change(change_password, Ok(()));
                injector.login("b", Err(ErrorCode::AuthFailed));
            }
            P::TokenOutlivesPassword => {
                injector.change(change_password, Ok(()));
                put_succeeds(&mut injector);
            }
            P::TokenOutlivesUser => {
                let name = "victim".into();
                injector.change(AuthCommand::UserDelete { name }, Ok(()));
                injector.change(add_user("victim", "a"), Ok(()));
                injector.change(grant_role("victim", "ward"), Ok(()));
                put_succeeds(&mut injector);
            }
            P::OldPasswordProves => {
                injector.change(change_password, Ok(()));
                injector.login("a", Ok(()));
            }
            P::MadeTwice => injector.change(add_user("victim", "a"), Ok(())),
            P::RevokedNothing => {
                let keys = one("w");
                let revoke = AuthCommand::RevokePermission { role: role(), keys };
                injector.change(revoke, Ok(()));
            }
            P::RefusedForNothing => {
                let command = grant("ward", one("w"), Access::Read);
                injector.change(command, Err(ErrorCode::RoleNotFound));
            }
        }
    }
}

/// Appends sequential changes and requests for the dedicated user.
struct Injector<'r> {
    now: u64,
    history: &'r mut AuthHistory,
}

impl Injector<'_> {
    fn next_interval(&mut self) -> (Moment, Moment) {
        self.now += 10;
        (Moment(self.now), Moment(self.now + 5))
    }

    fn change(&mut self, command: AuthCommand, result: AuthResult) {
        let (invoked, returned) = self.next_interval();
        self.history.changes.push(Change {
            invoked,
            returned,
            command,
            learned: Some(result),
        });
    }

    fn request(&mut self, token: Option<&Token>, action: AuthAction, result: AuthResult) {
        let (invoked, returned) = self.next_interval();
        self.history.requests.push(Request {
            token: token.cloned(),
            request: action,
            invoked,
            returned,
            learned: Some(result),
        });
    }

    fn login(&mut self, password: &str, result: AuthResult) -> Token {
        let password = PasswordHash::new(password);
        let user: Arc<str> = "victim".into();
        let action = AuthAction::Prove {
            user: Arc::clone(&user),
            password: password.clone(),
        };
        self.request(None, action, result);
        Token {
            user,
            password,
            invoked: Moment(self.now),
            returned: Moment(self.now + 5),
        }
    }
}

pub(crate) fn one(key: &str) -> KeyRange {
    KeyRange::One(key.to_owned().into())
}

fn put(key: &str) -> Command {
    Command::Put(calls::put(&key.to_owned().into(), &"1".into(), false))
}

fn add_user(name: &str, password: &str) -> AuthCommand {
    AuthCommand::UserAdd {
        name: name.into(),
        password: Some(PasswordHash::new(password)),
    }
}

pub(crate) fn grant_role(user: &str, role: &str) -> AuthCommand {
    let user = user.into();
    let role = role.into();
    AuthCommand::GrantRole { user, role }
}

pub(crate) fn grant(role: &str, keys: KeyRange, access: Access) -> AuthCommand {
    AuthCommand::GrantPermission {
        role: role.into(),
        permission: Permission { keys, access },
    }
}
