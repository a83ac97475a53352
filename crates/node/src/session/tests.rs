use kv_store::clock::Clock;
use kv_store::record::{KeyState, Term};
use kv_store::segment::Segment;
use kv_store::store::StoreOptions;

use super::*;

const KEY: Key<'static> = Key { namespace: b"", name: b"session:{anne}" };
const TTL_MS: u64 = 600_000;
const OPENING: Opening = Opening { ttl_ms: TTL_MS, read_only: false, renews: true, is_new: false, strict: true };

fn store() -> Store {
    Store::open(Segment::create(2 << 20).unwrap(), Clock::System, StoreOptions { clustered: true, value_max: 1024 })
}

/// Gives `to` the session of `from`, as a placeholder if it has more than `whole_max` bytes.
fn send(from: &Store, to: &Store, whole_max: u32) {
    to.apply_copy(&KeyState { key: KeyBuf::new(KEY), state: from.state_up_to(KEY, whole_max).unwrap().unwrap() }, true);
}

/// A client whose calls go to one owner.
struct Client {
    store: Store,
    owner: Store,
    config: Config,
    owner_has_lease: bool,
    takes_offers: bool,
}

impl Client {
    fn new() -> Self {
        Self { store: store(), owner: store(), config: Config::default(), owner_has_lease: true, takes_offers: true }
    }

    fn hand_off(&self) {
        if let Some(state) = self.store.state(KEY).unwrap().filter(|_| self.owner_has_lease) {
            self.owner.replay(&KeyState { key: KeyBuf::new(KEY), state }, Term::with_count(1));
            send(&self.owner, &self.store, u32::MAX);
        }
    }
}

impl SessionHost for Client {
    fn store(&self) -> &Store {
        &self.store
    }

    fn config(&self) -> &Config {
        &self.config
    }

    fn degraded(&self) -> bool {
        !self.owner_has_lease
    }

    async fn get(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        Ok(self.get_state(key).await?.as_ref().and_then(text_of))
    }

    async fn get_fresh(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        self.hand_off();
        self.get(key).await
    }

    async fn get_state(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        self.owner.state(key)
    }

    async fn apply(&self, key: Key<'_>, op: Op) -> Result<bool, Refusal> {
        match op {
            Op::Set { value, ttl_ms, .. } => self.owner.set(key, &value, ttl_ms, WriteRole::Degraded).map(|()| true),
            _ => self.owner.execute(key, &op, WriteRole::Degraded).into_bool(),
        }
    }

    async fn reconcile(&self, _: &KeyBuf) {
        if self.takes_offers {
            self.hand_off();
        }
    }

    async fn sleep(&self, _: u64) {}
}

#[tokio::test]
async fn bytes_from_the_side_with_fewer_writes_do_not_get_the_version_of_the_other_side() {
    let busy_side = store();
    let client = Client { owner_has_lease: false, ..Client::new() };
    let write = |value: &str| {
        busy_side.set(KEY, value.as_bytes(), Some(TTL_MS), WriteRole::Owner { term: Term::from_bits(1) }).unwrap()
    };
    write("login");
    send(&busy_side, &client.owner, u32::MAX);
    ["book", "book pen", "book pen ink"].into_iter().for_each(write);
    // The partition heals for batches first.
    send(&busy_side, &client.store, 0);

    let mut session = Session::new(b"", b"anne").unwrap();
    session.open(&client, OPENING).await.unwrap();
    assert_eq!(session.data(), b"login");
    let written = session.write(&client, b"login and a click", TTL_MS, false).await;

    busy_side.replay(
        &KeyState { key: KeyBuf::new(KEY), state: client.store.state(KEY).unwrap().unwrap() },
        Term::from_bits(1),
    );
    assert_eq!(busy_side.state(KEY).unwrap().unwrap().body, Body::Bytes("book pen ink".into()));
    assert_eq!(written, Err(SessionRefusal::LockLost));
}

/// Otherwise the request would begin the session anew, and overwrite the login.
#[tokio::test]
async fn a_session_that_reaches_its_owner_just_after_a_miss_is_found() {
    let client = Client::new();
    client.store.set(KEY, b"login", Some(TTL_MS), WriteRole::Degraded).unwrap();

    let mut session = Session::new(b"", b"anne").unwrap();
    session.open(&client, OPENING).await.unwrap();
    assert!(!client.store.state(KEY).unwrap().unwrap().awaits_replay());
    assert_eq!(session.data(), b"login");
}

/// The visitor's next request may read it there at once.
#[tokio::test]
async fn a_write_of_a_host_whose_copies_are_refused_has_reached_the_owner_when_it_returns() {
    let client = Client { takes_offers: false, ..Client::new() };
    client.owner.set(KEY, b"login", Some(TTL_MS), WriteRole::Owner { term: Term::with_count(1) }).unwrap();
    send(&client.owner, &client.store, u32::MAX);

    let mut session = Session::new(b"", b"anne").unwrap();
    session.version = client.store.held(KEY).unwrap().map(|held| held.incarnation);
    session.degraded = true;
    session.write(&client, b"login and a click", TTL_MS, false).await.unwrap();
    assert_eq!(client.owner.state(KEY).unwrap().unwrap().body, Body::Bytes("login and a click".into()));
}

/// The request has read it behind a cut. The link returns, and the owner has long freed the tombstone of the logout.
#[tokio::test]
async fn a_request_does_not_write_a_session_back_that_its_host_has_dropped_since() {
    let mut client = Client { owner_has_lease: false, ..Client::new() };
    client.store.set(KEY, b"login", Some(TTL_MS), WriteRole::Owner { term: Term::with_count(1) }).unwrap();
    let mut session = Session::new(b"", b"anne").unwrap();
    session.open(&client, OPENING).await.unwrap();
    assert_eq!(session.data(), b"login");

    assert!(client.store.drop_copy(KEY));
    (client.owner_has_lease, client.takes_offers) = (true, false);
    let written = session.write(&client, b"login and a click", TTL_MS, false).await;
    assert_eq!((written, client.store.state(KEY)), (Err(SessionRefusal::LockLost), Ok(None)));
}

#[tokio::test]
async fn a_host_that_keeps_no_copy_writes_a_degraded_session_although_its_source_is_gone() {
    let client = Client { owner_has_lease: false, ..Client::new() };
    client.owner.set(KEY, b"login", Some(TTL_MS), WriteRole::Owner { term: Term::with_count(1) }).unwrap();
    let mut session = Session::new(b"", b"anne").unwrap();
    session.open(&client, OPENING).await.unwrap();

    let client = Client { owner: store(), ..client };
    session.write(&client, b"login and a click", TTL_MS, false).await.unwrap();
    assert_eq!(client.store.state(KEY).unwrap().unwrap().body, Body::Bytes("login and a click".into()));
}
