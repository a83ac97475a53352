//! Chooses every term. See `docs/design/claims.md`.

use kv_store::record::Term;

/// A takeover skips this many terms. Partitioned owners may have handed slots over while their leases ran out. Their
/// writes in those terms must not outrank writes that a quorum confirms.
const TERMS_UNSEEN: u64 = 16;

/// The survivors of a quorum skip this many terms. That quorum may have made some sixty takeovers without them.
const TERMS_OF_A_LOST_QUORUM: u64 = 1_024;

/// The node that takes slots.
#[derive(Clone, Copy, Debug)]
pub struct Claimant {
    /// Its segment.
    pub origin: u64,
    /// It owns only in higher terms.
    pub spent: Term,
}

/// Why a term is needed.
#[derive(Clone, Copy, Debug)]
pub enum Occasion {
    /// The owners have released the slots, and told their terms.
    Handover(Claimant),
    /// An owner is gone, and a quorum has agreed to the claim.
    Takeover(Claimant),
    /// An owner is gone, and no quorum has agreed. A takeover on the other side must outrank this one.
    ProvisionalTakeover(Claimant),
    /// A quorum has ended out of this node's sight. The result is the node's new spent term.
    LostQuorum {
        /// Its spent term so far.
        spent: Term,
    },
    /// This side forgets a quorum. The result is the floor of its terms: half way between those of the two sides.
    Failover,
    /// The cluster resumes from snapshots, and clients that outlived the stop may have copies of later terms. The result
    /// is the term of a slot until its first claim.
    Resumption,
}

/// The term for `occasion`. `known` is the highest one that this node has heard of.
pub fn choose(occasion: Occasion, known: Term) -> Term {
    let claim = |claimant: Claimant, used: Term| used.max(claimant.spent).next_for(claimant.origin);
    match occasion {
        Occasion::Handover(claimant) | Occasion::ProvisionalTakeover(claimant) => claim(claimant, known),
        // No owner can have handed over a slot that has never had one.
        Occasion::Takeover(claimant) if known == Term::NONE => claim(claimant, known),
        Occasion::Takeover(claimant) => claim(claimant, known.skip(TERMS_UNSEEN)),
        Occasion::LostQuorum { spent } => known.max(spent).skip(TERMS_OF_A_LOST_QUORUM).min(Term::MAX),
        Occasion::Failover => known.skip(TERMS_OF_A_LOST_QUORUM / 2).min(Term::MAX),
        Occasion::Resumption => known.skip(TERMS_UNSEEN),
    }
}

#[cfg(test)]
mod tests {
    use super::Occasion::{Handover, LostQuorum, ProvisionalTakeover, Resumption, Takeover};
    use super::*;

    const KNOWN: Term = Term::with_count(5);
    const ME: Claimant = Claimant { origin: 1, spent: Term::NONE };
    /// It wins every tie.
    const RIVAL: Claimant = Claimant { origin: u64::MAX, spent: Term::NONE };
    const CLAIMS: [fn(Claimant) -> Occasion; 3] = [Handover, Takeover, ProvisionalTakeover];

    fn repeat(times: usize, occasion: Occasion) -> Term {
        (0..times).fold(KNOWN, |known, _| choose(occasion, known))
    }

    #[test]
    fn each_occasion_skips_as_many_terms_as_in_earlier_releases() {
        assert_eq!(choose(Handover(ME), KNOWN).count(), 6);
        assert_eq!(choose(ProvisionalTakeover(ME), KNOWN).count(), 6);
        assert_eq!(choose(Takeover(ME), KNOWN).count(), 22);
        assert_eq!(choose(Takeover(ME), Term::NONE).count(), 1);
        assert_eq!(choose(LostQuorum { spent: Term::NONE }, KNOWN).count(), 1_029);
        assert_eq!(choose(LostQuorum { spent: Term::with_count(7) }, KNOWN).count(), 1_031);
        assert_eq!(choose(Resumption, KNOWN).count(), 21);
    }

    #[test]
    fn a_takeover_outranks_sixteen_unseen_claims_of_a_minority() {
        assert!(choose(Takeover(ME), KNOWN) > repeat(16, Handover(RIVAL)));
        assert!(choose(Takeover(ME), KNOWN) > repeat(16, ProvisionalTakeover(RIVAL)));
    }

    #[test]
    fn a_survivor_outranks_sixty_takeovers_of_the_lost_quorum() {
        let spent = choose(LostQuorum { spent: Term::NONE }, KNOWN);
        for claim in CLAIMS {
            assert!(choose(claim(Claimant { spent, ..ME }), KNOWN) > repeat(60, Takeover(RIVAL)));
        }
    }

    #[test]
    fn a_claim_names_its_claimant_and_fits_into_a_message() {
        for claim in CLAIMS {
            assert!(choose(claim(ME), KNOWN).is_claimed_by(ME.origin));
            assert_eq!(choose(claim(RIVAL), Term::MAX), Term::MAX);
        }
        assert_eq!(choose(LostQuorum { spent: Term::MAX }, KNOWN), Term::MAX);
    }
}
