//! Simulated gossip: relayed heartbeats, a failure detector, and the published state of each node.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use kv_net::cluster::gossip::HURRIED_MAX;
use kv_net::cluster::{GossipHandle, GossipPeer, GossipState, Phase, SeedsHeard, Vote};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::network::{HostIndex, Life};
use super::random::Random;

/// Nodes that one tells in a round.
const FANOUT: usize = 3;

/// A node of which nothing new was heard for this long, and a little that differs from node to node, is dead.
const DEAD_AFTER_MS: u64 = 900;
const DEAD_AFTER_SPREAD_MS: u64 = 200;

/// One that is dead is forgotten after this.
const FORGET_AFTER_MS: u64 = 20_000;

/// What a node says of itself.
#[derive(Clone)]
struct Said {
    phase: Phase,
    numbers: Arc<BTreeMap<String, u64>>,
    vote: Arc<Vote>,
    /// So many nodes are to be told at once.
    urgent: usize,
}

/// A node's own part in the gossip.
pub struct SimulatedHandle {
    said: Arc<Mutex<Said>>,
    gossip_states: watch::Receiver<Arc<GossipState>>,
}

#[async_trait]
impl GossipHandle for SimulatedHandle {
    fn watch(&self) -> watch::Receiver<Arc<GossipState>> {
        self.gossip_states.clone()
    }

    async fn set_phase(&self, phase: Phase) {
        let mut said = self.said.lock();
        (said.phase, said.urgent) = (phase, usize::MAX);
    }

    async fn set_number(&self, name: &str, value: u64) {
        Arc::make_mut(&mut self.said.lock().numbers).insert(name.to_owned(), value);
    }

    fn set_vote(&self, vote: Vote) {
        self.said.lock().vote = Arc::new(vote);
        self.hurry();
    }

    fn tell_all(&self) {
        self.said.lock().urgent = usize::MAX;
    }

    fn hurry(&self) {
        let mut said = self.said.lock();
        said.urgent = said.urgent.max(HURRIED_MAX);
    }
}

#[derive(Clone)]
struct Heard {
    /// All nodes share it until it changes.
    peer: Rc<GossipPeer>,
    /// In a letter: the sender takes it for alive.
    live: bool,
    heartbeat: u64,
    /// Orders the states of one heartbeat. chitchat never replaces a key with an older version either.
    told_at: u64,
    advanced_at: u64,
}

struct Talker {
    life: Life,
    me: Rc<GossipPeer>,
    said: Arc<Mutex<Said>>,
    publish: watch::Sender<Arc<GossipState>>,
    heartbeat: u64,
    next_at: u64,
    dead_after: u64,
    heard: BTreeMap<(HostIndex, u64), Heard>,
    shown: Arc<GossipState>,
}

impl Talker {
    /// Whether it takes the one it has heard of for alive.
    fn hears(&self, heard: &Heard, now: u64) -> bool {
        now - heard.advanced_at < self.dead_after
    }
}

fn is_urgent(before: &GossipPeer, now: &GossipPeer) -> bool {
    let mut health = now.numbers.iter().filter(|(name, _)| name.starts_with("health."));
    (before.phase, &before.vote) != (now.phase, &now.vote)
        || health.any(|(name, value)| before.numbers.get(name) != Some(value))
}

struct Letter {
    due: u64,
    from: HostIndex,
    to: HostIndex,
    news: Vec<(HostIndex, Heard)>,
    is_answer: bool,
}

/// The gossip of all places.
pub struct Gossips {
    talkers: Vec<Option<Talker>>,
    /// Directed lines that are cut.
    cut: Vec<Vec<bool>>,
    letters: Vec<Letter>,
    interval_ms: u64,
    /// The hosts that `ephpm_kv.join` names.
    pub seeds: Vec<HostIndex>,
    /// Of 100 datagrams.
    lost_percent: u64,
    random: Random,
}

impl Gossips {
    /// Between `places` hosts, the first `seeds` of which are named to all.
    pub fn new(places: usize, seeds: usize, interval_ms: u64, lost_percent: u64, random: Random) -> Self {
        Self {
            talkers: (0..places).map(|_| None).collect(),
            cut: vec![vec![false; places]; places],
            letters: Vec::new(),
            interval_ms,
            seeds: (0..seeds).collect(),
            lost_percent,
            random,
        }
    }

    /// A node begins to talk.
    pub fn begin(&mut self, place: HostIndex, life: Life, me: GossipPeer, now: u64) -> Arc<SimulatedHandle> {
        let (publish, gossip_states) = watch::channel(Arc::default());
        let said = Said { phase: me.phase, numbers: Arc::default(), vote: Arc::default(), urgent: 0 };
        let said = Arc::new(Mutex::new(said));
        self.talkers[place] = Some(Talker {
            life,
            me: Rc::new(me),
            said: said.clone(),
            publish,
            heartbeat: 0,
            next_at: now + self.random.between(0, self.interval_ms),
            dead_after: DEAD_AFTER_MS + self.random.between(0, DEAD_AFTER_SPREAD_MS),
            heard: BTreeMap::new(),
            shown: Arc::default(),
        });
        Arc::new(SimulatedHandle { said, gossip_states })
    }

    /// A node is gone.
    pub fn end(&mut self, place: HostIndex, life: Life) {
        self.talkers[place].take_if(|talker| talker.life == life);
    }

    /// The failure detector of a node has not noticed the last `ms` milliseconds.
    pub fn skip_pause(&mut self, place: HostIndex, ms: u64) {
        self.talkers[place].iter_mut().flat_map(|it| it.heard.values_mut()).for_each(|it| it.advanced_at += ms);
    }

    /// Cuts or mends a directed line.
    pub fn set_cut(&mut self, from: HostIndex, to: HostIndex, cut: bool) {
        self.cut[from][to] = cut;
    }

    pub fn is_cut(&self, from: HostIndex, to: HostIndex) -> bool {
        self.cut[from][to]
    }

    /// Whether no datagram is on its way.
    pub fn is_idle(&self) -> bool {
        self.letters.is_empty()
    }

    pub fn is_any_line_cut(&self) -> bool {
        self.cut.iter().flatten().any(|is_cut| *is_cut)
    }

    /// One step, of the places that are `awake`. Those whose node has something new to see are named.
    pub fn step(&mut self, now: u64, awake: &[bool]) -> Vec<HostIndex> {
        let mut news = vec![false; self.talkers.len()];
        let due: Vec<Letter> = self.letters.extract_if(.., |letter| letter.due <= now).collect();
        for letter in due {
            if self.cut[letter.from][letter.to] || !awake[letter.to] || self.talkers[letter.to].is_none() {
                continue;
            }
            news[letter.to] |= self.take(&letter, now);
            if !letter.is_answer {
                self.tell(letter.to, letter.from, true, now);
            }
        }
        for place in 0..self.talkers.len() {
            let Some(talker) = self.talkers[place].as_mut().filter(|_| awake[place]) else { continue };
            let urgent = std::mem::take(&mut talker.said.lock().urgent);
            if urgent == 0 && now < talker.next_at {
                continue;
            }
            news[place] = true;
            talker.heartbeat += 1;
            if urgent == 0 {
                talker.next_at = now + self.interval_ms;
            }
            for target in self.targets(place, urgent.max(FANOUT), now) {
                self.tell(place, target, false, now);
            }
        }
        let places = (0..self.talkers.len()).filter(|place| news[*place]);
        places.filter(|place| self.show(*place, now)).collect()
    }

    fn targets(&mut self, place: HostIndex, most: usize, now: u64) -> Vec<HostIndex> {
        let Some(talker) = &self.talkers[place] else { return Vec::new() };
        let mut live: Vec<HostIndex> =
            talker.heard.iter().filter(|(_, heard)| talker.hears(heard, now)).map(|((place, _), _)| *place).collect();
        live.dedup();
        let silent: Vec<HostIndex> = talker
            .heard
            .keys()
            .map(|(place, _)| *place)
            .chain(self.seeds.iter().copied())
            .filter(|other| *other != place)
            .collect();
        let silent: Vec<HostIndex> = silent.into_iter().filter(|other| live.binary_search(other).is_err()).collect();
        // As the product greets its seeds.
        let eager = live.is_empty() || talker.said.lock().phase == Phase::Joining;
        let seeds: Vec<HostIndex> = self.seeds.iter().copied().filter(|seed| silent.contains(seed)).collect();
        let count = if eager { seeds.len() } else { seeds.len().min(1) };
        let greeted = (0..count).map(|offset| seeds[((now / self.interval_ms) as usize + offset) % seeds.len()]);
        if !silent.is_empty() && (live.is_empty() || self.random.chance(20)) {
            live.push(*self.random.pick(&silent));
        }
        while live.len() > most {
            let at = self.random.below(live.len());
            live.remove(at);
        }
        let greeted: Vec<HostIndex> = greeted.filter(|seed| !live.contains(seed)).collect();
        live.extend(greeted);
        live
    }

    fn tell(&mut self, from: HostIndex, to: HostIndex, is_answer: bool, now: u64) {
        let lost = self.random.chance(self.lost_percent);
        let due = now + self.random.between(1, 6);
        let Some(talker) = &mut self.talkers[from] else { return };
        if lost || self.cut[from][to] {
            return;
        }
        let passed_on = |heard: &Heard| Heard { live: talker.hears(heard, now), ..heard.clone() };
        let mut news: Vec<(HostIndex, Heard)> =
            talker.heard.iter().map(|((place, _), heard)| (*place, passed_on(heard))).collect();
        let said = talker.said.lock();
        let me = GossipPeer {
            phase: said.phase,
            numbers: said.numbers.clone(),
            vote: said.vote.clone(),
            ..GossipPeer::clone(&talker.me)
        };
        if *talker.me != me {
            talker.me = Rc::new(me);
        }
        let (peer, heartbeat) = (talker.me.clone(), talker.heartbeat);
        news.push((from, Heard { peer, live: true, heartbeat, told_at: now, advanced_at: now }));
        drop(said);
        self.letters.push(Letter { due, from, to, news, is_answer });
    }

    /// Returns whether the letter has news that wakes a real node. It sees most numbers only at its next round.
    fn take(&mut self, letter: &Letter, now: u64) -> bool {
        let Some(talker) = &mut self.talkers[letter.to] else { return false };
        let mut wakes = false;
        let dead_since = now.saturating_sub(talker.dead_after);
        for (place, news) in letter.news.iter().filter(|(place, _)| *place != letter.to) {
            let known = talker.heard.entry((*place, news.peer.info.generation)).or_insert_with(|| {
                let heartbeat = news.heartbeat.wrapping_sub(1);
                Heard { heartbeat, advanced_at: dead_since, ..news.clone() }
            });
            let before = known.peer.clone();
            if known.heartbeat.wrapping_add(1) <= news.heartbeat {
                // What one that is dead has said travels, too, but revives nobody.
                let advanced_at = if news.live { now } else { known.advanced_at };
                *known = Heard { advanced_at, ..news.clone() };
            } else if known.heartbeat == news.heartbeat && known.told_at <= news.told_at {
                (known.peer, known.told_at) = (news.peer.clone(), news.told_at);
            }
            wakes = wakes || !Rc::ptr_eq(&before, &known.peer) && is_urgent(&before, &known.peer);
        }
        talker.heard.retain(|_, heard| now - heard.advanced_at < FORGET_AFTER_MS);
        wakes
    }

    /// Publishes what a node sees, if that is new.
    fn show(&mut self, place: HostIndex, now: u64) -> bool {
        let seeds_are_me = self.seeds == [place];
        let Some(talker) = &mut self.talkers[place] else { return false };
        let mut best: BTreeMap<HostIndex, GossipPeer> = BTreeMap::new();
        for ((place, _), heard) in &talker.heard {
            let seen = GossipPeer { live: talker.hears(heard, now), ..GossipPeer::clone(&heard.peer) };
            let better = |known: &GossipPeer| {
                (seen.liveness_rank(), seen.info.generation) > (known.liveness_rank(), known.info.generation)
            };
            if best.get(place).is_none_or(better) {
                best.insert(*place, seen);
            }
        }
        let mut peers: Vec<GossipPeer> = best.into_values().collect();
        peers.sort_by(|a, b| a.info.node_id.cmp(&b.info.node_id));
        let is_heard = |seed: HostIndex| {
            seed == place || talker.heard.iter().any(|((at, _), heard)| *at == seed && talker.hears(heard, now))
        };
        let seeds_silent = !self.seeds.iter().copied().all(is_heard);
        let seeds_heard = SeedsHeard::of(&self.seeds.iter().copied().map(is_heard).collect::<Vec<bool>>());
        let namesakes = Vec::new();
        let gossip_state = GossipState { peers, namesakes, seeds_are_me, seeds_silent, seeds_heard };
        if gossip_state == *talker.shown {
            return false;
        }
        talker.shown = Arc::new(gossip_state);
        talker.publish.send_replace(talker.shown.clone());
        true
    }
}
