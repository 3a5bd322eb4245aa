//! Tests that the reference model agrees with the independently implemented state machine.

use hstore_check::generate::{self, Calls, Log, Plan};
use hstore_check::history::Call;
use hstore_check::model::{Model, edit_records};
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogIndex, Revision};
use hstore_core::machine::{self, Machine};
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::testing::MemoryView;

/// Runs calls against the production state machine.
#[derive(Default)]
struct MachineHarness {
    machine: Machine,
    view: MemoryView,
    index: u64,
}

impl MachineHarness {
    fn run(&mut self, call: &Call) -> Result<Reply, ErrorCode> {
        let command = match call {
            Call::Compact(compact) => Command::Compact(*compact),
            Call::Delete(delete) => Command::Delete(delete.clone()),
            Call::Put(put) => Command::Put(put.clone()),
            Call::Txn(txn) => Command::Txn(txn.clone()),
            Call::Range { range, .. } => {
                let read = machine::read(&self.view, self.machine.readable(), range).unwrap();
                return read.map(Reply::Range).map_err(|refusal| refusal.code());
            }
        };
        self.index += 1;
        let proposal = Proposal {
            request: None,
            principal: Principal::Anonymous,
            command,
        };
        let index = LogIndex(self.index);
        let applied = self
            .machine
            .apply(&mut self.view, index, &proposal.encode());
        let outcome = applied.unwrap();
        outcome.result.map_err(|refusal: Refusal| refusal.code())
    }
}

/// Clears the count of an uncounted read, which is unspecified.
fn normalize_count(call: &Call, reply: &mut Reply) {
    if let (Call::Range { range, .. }, Reply::Range(result)) = (call, reply)
        && range.uncounted
    {
        result.count = 0;
    }
}

#[test]
fn model_agrees_with_state_machine() {
    let plan = Plan {
        operations: 150,
        calls: Calls::All,
        log: Log::None,
        ..Plan::default()
    };
    let mut succeeded = 0;
    for seed in 0..400 {
        let history = generate::good(seed, &plan);
        let mut model = Model::new(Revision::EMPTY);
        let mut real = MachineHarness::default();
        for operation in &history.operations {
            let call = &operation.call;
            let mut results = [model.run(call), real.run(call)];
            for reply in results.iter_mut().flatten() {
                normalize_count(call, reply);
                edit_records(reply, &|record| record.meta.sub = 0);
                succeeded += 1;
            }
            assert_eq!(results[0], results[1], "seed {seed}: {call:?}");
            assert_eq!(
                model.revision(),
                real.machine.revision(),
                "seed {seed}: {call:?}"
            );
        }
    }
    assert!(succeeded > 50_000);
}
