//! The injected faults that hit all hosts at once, so that no copy repairs them.

use kv_store::store::{Op, WriteRole};

use super::Run;
use crate::history::Use;
use crate::injection::Injection;

impl Run {
    /// Runs when a machine has been killed.
    pub(super) fn tamper_after_death(&mut self) {
        self.workload.has_death = true;
        for (_, machine, process) in self.running() {
            if self.world.injection == Injection::DropBytesAtDeath {
                let (values, _) = process.node.store.values(0, self.config().small_value_max).unwrap();
                values.iter().for_each(|held| _ = process.node.store.drop_bytes(held));
            }
            if self.world.injection == Injection::DropKeysAtDeath {
                self.workload.keys.iter().for_each(|key| _ = machine.store.drop_copy(key.key.as_key()));
            }
        }
    }

    /// Gives its whole TTL again to each short window that has got a new owner.
    pub(super) fn restart_windows(&self) {
        for key in &self.workload.keys {
            let Use::Timed(ttl_ms) = key.usage else { continue };
            for (_, machine, _) in self.running() {
                let is_taken_over =
                    machine.store.state(key.key.as_key()).unwrap().is_some_and(|it| it.term.is_raised());
                if let Some(term) = machine.segment.table().own_term(key.slot).filter(|_| is_taken_over) {
                    machine.store.execute(
                        key.key.as_key(),
                        &Op::Expire { ttl_ms: Some(ttl_ms) },
                        WriteRole::Owner { term },
                    );
                }
            }
        }
    }

    /// Gives each deleted token whose tombstone has ended its first value again.
    pub(super) fn revive_tokens(&self) {
        for record in &self.workload.records {
            let key = &self.workload.keys[record.key];
            let (Use::Token { .. }, Op::Set { value, .. }) = (key.usage, &record.op) else { continue };
            for (_, machine, _) in self.running() {
                if let Some(term) = machine.segment.table().own_term(key.slot)
                    && machine.store.state(key.key.as_key()).unwrap().is_none()
                {
                    machine.store.set(key.key.as_key(), value, None, WriteRole::Owner { term }).expect("room");
                }
            }
        }
    }
}
