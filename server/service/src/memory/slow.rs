//! Limits the output that slow clients retain for longer than a second.
//!
//! A connection *claims* its unwritten output once a second. Many consumers often wait for the same large message, so
//! such a payload counts once, however many claims include it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use folio_sync::Mutex;

use crate::limits::SMALL_FRAME_BYTES;

/// A payload that several connections may refer to.
#[derive(Clone, Copy, Debug)]
pub struct SharedPayload {
    /// The address of its end, which stays the same as its start is written.
    end: usize,
    bytes: usize,
}

impl SharedPayload {
    pub fn new(payload: &[u8]) -> Self {
        Self { end: payload.as_ptr_range().end.addr(), bytes: payload.len() }
    }

    /// Returns a number that only the other references to this payload have, while it is allocated.
    pub fn id(self) -> usize {
        self.end
    }
}

/// The memory that one connection retains.
#[derive(Debug, Default)]
pub struct Retained {
    pub own_bytes: usize,
    pub shared: Vec<SharedPayload>,
}

/// Decides when a claim is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimant {
    /// A connection that can go on without the claim. It is refused unless the whole claim fits.
    Optional,
    /// A connection that makes progress, and is closed without the claim. It can always finish what it has claimed.
    Slow,
    /// A connection that makes no progress, and is closed without the claim. It can lose a claim that it has.
    Stalled,
}

struct Holders {
    count: usize,
    bytes: usize,
}

#[derive(Default)]
struct State {
    bytes: usize,
    payloads: HashMap<usize, Holders>,
}

impl State {
    fn add(&mut self, retained: &Retained) {
        self.bytes += retained.own_bytes;
        for payload in &retained.shared {
            let holders = self.payloads.entry(payload.end).or_insert_with(|| {
                self.bytes += payload.bytes;
                Holders { count: 0, bytes: payload.bytes }
            });
            holders.count += 1;
        }
    }

    fn remove(&mut self, retained: &Retained) {
        self.bytes -= retained.own_bytes;
        for payload in &retained.shared {
            let Entry::Occupied(mut holders) = self.payloads.entry(payload.end) else { continue };
            holders.get_mut().count -= 1;
            if holders.get().count == 0 {
                self.bytes -= holders.remove().bytes;
            }
        }
    }

    /// Returns the bytes that only `retained` claims. It must have been added.
    fn bytes_only_of(&self, retained: &Retained) -> usize {
        let mut references = HashMap::new();
        for payload in &retained.shared {
            *references.entry(payload.end).or_insert(0) += 1;
        }

        let is_sole_holder =
            |(end, count): (usize, usize)| self.payloads.get(&end).filter(|all| all.count == count);
        let sole = references.into_iter().filter_map(is_sole_holder);
        retained.own_bytes + sole.map(|holders| holders.bytes).sum::<usize>()
    }

    /// Adds before it removes, so that a payload in both keeps the size at which it was first claimed.
    fn replace(&mut self, old: Option<&Retained>, new: Option<&Retained>) {
        new.inspect(|new| self.add(new));
        old.inspect(|old| self.remove(old));
    }
}

/// A limit on the claims of connections and WebSocket sessions.
pub struct SlowOutput {
    state: Arc<Mutex<State>>,
    max_bytes: usize,
}

/// One connection's part of the [`SlowOutput`], until it is dropped.
pub struct Claim {
    state: Arc<Mutex<State>>,
    retained: Retained,
}

impl SlowOutput {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { state: Arc::default(), max_bytes }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Replaces `claim` with one for `retained`. Returns `false`, and leaves it as it is, if there is no room.
    ///
    /// A claim that a connection needs is admitted while the others are below the limit, however large it is. So some
    /// client always gets its message, and the total exceeds the limit by at most one large claim.
    pub fn renew(&self, claim: &mut Option<Claim>, retained: Retained, claimant: Claimant) -> bool {
        // A claim in another limit is replaced by a new one.
        let own = claim.as_mut().filter(|claim| Arc::ptr_eq(&claim.state, &self.state));
        let earlier = own.as_ref().map(|claim| &claim.retained);
        let mut state = self.state.lock();
        let bytes_before = state.bytes;
        state.replace(earlier, Some(&retained));

        let added_bytes = state.bytes_only_of(&retained);
        let has_room = state.bytes - added_bytes < self.max_bytes || added_bytes <= SMALL_FRAME_BYTES;
        let is_admitted = match claimant {
            Claimant::Optional => state.bytes <= self.max_bytes,
            Claimant::Slow => has_room || state.bytes <= bytes_before,
            Claimant::Stalled => has_room,
        };
        if !is_admitted {
            state.replace(Some(&retained), earlier);
            return false;
        }
        drop(state);

        match own {
            Some(claim) => claim.retained = retained,
            None => *claim = Some(Claim { state: Arc::clone(&self.state), retained }),
        }
        true
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.state.lock().remove(&self.retained);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn own(own_bytes: usize) -> Retained {
        Retained { own_bytes, shared: Vec::new() }
    }

    #[test]
    fn a_payload_counts_once_and_whole_until_its_last_claim_is_dropped() {
        let output = SlowOutput::new(1_000);
        let payload = vec![0; 900];
        let from =
            |start: usize| Retained { own_bytes: 10, shared: vec![SharedPayload::new(&payload[start..])] };

        let [mut first, mut second] = [None, None];
        assert!(output.renew(&mut first, from(0), Claimant::Slow));
        assert!(output.renew(&mut second, from(100), Claimant::Slow));
        assert!(output.renew(&mut first, from(800), Claimant::Slow));
        assert_eq!(output.bytes(), 920);

        drop(first);
        assert_eq!(output.bytes(), 910);
        drop(second);
        assert_eq!(output.bytes(), 0);
    }

    #[test]
    fn an_admitted_connection_finishes_while_others_are_refused() {
        let output = SlowOutput::new(10 * MIB);
        let [mut first, mut second, mut third] = [None, None, None];
        assert!(output.renew(&mut first, own(MIB), Claimant::Optional));
        assert!(!output.renew(&mut second, own(15 * MIB), Claimant::Optional));
        assert!(output.renew(&mut second, own(15 * MIB), Claimant::Slow), "the others are below the limit");

        assert!(!output.renew(&mut third, own(MIB), Claimant::Slow));
        assert!(output.renew(&mut first, own(MIB), Claimant::Slow));
        assert!(!output.renew(&mut first, own(2 * MIB), Claimant::Slow));
        assert!(!output.renew(&mut first, own(MIB), Claimant::Stalled));
        assert_eq!(output.bytes(), 16 * MIB, "a refusal leaves the earlier claim");
    }

    #[test]
    fn a_full_limit_admits_a_payload_that_it_already_has() {
        let output = SlowOutput::new(MIB);
        let payloads = [vec![0; 2 * MIB], vec![0; 2 * MIB]];
        let twice =
            |index: usize| Retained { own_bytes: 10, shared: vec![SharedPayload::new(&payloads[index]); 2] };

        let [mut first, mut second] = [None, None];
        assert!(output.renew(&mut first, twice(0), Claimant::Stalled));
        assert!(!output.renew(&mut second, twice(1), Claimant::Stalled));
        assert!(output.renew(&mut second, twice(0), Claimant::Stalled));
    }

    #[test]
    fn a_claim_moves_between_limits() {
        let [slow, stalled] = [SlowOutput::new(MIB), SlowOutput::new(MIB)];
        let mut claim = None;
        assert!(slow.renew(&mut claim, own(100), Claimant::Slow));
        assert!(stalled.renew(&mut claim, own(200), Claimant::Stalled));
        assert_eq!([slow.bytes(), stalled.bytes()], [0, 200]);
    }
}
