//! `register`: keeps a key on a lease while a command runs, and while its check succeeds.
//!
//! Invariant: once the command has started, no state of the store ends it.

use std::ffi::OsStr;
use std::future::pending;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use bytes::Bytes;
use hstore_client::{Error, ErrorCode, KeyRange, KeyValue, Read, Revision, Session, txn};

use super::check::Check;
use super::child::{GRACE, Job, supervise};
use super::reconcile::{self, Link, Program, Relation};
use super::session::close_session;
use super::signals::Signals;
use crate::args::Register;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;

const KEY_VARIABLE: &str = "HSTORE_REGISTER_KEY";

pub(super) async fn run(context: &Context, args: &Register) -> Result<Data, Failure> {
    let key = context.input.key(&args.key)?;
    let env = (KEY_VARIABLE, OsStr::from_bytes(&key));
    let check = args.check.as_deref().map(|script| Check {
        script,
        interval: args.check_interval,
        timeout: args.check_timeout,
        env,
    });
    let mut registration = Registration {
        context,
        key: key.clone(),
        value: context.input.bytes(&args.value)?,
        ttl: args.ttl,
        session: None,
        is_first: true,
        prints_result: args.command.is_empty(),
    };
    let mut link = Link::new(context, &KeyRange::One(key.clone()), None);
    let mut stop = Signals::listen()?;
    let result = async {
        let starting = registration.start(&mut link, check.is_none());
        match stop.interrupt("interrupted", starting).await {
            // A service that restarts during an outage must not stay down.
            Err(failure) if !args.command.is_empty() && is_outage(&failure) => {}
            result => result?,
        }
        let job = Job {
            words: &args.command,
            env: vec![(env.0, env.1.into())],
            input: None,
            grace: GRACE,
            may_leave_processes: false,
            runs_alone: context.input.stdin && check.is_none(),
        };
        supervise(
            job,
            &mut stop,
            registration.maintain(&mut link, check.as_ref()),
        )
        .await
    };
    let result = result.await;
    registration.withdraw().await;
    result.map(|()| Data::Nothing)
}

/// Returns whether the state of the store caused a failure, rather than the command line.
fn is_outage(failure: &Failure) -> bool {
    use ErrorCode::{ClusterCorrupt, DiskFull, NoSpace, OutcomeUnknown, TooManyLeases};
    failure.code().is_retryable()
        || [
            ClusterCorrupt,
            DiskFull,
            NoSpace,
            OutcomeUnknown,
            TooManyLeases,
        ]
        .contains(&failure.code())
}

/// The key, if it exists, and the revision of the read.
type Found = (Option<KeyValue>, Revision);

struct Registration<'a> {
    context: &'a Context,
    key: Bytes,
    value: Bytes,
    ttl: Duration,
    /// The lease, and whether the key has been written with it.
    session: Option<(Session, bool)>,
    /// Whether the key has yet to be written for the first time.
    is_first: bool,
    prints_result: bool,
}

impl Registration<'_> {
    /// Finds the mistakes in the command line before the command starts.
    async fn start(&mut self, link: &mut Link<'_>, publishes: bool) -> Result<(), Failure> {
        link.connect().await?;
        if publishes {
            return self.publish(link).await.map(drop);
        }
        self.check_unused(self.read(link).await?.as_ref())?;
        // The server checks the permission for a branch that does not run, too.
        let put = txn::put(self.key.clone(), self.value.clone());
        link.client.transaction().otherwise(put).commit().await?;
        Ok(())
    }

    /// Keeps the key in the store whenever the check succeeds. Returns only if the output fails.
    async fn maintain(&mut self, link: &mut Link<'_>, check: Option<&Check<'_>>) -> Failure {
        let format = self.context.view.format;
        let report = |reason: &str| {
            render::note(
                format,
                &format!("not registered, because the check fails: {reason}"),
            );
        };
        if let Some(check) = check {
            check.first_success(report).await;
        }
        loop {
            let failing = async {
                match check {
                    Some(check) => check.next_failure().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                result = reconcile::run(self, link) => if let Err(failure) = result {
                    return failure;
                },
                reason = failing => report(&reason),
            }
            self.withdraw().await;
            if let Some(check) = check {
                check.next_success().await;
            }
        }
    }

    /// Revokes the lease. That spares a key which another client has taken over.
    async fn withdraw(&mut self) {
        if let Some((session, _is_written)) = self.session.take() {
            close_session(session).await;
        }
    }

    /// Returns `None` if the user may only write.
    async fn read(&self, link: &Link<'_>) -> Result<Option<Found>, Failure> {
        let found = match link.client.get(self.key.clone(), Read::default()).await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => return Ok(None),
            found => found?,
        };
        Ok(Some((found.value, found.revision)))
    }

    /// A key with a lease may be replaced, because an earlier run can have left it.
    fn check_unused(&self, found: Option<&Found>) -> Result<(), Failure> {
        if found.is_some_and(|it| it.0.as_ref().is_some_and(|pair| pair.lease == 0)) {
            return Err(Failure::Conflict(format!(
                "{} is a permanent key, which the registration would remove; delete it first",
                self.context.view.text(&self.key)
            )));
        }
        Ok(())
    }

    fn note_takeover(&self, pair: &KeyValue, lease: i64) {
        if pair.lease != lease {
            let note = "another client has taken over the key; it is restored once that deletes it";
            render::note(self.context.view.format, note);
        }
    }

    /// Writes the key if necessary. Returns the session, and a revision at which the key existed.
    async fn publish(&mut self, link: &mut Link<'_>) -> Result<(Session, Revision), Failure> {
        let is_replaced = link.relation != Relation::Same;
        self.session
            .take_if(|(session, _)| is_replaced || session.is_lost());
        let found = self.read(link).await?;
        if !matches!(self.session, Some((_, true))) {
            self.check_unused(found.as_ref())?;
        }
        let (session, is_written) = match &self.session {
            Some(known) => known.clone(),
            None => self
                .session
                .insert((link.client.session(self.ttl).await?, false))
                .clone(),
        };
        // Two registrations that replaced each other's key would take turns forever.
        if is_written && found.as_ref().is_none_or(|(pair, _)| pair.is_some()) {
            let (pair, revision) = found.unwrap_or_default();
            pair.inspect(|it| self.note_takeover(it, session.lease()));
            link.accept(revision);
            return Ok((session, revision));
        }
        let put = link
            .client
            .put_with_lease(self.key.clone(), self.value.clone(), session.lease());
        let revision = put.await.inspect_err(|error| {
            self.session
                .take_if(|_| error.code() == ErrorCode::LeaseNotFound);
        })?;
        self.session = Some((session.clone(), true));
        link.accept(revision);
        if !std::mem::take(&mut self.is_first) {
            render::note(
                self.context.view.format,
                &format!("registered again at rev {revision}"),
            );
        } else if self.prints_result {
            render::print(self.context.view, &Data::Written(revision.0))?;
        }
        Ok((session, revision))
    }

    async fn wait_until_deleted(
        &self,
        link: &Link<'_>,
        lease: i64,
        after: Revision,
    ) -> Result<(), Error> {
        let mut watch = link
            .watch(KeyRange::One(self.key.clone()), after.next())
            .begin();
        loop {
            let batch = match watch.next().await {
                Err(error) if error.code() == ErrorCode::PermissionDenied => pending().await,
                batch => batch?,
            };
            for change in batch.changes {
                if change.deleted {
                    return Ok(());
                }
                self.note_takeover(&change.pair, lease);
            }
        }
    }
}

impl Program for Registration<'_> {
    const CONSEQUENCE: &'static str = "the key may not be registered";

    async fn follow(&mut self, link: &mut Link<'_>) -> Result<(), Failure> {
        let (session, revision) = self.publish(link).await?;
        tokio::select! {
            () = session.lost() => {}
            result = self.wait_until_deleted(link, session.lease(), revision) => result?,
        }
        // The loop starts again.
        Err(Failure::KeyNotFound(self.context.view.text(&self.key)))
    }

    async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        Ok(work.await)
    }

    fn can_retry(&self, _link: &Link<'_>, failure: &Failure) -> bool {
        !matches!(failure, Failure::Output(_))
    }
}
