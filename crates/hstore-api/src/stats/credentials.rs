//! Finds the users whose last credentials are about to expire, or just have.

use hstore_core::auth::{Auth, Credential};
use hstore_doctor::problem::{self, NodeProblem, ProblemCode};
use hstore_term::{escape, phrase};

use crate::pipeline::identify::identity::now_s;

/// An expiry is reported within a sixth of the lifetime on either side, but no longer than this.
const NOTICE_S_MAX: u64 = 30 * 86_400;
const NAMED_MAX: usize = 10;

/// Returns each user that has credentials, with those that expire last.
pub(crate) fn last(auth: &Auth) -> impl Iterator<Item = (&str, &Credential)> {
    auth.users().filter_map(|name| {
        Some((
            name,
            auth.user(name)?
                .credentials()
                .iter()
                .max_by_key(|it| it.expires)?,
        ))
    })
}

/// Returns each user to report after its expiry time, earliest first.
pub(crate) fn expiring(auth: &Auth) -> Vec<(u64, &str)> {
    let expiring = last(auth).filter_map(|(name, last)| {
        let notice_s = NOTICE_S_MAX.min(last.expires.saturating_sub(last.issued) / 6);
        (last.expires.abs_diff(now_s()) < notice_s).then_some((last.expires, name))
    });
    let mut users: Vec<_> = expiring.collect();
    users.sort_unstable();
    users
}

pub(crate) fn problem(auth: &Auth, may_list_users: bool) -> Option<NodeProblem> {
    let users = Some(expiring(auth)).filter(|it| !it.is_empty())?;
    let describe = |(expires_s, name): &(u64, &str)| {
        let name = escape::line(name);
        let span = phrase::duration(expires_s.abs_diff(now_s()) * 1000);
        if *expires_s < now_s() {
            format!("{name} {span} ago")
        } else {
            format!("{name} in {span}")
        }
    };
    let names = if may_list_users {
        users
            .iter()
            .take(NAMED_MAX)
            .map(describe)
            .collect::<Vec<_>>()
            .join(", ")
    } else {
        "the root role shows which".to_owned()
    };
    let count = phrase::count(users.len() as u64, "user");
    let detail = format!("the last ones of {count} ({names})");
    Some(problem::new(ProblemCode::Credentials, detail))
}
