//! Auth admin workload: changes users, roles, permissions and passwords while the users send
//! requests.
//!
//! Test passwords need no protection, so a `PasswordHash` here holds the plaintext.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::{Access, AuthCommand, PasswordHash, Permission, TokenKey};
use hstore_core::key::KeyRange;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use crate::worker::Worker;

/// The users whose permissions change.
pub const USERS: [&str; 3] = ["u0", "u1", "u2"];

/// The password that each of [`USERS`] starts with.
pub const INITIAL_PASSWORD: &str = "1";

const ROLES: [&str; 3] = ["r0", "r1", "r2"];

const PAUSE_MAX: Duration = Duration::from_millis(800);

/// Sends auth changes.
pub trait AuthClient {
    /// Whether the other clients of the run tolerate that authentication is disabled and enabled.
    const TOGGLES_AUTH: bool;

    /// Sends a change and records its outcome.
    async fn change(&mut self, worker: &mut Worker, command: AuthCommand);
}

/// The keys that the users' permissions refer to.
#[derive(Clone, Debug)]
pub struct AuthWorkload {
    /// Each key is this prefix followed by a number.
    pub prefix: &'static str,
    /// The number of keys, at least 1.
    pub key_count: u32,
    /// The widest range that is granted.
    pub all: KeyRange,
}

impl AuthWorkload {
    /// Returns the commands that create root and the users, each with one role that has full
    /// access, and then enable authentication.
    pub fn setup(&self, root_password: Option<&str>) -> Vec<AuthCommand> {
        let mut commands = vec![add_user("root", root_password), grant_role("root", "root")];
        for (user, role) in USERS.into_iter().zip(ROLES) {
            commands.extend(add_account(user, INITIAL_PASSWORD, role, self.all.clone()));
        }
        let key = TokenKey([7; 32]);
        commands.push(AuthCommand::Enable { key });
        commands
    }

    /// Makes one random change after another until the worker is stopped.
    pub async fn run<C: AuthClient>(self, mut worker: Worker, mut client: C) {
        while !worker.is_stopped() {
            sleep(worker.rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
            let command = self.random_command(&mut worker.rng, C::TOGGLES_AUTH);
            client.change(&mut worker, command).await;
        }
    }

    /// Returns the key with the given number.
    pub fn key(&self, number: u32) -> Bytes {
        format!("{}{number}", self.prefix).into()
    }

    fn random_command(&self, rng: &mut StdRng, toggles_auth: bool) -> AuthCommand {
        let roll = rng.random_range(0..100);
        let role: Arc<str> = random_role(rng).into();
        let user: Arc<str> = USERS[rng.random_range(0..USERS.len())].into();
        match roll {
            // Restore access often, so that users have some permissions most of the time.
            0..12 => grant(&role, self.all.clone(), Access::ReadWrite),
            12..36 => {
                let levels = [Access::Read, Access::Write, Access::ReadWrite];
                grant(&role, self.random_keys(rng), levels[rng.random_range(0..3)])
            }
            36..52 => AuthCommand::RevokePermission {
                role,
                keys: self.random_keys(rng),
            },
            52..66 => AuthCommand::GrantRole { user, role },
            66..74 => AuthCommand::RevokeRole { user, role },
            74..77 => AuthCommand::RoleDelete { name: role },
            77..82 => AuthCommand::RoleAdd { name: role },
            82..84 => AuthCommand::UserDelete { name: user },
            84..88 => add_user(&user, Some(INITIAL_PASSWORD)),
            92..94 if toggles_auth => AuthCommand::Disable,
            94.. if toggles_auth => AuthCommand::Enable {
                key: TokenKey(std::array::from_fn(|_| rng.random())),
            },
            _ => AuthCommand::UserPassword {
                name: user,
                password: PasswordHash::new("2"),
            },
        }
    }

    /// Picks one of a few ranges, so that most revocations match an earlier grant.
    fn random_keys(&self, rng: &mut StdRng) -> KeyRange {
        let number = rng.random_range(0..self.key_count);
        match rng.random_range(0..4) {
            0 => self.all.clone(),
            1 => KeyRange::Span {
                start: self.prefix.into(),
                end: self.key(number + 1),
            },
            _ => KeyRange::One(self.key(number)),
        }
    }
}

/// Picks one of the roles whose permissions change.
pub fn random_role(rng: &mut StdRng) -> &'static str {
    ROLES[rng.random_range(0..ROLES.len())]
}

/// Returns the commands that create a user with a new role that may read and write `keys`.
pub fn add_account(user: &str, password: &str, role: &str, keys: KeyRange) -> [AuthCommand; 4] {
    [
        add_user(user, Some(password)),
        AuthCommand::RoleAdd { name: role.into() },
        grant(role, keys, Access::ReadWrite),
        grant_role(user, role),
    ]
}

/// Builds the command that creates a user.
pub fn add_user(name: &str, password: Option<&str>) -> AuthCommand {
    AuthCommand::UserAdd {
        name: name.into(),
        password: password.map(PasswordHash::new),
    }
}

/// Builds the command that gives a role to a user.
pub fn grant_role(user: &str, role: &str) -> AuthCommand {
    let user = user.into();
    let role = role.into();
    AuthCommand::GrantRole { user, role }
}

/// Builds the command that gives a permission to a role.
pub fn grant(role: &str, keys: KeyRange, access: Access) -> AuthCommand {
    AuthCommand::GrantPermission {
        role: role.into(),
        permission: Permission { keys, access },
    }
}
