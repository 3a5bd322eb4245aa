//! Sends the changes of the auth workload to simulated nodes, some of them as unauthorized users.
//!
//! Each change carries a request ID, so its result can be checked against the log.

use hstore_core::auth::{AuthCommand, Principal};
use hstore_core::command::{Command, Proposal};
use hstore_core::key::KeyRange;
use hstore_core::outcome::Refusal;
use hstore_workload::Worker;
use hstore_workload::auth::{AuthClient, AuthWorkload, USERS};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::client::new_session;
use super::login::Login;
use super::{Clients, REQUEST_TIMEOUT};

pub(super) fn random_user(rng: &mut StdRng) -> &'static str {
    if rng.random_range(0..10) == 0 {
        "root"
    } else {
        USERS[rng.random_range(0..USERS.len())]
    }
}

pub(super) struct AuthAdmin {
    clients: Clients,
    root: Login,
}

impl AuthAdmin {
    pub(super) fn new(clients: Clients) -> AuthAdmin {
        AuthAdmin {
            clients,
            root: Login::new("root"),
        }
    }

    pub(super) fn workload(&self) -> AuthWorkload {
        AuthWorkload {
            prefix: "k",
            key_count: self.clients.shared.mix.keys.max(1),
            all: KeyRange::all(),
        }
    }

    pub(super) async fn set_up(mut self) {
        let mut rng = StdRng::seed_from_u64(self.clients.shared.world.random());
        for command in self.workload().setup(None) {
            self.propose(&mut rng, command, Principal::Node).await;
        }
    }

    async fn propose(&mut self, rng: &mut StdRng, command: AuthCommand, principal: Principal) {
        let (Some((_, node)), Some(ledger)) =
            (self.clients.random_node(rng), self.clients.ledger())
        else {
            return;
        };
        let request = new_session(&node, rng);
        let record = ledger.begin_proposal(request, principal.clone());
        let description = format!("{command:?}");
        let proposal = Proposal {
            request: Some(request),
            principal,
            command: Command::Auth(command),
        };
        let proposed = node
            .submit(proposal, Instant::now() + REQUEST_TIMEOUT)
            .await;
        let result = match &proposed {
            Ok((_header, outcome)) => {
                let result = outcome.result.as_ref().map(drop).map_err(Refusal::code);
                ledger.finish_proposal(record, result);
                if let Err(code) = result {
                    self.root.on_rejection(code, rng);
                }
                format!("{result:?}")
            }
            Err(error) => error.to_string(),
        };
        let trace = &self.clients.shared.world.trace;
        trace.record(&format!("{description}: {result}"));
    }
}

impl AuthClient for AuthAdmin {
    const TOGGLES_AUTH: bool = true;

    async fn change(&mut self, worker: &mut Worker, command: AuthCommand) {
        let rng = &mut worker.rng;
        let principal = match (rng.random_range(0..10), self.clients.random_node(rng)) {
            (0..5, _) | (_, None) => Principal::Node,
            (5, Some((_, node))) => Login::new(random_user(rng)).principal(&node),
            (_, Some((_, node))) => self.root.principal(&node),
        };
        self.propose(rng, command, principal).await;
    }
}
