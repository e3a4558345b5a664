//! Generates the random nested transactions of a `Workload` client.

use etcd_client::CompareOp;

use super::generate::{GROUPS, OpStream};
use super::op::{At, Condition, Operand, Put, Read, Span, Step, TxnPlan};

const LEVELS: usize = 4;

/// The keys that a transaction may still write. etcd rejects a transaction that puts a key twice,
/// or deletes and puts it, on the same execution path.
#[derive(Clone)]
struct Writable {
    /// The keys for which no put or delete is planned yet. They are taken from the end.
    free: Vec<usize>,
    /// The key group reserved for range deletes, which no put touches.
    deletable: usize,
}

impl OpStream {
    /// Generates a transaction nested up to four levels deep. Most are valid; a few put a key
    /// twice.
    pub(super) fn txn(&mut self) -> TxnPlan {
        let deletable = self.rng.usize(0..GROUPS);
        let mut free: Vec<usize> = (0..self.keys).filter(|i| i % GROUPS != deletable).collect();
        self.rng.shuffle(&mut free);
        let mut writable = Writable { free, deletable };
        let mut plan = self.level(&mut writable, 1);
        if self.chance(30) {
            // etcd rejects a duplicate key before proposing the transaction.
            let key = self.any_key();
            for _ in 0..2 {
                plan.then.push(Step::Put(self.plain_put(key.clone())));
            }
        }
        plan
    }

    fn level(&mut self, writable: &mut Writable, level: usize) -> TxnPlan {
        let when = (0..self.rng.usize(0..=3)).map(|_| self.condition()).collect();
        // Only one of the two branches is taken, so both may write the same keys.
        let mut other = writable.clone();
        let then = self.steps(writable, level);
        let or_else = self.steps(&mut other, level);
        writable.free.truncate(other.free.len());
        TxnPlan { when, then, or_else }
    }

    fn steps(&mut self, writable: &mut Writable, level: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        for _ in 0..self.rng.usize(0..=4) {
            self.step(&mut steps, writable, level);
        }
        steps
    }

    fn step(&mut self, steps: &mut Vec<Step>, writable: &mut Writable, level: usize) {
        match self.rng.u32(0..100) {
            0..40 => {
                if let Some(i) = writable.free.pop() {
                    steps.push(Step::Put(self.txn_put(i)));
                }
            }
            40..50 => {
                if let Some(i) = writable.free.pop() {
                    steps.push(Step::Delete(Span::One(self.key(i))));
                }
            }
            50..56 => steps.push(Step::Delete(self.run_of_keys(writable.deletable))),
            56..60 => {
                let group = self.group(writable.deletable);
                steps.push(Step::Delete(Span::Prefix(group)));
            }
            60..75 => steps.push(Step::Read(self.read_at(level))),
            75..80 => {
                if let Some(i) = writable.free.pop() {
                    self.put_then_delete(steps, i);
                }
            }
            _ if level < LEVELS => steps.push(Step::Txn(self.level(writable, level + 1))),
            _ => steps.push(Step::Read(self.read_at(level))),
        }
    }

    /// Generates a read inside a transaction, but never of a future revision at the outermost
    /// level. Up to etcd 3.6, the proposing member rejects such a transaction while all other
    /// members apply it, so the cluster's own members diverge.
    fn read_at(&mut self, level: usize) -> Read {
        let read = self.read();
        Read { future: read.future && level > 1, ..read }
    }

    /// Generates a put, usually without options, because one invalid put fails the whole
    /// transaction.
    fn txn_put(&mut self, i: usize) -> Put {
        let key = self.key(i);
        if self.chance(300) { self.put(key) } else { self.plain_put(key) }
    }

    /// Puts a key and deletes it in the next step. etcd allows this only in two separate nested
    /// transactions, and only in this order.
    fn put_then_delete(&mut self, steps: &mut Vec<Step>, i: usize) {
        let key = self.key(i);
        let end = [key.as_slice(), &[0]].concat();
        let span = if self.rng.bool() { Span::One(key) } else { Span::Range(key, end) };
        for step in [Step::Put(self.txn_put(i)), Step::Delete(span)] {
            steps.push(Step::Txn(TxnPlan { then: vec![step], ..TxnPlan::default() }));
        }
    }

    fn condition(&mut self) -> Condition {
        let span = self.any_span();
        let op = match self.rng.u32(0..4) {
            0 => CompareOp::Equal,
            1 => CompareOp::NotEqual,
            2 => CompareOp::Greater,
            _ => CompareOp::Less,
        };
        let operand = match self.rng.u32(0..5) {
            0 => Operand::Value(self.value()),
            1 => Operand::Version(i64::from(self.rng.u8(0..4))),
            2 => Operand::Create(self.at()),
            3 => Operand::Mod(self.at()),
            _ => Operand::Lease(self.lease()),
        };
        Condition { span, op, operand }
    }

    fn at(&mut self) -> At {
        if self.rng.bool() { At::Zero } else { At::Seen(-i64::from(self.rng.u8(0..100))) }
    }
}
