//! The state machine fixture and the command builders that all tests share.

use bytes::Bytes;
use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::auth::{
    Access, AuthCommand, Identity, PasswordHash, Permission, Principal, TokenKey,
};
use hstore_core::change::{Change, ChangeCommand, ChangeReply, Function, Query};
use hstore_core::codec::DecodeError;
use hstore_core::command::{
    Command, Compact, Compare, CompareTarget, Delete, GrantLease, Operation, Proposal, Put,
    Relation, RequestId, ReserveNode, Txn,
};
use hstore_core::id::{Incarnation, LogIndex, NodeId, Revision};
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::machine::Machine;
use hstore_core::outcome::{Outcome, Refusal, Reply};
use hstore_core::range::Range;
use hstore_core::testing::MemoryView;
use hstore_core::validate::{self, Violation};

/// A state machine with in-memory storage.
#[derive(Clone, Default)]
pub(crate) struct Store {
    pub(crate) machine: Machine,
    pub(crate) view: MemoryView,
    /// The log index of the last proposal.
    pub(crate) index: u64,
}

impl Store {
    /// Applies a proposal from its encoding.
    pub(crate) fn apply_at(&mut self, index: u64, proposal: &Proposal) -> Outcome {
        self.index = index;
        let Ok(outcome) = self
            .machine
            .apply(&mut self.view, LogIndex(index), &proposal.encode());
        outcome
    }

    #[expect(clippy::needless_pass_by_value, reason = "callers build it in place")]
    pub(crate) fn propose(&mut self, proposal: Proposal) -> Outcome {
        self.apply_at(self.index + 1, &proposal)
    }

    pub(crate) fn run_as(
        &mut self,
        principal: &Principal,
        command: Command,
    ) -> Result<Reply, Refusal> {
        let outcome = self.propose(proposal(command).with(|p| p.principal = principal.clone()));
        assert_eq!(outcome.revision, self.machine.revision());
        outcome.result
    }

    pub(crate) fn run(&mut self, command: Command) -> Result<Reply, Refusal> {
        self.run_as(&Principal::Anonymous, command)
    }

    /// Applies a proposal that replies with a version.
    pub(crate) fn apply_versioned(&mut self, proposal: &Proposal) -> Result<u64, Refusal> {
        match self.apply_at(self.index + 1, proposal).result? {
            Reply::Settings(version) => Ok(version.0),
            Reply::Function { version } | Reply::Trust { version } => Ok(version),
            other => panic!("{other:?}"),
        }
    }

    /// Applies a change or an evaluated call.
    pub(crate) fn apply_change(&mut self, proposal: &Proposal) -> Result<ChangeReply, Refusal> {
        match self.apply_at(self.index + 1, proposal).result? {
            Reply::Change(reply) => Ok(reply),
            other => panic!("{other:?}"),
        }
    }

    /// Enables authentication, with the users `root`, `read`, `write` and `both`. The last three
    /// have that access to the key `k`.
    pub(crate) fn enable_users(&mut self) {
        let mut commands = vec![user_add("root", None), grant_role("root", "root")];
        let users = [
            ("read", Access::Read),
            ("write", Access::Write),
            ("both", Access::ReadWrite),
        ];
        for (name, access) in users {
            commands.extend([role_add(name), grant(name, access, one("k"))]);
            commands.extend([user_add(name, None), grant_role(name, name)]);
        }
        for command in commands.into_iter().chain([enable_auth(1)]) {
            self.run(Command::Auth(command)).unwrap();
        }
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) {
        let reply = self.run(Command::Put(put(key, value)));
        assert_eq!(reply, Ok(Reply::Put { previous: None }));
    }

    pub(crate) fn txn(&mut self, operations: impl Into<Vec<Operation>>) -> Result<Reply, Refusal> {
        self.run(Command::Txn(then(operations)))
    }

    pub(crate) fn allocate(&mut self, incarnation: u64, address: &str) -> u64 {
        node_id(self.run(allocate(incarnation, address)).unwrap())
    }

    /// Encodes and decodes the state, as a restart or snapshot does. Returns the encoding.
    pub(crate) fn restart(&mut self) -> Bytes {
        let state = self.machine.encode_state();
        self.machine = Machine::decode_state(state.clone()).unwrap();
        assert_eq!(self.machine.encode_state(), state);
        state
    }

    pub(crate) fn revision(&self) -> i64 {
        self.machine.revision().0
    }

    /// Returns a principal authenticated at the current auth revision.
    pub(crate) fn user(&self, name: &str) -> Principal {
        let name = name.into();
        let revision = self.machine.auth().revision();
        Principal::User(Identity { name, revision })
    }
}

/// Overrides fields of a value inside an expression.
pub(crate) trait With: Sized {
    fn with(mut self, edit: impl FnOnce(&mut Self)) -> Self {
        edit(&mut self);
        self
    }
}

impl<T> With for T {}

/// Decodes an outcome as that of a put, whose results share no encoding with later ones.
pub(crate) fn decode_outcome(encoded: Bytes) -> Result<Outcome, DecodeError> {
    Outcome::decode(encoded, &proposal(Command::Put(put("k", ""))).encode())
}

/// Validates the request that a command carries, as the service that proposes it does.
pub(crate) fn validate_command(command: &Command, limits: &Limits) -> Result<(), Violation> {
    match command {
        Command::AllocateNode { peer_address, .. } => validate::address(peer_address),
        Command::Auth(request) => validate::auth(request, limits),
        Command::ChangeSettings(request) => Ok(request.check()?),
        Command::ReserveNode(request) => validate::reserve_node(request),
        Command::Compact(request) => validate::compact(request, limits),
        Command::Delete(request) => validate::delete(request, limits),
        Command::GrantLease(request) => validate::grant_lease(*request),
        Command::Put(request) => validate::put(request, limits),
        Command::Txn(request) => validate::txn(request, limits),
        _ => Ok(()),
    }
}

pub(crate) fn node_id(reply: Reply) -> u64 {
    match reply {
        Reply::Node(node) => node.0,
        other => panic!("expected a node ID, got {other:?}"),
    }
}

/// Returns `prefix`, the length of `message` and `message`: a protobuf field or a versioned frame.
pub(crate) fn delimited(prefix: &[u8], message: &[u8]) -> Bytes {
    let mut bytes = prefix.to_vec();
    prost::encoding::encode_varint(message.len() as u64, &mut bytes);
    bytes.extend_from_slice(message);
    bytes.into()
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn one(key: &str) -> KeyRange {
    KeyRange::One(bytes(key))
}

pub(crate) fn span(start: &str, end: &str) -> KeyRange {
    let start = bytes(start);
    let end = bytes(end);
    KeyRange::Span { start, end }
}

pub(crate) fn from(key: &str) -> KeyRange {
    KeyRange::From(bytes(key))
}

pub(crate) fn all() -> Range {
    Range::new(KeyRange::all())
}

pub(crate) fn proposal(command: Command) -> Proposal {
    Proposal::new(Principal::Anonymous, command)
}

/// The value size limit of the changes that [`change`] builds.
pub(crate) const VALUE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Returns a change of the key `k`.
pub(crate) fn change(function: Function, query: Query) -> Proposal {
    proposal(Command::Change(Box::new(ChangeCommand {
        change: Change::new(bytes("k"), function, query),
        value_bytes_max: VALUE_BYTES_MAX,
    })))
}

pub(crate) fn increment(delta: i64) -> Function {
    let min = None;
    let max = None;
    Function::Increment { delta, min, max }
}

pub(crate) fn done(changed: bool, result: Option<&str>) -> ChangeReply {
    let result = result.map(bytes);
    ChangeReply::Done { changed, result }
}

pub(crate) fn request(client: u64, sequence: u64) -> RequestId {
    RequestId {
        client,
        sequence,
        acknowledged_below: 0,
        start_index: LogIndex(0),
    }
}

pub(crate) fn with_id(request: RequestId, command: Command) -> Proposal {
    proposal(command).with(|p| p.request = Some(request))
}

pub(crate) fn put(key: &str, value: &str) -> Put {
    Put {
        key: bytes(key),
        value: bytes(value),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

pub(crate) fn leased_put(key: &str, lease: i64) -> Put {
    put(key, "").with(|p| p.lease = lease)
}

pub(crate) fn delete(keys: KeyRange, prev_kv: bool) -> Command {
    Command::Delete(Delete { keys, prev_kv })
}

pub(crate) fn compact(revision: i64) -> Command {
    let revision = Revision(revision);
    Command::Compact(Compact { revision })
}

pub(crate) fn grant_lease(lease: i64, ttl: i64) -> Command {
    Command::GrantLease(GrantLease { lease, ttl })
}

pub(crate) fn allocate(incarnation: u64, address: &str) -> Command {
    Command::AllocateNode {
        incarnation: Incarnation(incarnation),
        peer_address: address.to_owned(),
    }
}

pub(crate) fn reserve(node: Option<u64>, address: &str, learner: bool) -> Command {
    Command::ReserveNode(ReserveNode {
        node: node.map(NodeId),
        peer_address: address.to_owned(),
        learner,
    })
}

pub(crate) fn alarm(kind: AlarmKind, node: u64, automatic: bool) -> Alarm {
    Alarm {
        kind,
        node: NodeId(node),
        automatic,
    }
}

pub(crate) fn raise(kind: AlarmKind, node: u64, automatic: bool) -> Command {
    Command::Alarm(AlarmChange::Raise(alarm(kind, node, automatic)))
}

pub(crate) fn clear(kind: AlarmKind, node: u64) -> Command {
    let node = NodeId(node);
    Command::Alarm(AlarmChange::Clear { kind, node })
}

pub(crate) fn compare(keys: KeyRange, relation: Relation, target: CompareTarget) -> Compare {
    Compare {
        keys,
        relation,
        target,
    }
}

pub(crate) fn version_is(keys: KeyRange, version: i64) -> Compare {
    compare(keys, Relation::Equal, CompareTarget::Version(version))
}

pub(crate) fn when(comparisons: impl Into<Vec<Compare>>) -> Txn {
    Txn::default().with(|txn| txn.compare = comparisons.into())
}

pub(crate) fn then(operations: impl Into<Vec<Operation>>) -> Txn {
    Txn::default().with(|txn| txn.then = operations.into())
}

pub(crate) fn otherwise(operations: impl Into<Vec<Operation>>) -> Txn {
    Txn::default().with(|txn| txn.otherwise = operations.into())
}

pub(crate) fn nested(operations: impl Into<Vec<Operation>>) -> Operation {
    Operation::Txn(then(operations))
}

pub(crate) fn put_op(key: &str, value: &str) -> Operation {
    Operation::Put(put(key, value))
}

pub(crate) fn delete_op(keys: KeyRange, prev_kv: bool) -> Operation {
    Operation::Delete(Delete { keys, prev_kv })
}

pub(crate) fn range_op(keys: KeyRange) -> Operation {
    Operation::Range(Range::new(keys))
}

pub(crate) fn enable_auth(key_byte: u8) -> AuthCommand {
    let key = TokenKey([key_byte; 32]);
    AuthCommand::Enable { key }
}

pub(crate) fn user_add(name: &str, hash: Option<&str>) -> AuthCommand {
    let name = name.into();
    let password = hash.map(PasswordHash::new);
    AuthCommand::UserAdd { name, password }
}

pub(crate) fn user_password(name: &str, hash: &str) -> AuthCommand {
    let name = name.into();
    let password = PasswordHash::new(hash);
    AuthCommand::UserPassword { name, password }
}

pub(crate) fn user_delete(name: &str) -> AuthCommand {
    AuthCommand::UserDelete { name: name.into() }
}

pub(crate) fn role_add(name: &str) -> AuthCommand {
    AuthCommand::RoleAdd { name: name.into() }
}

pub(crate) fn role_delete(name: &str) -> AuthCommand {
    AuthCommand::RoleDelete { name: name.into() }
}

pub(crate) fn grant_role(user: &str, role: &str) -> AuthCommand {
    let user = user.into();
    let role = role.into();
    AuthCommand::GrantRole { user, role }
}

pub(crate) fn revoke_role(user: &str, role: &str) -> AuthCommand {
    let user = user.into();
    let role = role.into();
    AuthCommand::RevokeRole { user, role }
}

pub(crate) fn grant(role: &str, access: Access, keys: KeyRange) -> AuthCommand {
    let role = role.into();
    let permission = Permission { keys, access };
    AuthCommand::GrantPermission { role, permission }
}

pub(crate) fn revoke(role: &str, keys: KeyRange) -> AuthCommand {
    let role = role.into();
    AuthCommand::RevokePermission { role, keys }
}
