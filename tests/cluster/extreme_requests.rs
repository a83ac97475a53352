//! Makes well-formed requests of every kind, whose fields lie at the ends of their types and ranges.

use bytes::Bytes;
use kv_net::wire::message::{AppliedIds, Batch, Call, Confirmation, DirectCalls, Receipt, Request, SlotRange, Wants};
use kv_store::kind::Kind;
use kv_store::ratelimit::{Hit, LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use kv_store::record::{
    Body, Diverged, Epoch, Incarnation, Key, KeyBuf, KeyState, LIMIT_PREFIX, Limited, Name, RequestId, Series, Share,
    Stamp, State, Term, Watermarks, WriteId,
};
use kv_store::store::{Fold, Op};

/// The largest term, position and TTL that the decoder accepts.
const LARGEST: u64 = (1 << 62) - 1;

pub struct Extremes {
    random: u64,
    names: Vec<String>,
}

impl Extremes {
    pub const KINDS: usize = 34;

    pub fn new(seed: u64, names: Vec<String>) -> Self {
        Self { random: seed | 1, names }
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        from[(self.random >> 16) as usize % from.len()].clone()
    }

    fn flag(&mut self) -> bool {
        self.pick(&[false, true])
    }

    fn number(&mut self) -> u64 {
        self.pick(&[0, 1, 2, 1 << 32, LARGEST, i64::MAX as u64, 1 << 63, u64::MAX - 1, u64::MAX])
    }

    /// Mostly within the decoder's range, so that most requests reach the node.
    fn bounded(&mut self) -> u64 {
        let beyond = self.pick(&[LARGEST, LARGEST, LARGEST, LARGEST + 1, u64::MAX]);
        self.pick(&[0, 1, 1 << 32, 1 << 40, LARGEST, beyond])
    }

    fn amount(&mut self) -> i64 {
        self.pick(&[0, 1, -1, i64::MIN, i64::MAX])
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.pick(&[0, 1, 1, 2, 3])).map(|_| item(self)).collect()
    }

    fn option<T>(&mut self, item: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| item(self))
    }

    fn bytes(&mut self) -> Bytes {
        let state = |kind: u8, filler: u8| [&[kind, 1, 0, 0, 0, 0, 0, 0, 0][..], &[filler; 16]].concat();
        let (kind, filler) = (self.pick(b"sgf"), self.pick(&[0, 0xff]));
        let list = [&b"l"[..], &state(kind, filler), &[filler; 8]].concat();
        let integer = self.amount().to_string().into_bytes();
        self.pick(&[Vec::new(), integer, state(kind, filler), list, vec![filler; 5_000]]).into()
    }

    fn key(&mut self) -> KeyBuf {
        let name = self.pick(&self.names.clone());
        let name = self.pick(&[name.clone(), name.clone(), format!("session:{{{name}}}"), "k".repeat(1_024)]);
        KeyBuf::new(Key { namespace: self.pick(&[&[][..], &[LIMIT_PREFIX]]), name: name.as_bytes() })
    }

    fn kind(&mut self) -> Option<Kind> {
        self.option(|it| it.pick(&Kind::ALL))
    }

    fn incarnation(&mut self) -> Incarnation {
        Incarnation { stamp: Stamp::from_bits(self.number()), origin: self.number() }
    }

    fn share(&mut self) -> Share {
        let share = Share::new(
            self.incarnation(),
            Name::from_word(self.number()),
            Stamp::from_bits(self.number()),
            self.amount(),
        );
        Share { epoch: Epoch::from_bits(self.number()), ..share }
    }

    fn copy(&mut self) -> KeyState {
        let body = match self.pick(&[0, 0, 1, 2, 3]) {
            0 => Body::Counter(self.list(Self::share).into_iter().collect()),
            1 => Body::Tombstone(self.list(Self::share).into_iter().collect()),
            2 => Body::Bytes(self.bytes()),
            _ => Body::Placeholder { len: self.number() as u32 },
        };
        let state = State {
            term: Term::from_bits(self.bounded()),
            stamp: Stamp::from_bits(self.number()),
            incarnation: self.incarnation(),
            ttl_ms: self.option(Self::bounded),
            kind: self.kind(),
            diverged: self.option(|it| Diverged {
                at: Stamp::from_bits(it.number()),
                amount: it.amount(),
                sets: it.flag(),
                series: Series {
                    first: Stamp::from_bits(it.number()),
                    later: it.number() as u32,
                    follows_gap: it.flag(),
                    is_undo: it.flag(),
                },
            }),
            body,
        };
        KeyState { key: self.key(), state }
    }

    fn slots(&mut self) -> Vec<SlotRange> {
        let all = SlotRange { first: 0, count: 16_384 };
        let one = SlotRange { first: self.pick(&[0, 16_383, 16_384, 65_534]), count: 1 };
        self.pick(&[vec![], vec![all], vec![one], vec![one; 16_384], vec![all; 100_000]])
    }

    fn limited(&mut self) -> Limited {
        let (limit, window_ms) = (self.pick(&[1, LIMIT_MAX]), self.pick(&[1, WINDOW_MS_MAX]));
        let rule = Rule { limit, window_ms, policy: self.pick(&Policy::ALL) };
        Limited { key: self.key(), rule, hit: Hit { cost: self.amount(), counts: self.flag() } }
    }

    /// The first three kinds are conditional.
    fn call(&mut self, kind: usize) -> Call {
        let (ttl_ms, value, Limited { key, rule, hit }) = (self.option(Self::bounded), self.bytes(), self.limited());
        let op = match kind {
            0 => Op::SetNx { value, ttl_ms, kind: self.kind() },
            1 if self.flag() => {
                Op::IncrWithin { by: self.amount(), bounds: self.amount()..=self.amount(), ttl_ms, kind: None }
            }
            1 => Op::Append { value, kind: None },
            2 => Op::Cas { expected: self.option(Self::bytes), new: self.option(|_| value), ttl_ms, kind: self.kind() },
            3 => Op::Incr { deltas: self.list(Self::amount), ttl_ms, kind: self.kind() },
            4 => Op::Set { value, ttl_ms, kind: self.kind(), over: None },
            5 => Op::Limit { rule, hit },
            6 => Op::LimitAll(self.list(|it| Limited { key: key.clone(), ..it.limited() })),
            7 => Op::Del,
            8 => Op::Expire { ttl_ms },
            _ => Op::Get { bytes: self.flag() },
        };
        Call { key, op, stamp: Stamp::from_bits(self.number()), made_at: Stamp::from_bits(self.number()) }
    }

    fn request_id(&mut self) -> RequestId {
        RequestId { stream: self.number(), id: self.number() }
    }

    fn write_id(&mut self) -> WriteId {
        WriteId { incarnation: self.incarnation(), deleted_at: Stamp::from_bits(self.number()) }
    }

    /// A request of the kind with this number, which is below [`Self::KINDS`].
    pub fn request(&mut self, kind: usize) -> Request {
        match kind {
            0..10 => Request::Call(self.call(kind)),
            10 => Request::Ping,
            11 => Request::Replicate(Batch {
                position: self.bounded(),
                after: self.number(),
                copies: self.list(Self::copy),
                applied: self.list(|it| AppliedIds { stream: it.number(), ids: it.list(Self::number) }),
            }),
            12 => Request::Sync {
                cursor: self.number(),
                slots: self.slots(),
                owned: self.flag(),
                wants: self.option(|it| it.option(Self::slots).map_or(Wants::All, Wants::Slots)),
            },
            13 => Request::Fetch { keys: self.list(Self::key), older: self.flag() },
            14 => Request::Handoff(self.list(Self::copy)),
            15 => {
                let of = (self.pick(&["", "host2"]).into(), self.number());
                Request::Resolve { stream: self.number(), ids: self.list(Self::number), of }
            }
            16 => Request::Flush { namespace: self.bytes() },
            17 => Request::WasConnected,
            18 => {
                let slots = self.list(|it| (it.pick(&[0, 16_383, 16_384, u16::MAX]), it.number()));
                Request::Digest { small_max: self.pick(&[0, 512, u32::MAX]), slots }
            }
            19 => Request::Offer(self.list(Self::copy)),
            20 => Request::Receipt(Receipt {
                request: self.request_id(),
                before: self.write_id(),
                after: self.write_id(),
                ttl_ms: self.option(Self::bounded),
                kind: self.kind(),
            }),
            21 => {
                let kind = self.pick(&[0, 1, 2]);
                Request::Undo(self.request_id(), self.call(kind))
            }
            22 => Request::LockWanted(self.key(), self.bytes()),
            23 => {
                let (abandon, reconcile) = (Request::Abandon(self.request_id()), Request::Reconcile(self.key()));
                self.pick(&[abandon, reconcile])
            }
            24 => Request::Forget(self.list(|it| it.pick(&["", "host2"]).into())),
            25 => Request::Inspect(self.number(), self.bytes()),
            26 => {
                let (first, second) = (self.pick(&[0, 1, 2, 4, 7, 8, 9]), self.pick(&[4, 7, 8, 9]));
                let mut calls = vec![self.call(first)];
                calls.extend(self.option(|it| Call { key: calls[0].key.clone(), ..it.call(second) }));
                let may_be_independent = calls.iter().all(|call| call.is_fill() || !call.op.is_conditional());
                let last = if may_be_independent { Confirmation::Independent } else { Confirmation::WithCaller };
                let confirmation =
                    self.pick(&[Confirmation::OwnerAlone, Confirmation::Quorum, Confirmation::WithCaller, last]);
                Request::Direct(DirectCalls {
                    calls,
                    within_ms: self.number() as u32,
                    reads_unless: self.option(Self::incarnation),
                    confirmation,
                })
            }
            27 => Request::Confirm(self.key(), Term::from_bits(self.bounded())),
            28 => Request::Allowance,
            29 => Request::Recall(self.option(|it| (it.key(), it.bounded()))),
            30 => Request::Witness(self.list(Self::copy), Term::from_bits(self.bounded())),
            31 => Request::Claim { slots: self.slots(), synced_to: self.bounded() },
            32 => {
                let marks = Watermarks { owner: self.number() as u32, detached: self.number() as u32 };
                Request::Seal(Stamp::from_bits(self.bounded()), self.list(|it| Fold { copy: it.copy(), marks }))
            }
            _ => Request::Announce {
                slots: self.slots(),
                term: Term::from_bits(self.bounded()),
                provisional: self.bounded() % 2 == 1,
            },
        }
    }
}
