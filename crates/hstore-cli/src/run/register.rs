//! `register`: keeps a key on a lease while a command runs, and restores it after an outage.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use bytes::Bytes;
use hstore_client::{Error, ErrorCode, KeyRange, Read, Revision, Session};
use tokio::time::sleep;

use super::child::{GRACE, Job, supervise};
use super::session::{close_session, open_session};
use super::signals::Signals;
use crate::args::Register;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn run(context: &Context, args: &Register) -> Result<Data, Failure> {
    let (key, value) = (
        context.input.key(&args.key)?,
        context.input.bytes(&args.value)?,
    );
    let mut stop = Signals::listen()?;
    let session = open_session(context, args.ttl, &mut stop).await?;
    let mut registration = Registration {
        context,
        key,
        value,
        session,
    };
    let result = async {
        stop.interrupt("interrupted", registration.check_unused())
            .await?;
        let revision = stop.interrupt("interrupted", registration.write()).await?;
        if args.command.is_empty() {
            render::print(context.view, &Data::Written(revision.0))?;
        }
        let key = OsStr::from_bytes(&registration.key);
        let job = Job {
            words: &args.command,
            env: vec![("HSTORE_REGISTER_KEY", key.into())],
            input: None,
            grace: GRACE,
            may_leave_processes: false,
            runs_alone: context.input.stdin,
        };
        supervise(job, &mut stop, registration.maintain(revision)).await
    };
    let result = result.await;
    close_session(registration.session).await;
    result.map(|()| Data::Nothing)
}

struct Registration<'a> {
    context: &'a Context,
    key: Bytes,
    value: Bytes,
    session: Session,
}

impl Registration<'_> {
    /// A key with a lease may be replaced, because an earlier run can have left it.
    async fn check_unused(&self) -> Result<(), Failure> {
        let Context { client, view, .. } = self.context;
        match client.get(self.key.clone(), Read::default()).await {
            Ok(found) if found.value.as_ref().is_some_and(|pair| pair.lease == 0) => {
                Err(Failure::Conflict(format!(
                    "{} is a permanent key, which the registration would remove; delete it first",
                    view.text(&self.key)
                )))
            }
            Err(error) if error.code() != ErrorCode::PermissionDenied => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn write(&mut self) -> Result<Revision, Error> {
        let client = &self.context.client;
        let put = |lease| client.put_with_lease(self.key.clone(), self.value.clone(), lease);
        if !self.session.is_lost() {
            match put(self.session.lease()).await {
                Err(error) if error.code() == ErrorCode::LeaseNotFound => {}
                result => return result,
            }
        }
        self.session = client.session(self.session.ttl()).await?;
        put(self.session.lease()).await
    }

    /// Leaves a replaced key alone, because two registrations would otherwise take turns forever.
    async fn wait_until_deleted(&self, written: Revision) -> Result<(), Error> {
        let watch = self.context.client.watch(KeyRange::One(self.key.clone()));
        let mut watch = watch
            .from(written.next())
            .begin()
            .with_reconnect_timeout(self.session.ttl());
        loop {
            for change in watch.next().await?.changes {
                if change.deleted {
                    return Ok(());
                } else if change.pair.lease != self.session.lease() {
                    let note = "another client has taken over the key; it is restored once that deletes it";
                    render::note(self.context.view.format, note);
                }
            }
        }
    }

    /// Writes the key again whenever it may be gone. Returns only if no retry can succeed.
    async fn maintain(&mut self, mut written: Revision) -> Failure {
        let context = self.context;
        let note = |text: &str| render::note(context.view.format, text);
        loop {
            let deleted = async {
                let result = self.wait_until_deleted(written).await;
                if result.is_err_and(|error| error.code() == ErrorCode::PermissionDenied) {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = self.session.lost() => {}
                () = deleted => {}
            }
            let mut has_failed = false;
            written = loop {
                sleep(RETRY_PAUSE).await;
                match self.write().await {
                    Ok(revision) => break revision,
                    Err(error) if error.code() == ErrorCode::ClusterMismatch => {
                        return error.into();
                    }
                    Err(_) if has_failed => {}
                    Err(error) => note(&format!(
                        "the registration may have expired; retrying: {error}"
                    )),
                }
                has_failed = true;
            };
            note(&format!("registered again at rev {written}"));
        }
    }
}
